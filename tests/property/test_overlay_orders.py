"""In every order of the messages, active views end symmetric, and each connected node gets each broadcast once."""

from itertools import combinations

import pytest

from barrel_p2p.overlay.hyparview.machine import HyParView
from barrel_p2p.overlay.plumtree.machine import Plumtree
from harness.overlay.search import Scenario, Search, Violation

pytestmark = pytest.mark.slow

B_JOINS, C_JOINS, D_JOINS = (("join", node, "a") for node in "bcd")
SHAPES_THE_TREE = ("broadcast", "a")  # It leaves some links lazy.
ALL_LINKED = B_JOINS, C_JOINS, D_JOINS, ("join", "c", "b"), ("join", "d", "b"), ("join", "d", "c"), SHAPES_THE_TREE


def each_fault(nodes):
    faults = [("leave", node) for node in nodes]
    faults += [(kind, *pair) for kind in ("break", "cut") for pair in combinations(nodes, 2)]
    return pytest.mark.parametrize("fault", faults, ids="-".join)


@each_fault("abc")
def test_three_nodes_while_two_join_and_one_broadcasts(fault):
    Search(Scenario("abc", (), (B_JOINS, C_JOINS, ("broadcast", "b"), fault))).run()


@each_fault("abcd")
def test_a_fourth_node_joins_full_views(fault):
    """Each view has two places, so the contact drops a neighbour."""
    Search(Scenario("abcd", (B_JOINS, C_JOINS, SHAPES_THE_TREE), (D_JOINS, fault))).run()


@each_fault("abcd")
def test_a_broadcast_among_four_nodes_that_are_all_neighbours(fault):
    Search(Scenario("abcd", ALL_LINKED, (("broadcast", "b"), fault), active_size=3)).run()


@pytest.mark.large
@pytest.mark.parametrize("lot", [0.0, 0.99])
@each_fault("abcd")
def test_a_fourth_node_joins_full_views_during_a_broadcast(fault, lot):
    setup = B_JOINS, C_JOINS, SHAPES_THE_TREE
    Search(Scenario("abcd", setup, (D_JOINS, ("broadcast", "b"), fault), lot=lot)).run()


@pytest.mark.large
@each_fault("abcd")
def test_two_nodes_join_at_once(fault):
    Search(Scenario("abcd", (B_JOINS,), (C_JOINS, ("join", "d", "b"), fault))).run()


# --- the search finds planted faults ----------------------------------------------------------------------------------


class IgnoresLateReplies(HyParView):
    def _one_sided(self, peer):
        pass


class AnnouncesNothingToNewNeighbours(Plumtree):
    def _announce_recent(self, event):
        pass


def test_the_search_finds_a_late_reply_that_leaves_a_one_sided_link():
    acts = C_JOINS, ("join", "d", "b")
    with pytest.raises(Violation, match="for a neighbour"):
        Search(Scenario("abcd", (B_JOINS,), acts, membership=IgnoresLateReplies)).run()


def test_the_search_finds_a_broadcast_that_is_lost_while_a_link_is_replaced():
    acts = D_JOINS, ("broadcast", "b")
    with pytest.raises(Violation, match="lacks a broadcast"):
        Search(Scenario("abcd", (B_JOINS, C_JOINS), acts, broadcast=AnnouncesNothingToNewNeighbours)).run()
