"""HyParView between Python nodes, rule by rule. ``property/test_hyparview.py`` tests any sequence of events."""

from __future__ import annotations

import pytest

from barrel_p2p.errors import ConfigError
from barrel_p2p.options import MembershipOptions
from barrel_p2p.overlay.hyparview.events import (
    ContactsFound,
    Disconnect,
    ForwardJoin,
    Join,
    JoinFailed,
    LeaveRequested,
    Left,
    Message,
    Neighbor,
    NeighborReply,
    PathChanged,
    PeerDown,
    PeerUp,
    Release,
    Shuffle,
    ShuffleReply,
)
from barrel_p2p.overlay.hyparview.links import DISCOVERY_TIME, DISPLACE_PERIOD, MAX_FAILURES, SETTLED
from barrel_p2p.overlay.hyparview.passive import MAX_LOST
from barrel_p2p.support.machine import StopTimer, TimerFired
from harness.overlay.membership import Node, full

A = full("a")
FIVE = ("a", "b", "c", "d", "e")


def names(*peers: str) -> tuple[str, ...]:
    return tuple(full(peer) for peer in peers)


# --- joining ----------------------------------------------------------------------------------------------------------


def test_joins_through_a_contact(node: Node) -> None:
    node.join("a")
    assert node.connects == ["a"]
    node.connected("a")
    assert node.sent("a") == [Join()]
    assert node.events == [PeerUp(A)]


def test_a_join_uses_an_existing_channel(node: Node) -> None:
    node.connected("a")
    node.join("a")
    assert node.connects == []
    assert node.sent("a") == [Join()]


def test_a_failed_join_is_reported(node: Node) -> None:
    node.join("a")
    node.failed("a")
    [event] = node.events
    assert isinstance(event, JoinFailed)
    assert event.peer == A


def test_a_join_that_takes_too_long_fails(node: Node) -> None:
    node.join("a")
    node.fire("pending")
    assert [type(event) for event in node.events] == [JoinFailed]


def test_joining_oneself_or_a_neighbour_does_nothing(node: Node) -> None:
    node.neighbor("a")
    node.join("a")
    assert node.actions == []
    node.join("me")
    assert node.actions == []


def test_a_contact_adds_the_joiner_and_sends_a_walk_to_each_other_neighbour(node: Node) -> None:
    node.neighbor("a", "b")
    node.joined_by("j")
    assert node.active == ["a", "b", "j"]
    walk = ForwardJoin(full("j"), 6)
    assert node.all_sent == [("a", walk), ("b", walk)]


@pytest.mark.parametrize("seed", range(4))
def test_a_full_contact_drops_its_youngest_neighbour_for_a_joiner(seed: int) -> None:
    """If it dropped a random one, its neighbours would soon be the latest joiners only, and walks would end there."""
    node = Node(seed=seed)
    node.neighbor(*FIVE)
    node.joined_by("j")
    assert node.active == ["a", "b", "c", "d", "j"]
    names, last = node.sent("e")
    assert sorted(names.peers) == [f"{peer}@host" for peer in "abcd"] and last == Disconnect()
    assert node.released == ["e"]
    assert "e" in node.passive
    assert node.events == [PeerDown(full("e"), "dropped"), PeerUp(full("j"))]


def test_a_join_starts_walks_even_if_the_clock_is_below_zero(node: Node) -> None:
    node.later(-1000.0)
    node.neighbor("a")
    node.joined_by("j")
    assert node.sent("a") == [ForwardJoin(full("j"), 6)]


def test_repeated_joins_start_walks_once_a_second(node: Node) -> None:
    node.neighbor("a")
    node.joined_by("j")
    assert node.sent("a")
    node.receive("j", Join())
    assert not node.sent("a")
    node.later(1.0)
    node.receive("j", Join())
    assert node.sent("a")


# --- walks ------------------------------------------------------------------------------------------------------------


def test_a_walk_continues_to_a_random_neighbour_but_not_back_nor_to_the_joiner(node: Node) -> None:
    node.neighbor("a", "b", "j")
    node.receive("a", ForwardJoin(full("j"), 6))
    assert node.all_sent == [("b", ForwardJoin(full("j"), 5))]


def test_a_node_with_three_hops_left_keeps_the_name_of_the_joiner(node: Node) -> None:
    node.neighbor(*FIVE)
    for ttl in (6, 5, 4, 2, 1):
        node.receive("a", ForwardJoin(full("j"), ttl))
        assert node.passive == []
    node.receive("a", ForwardJoin(full("j"), 3))
    assert node.passive == ["j"]


def test_the_end_of_a_walk_asks_the_joiner(node: Node) -> None:
    node.neighbor(*FIVE)
    node.receive("a", ForwardJoin(full("j"), 0))
    assert node.connects == ["j"]
    node.connected("j")
    assert node.sent("j") == [Neighbor(high=False)]
    assert len(node.active) == 5  # nobody is dropped before it accepts
    node.yes("j")
    assert "j" in node.active
    assert len(node.active) == 5
    assert [type(event) for event in node.events] == [PeerDown, PeerUp]


def test_a_joiner_that_refuses_replaces_nobody(node: Node) -> None:
    node.neighbor(*FIVE)
    node.receive("a", ForwardJoin(full("j"), 0))
    node.connected("j")
    node.no("j")
    assert node.active == [*FIVE]
    assert node.released == ["j"]


def test_a_walk_ends_at_a_node_with_one_neighbour(node: Node) -> None:
    node.neighbor("a")
    node.receive("a", ForwardJoin(full("j"), 6))
    assert node.connects == ["j"]


def test_a_walk_that_reaches_the_joiner_ends(node: Node) -> None:
    node.neighbor("a", "b")
    node.receive("a", ForwardJoin("me@host", 3))
    assert node.actions == []


def test_the_hops_of_a_walk_are_limited(node: Node) -> None:
    node.neighbor("a", "b")
    node.receive("a", ForwardJoin(full("j"), 32))
    assert node.all_sent == [("b", ForwardJoin(full("j"), 5))]


def test_a_flood_of_walks_starts_a_bounded_number_of_attempts(node: Node) -> None:
    node.neighbor(*FIVE)
    attempts = 0
    for number in range(1000):
        node.receive("a", ForwardJoin(f"j{number}@host", 0))
        attempts += len(node.connects)
    assert attempts == 10
    assert len(node.passive) == 30


# --- NEIGHBOR ---------------------------------------------------------------------------------------------------------


def test_a_full_node_refuses_low_priority_but_not_high_priority(node: Node) -> None:
    node.neighbor(*FIVE)
    node.connected("x")
    node.receive("x", Neighbor(high=False))
    assert node.all_sent == [("x", NeighborReply(False))]
    node.receive("x", Neighbor(high=True))
    assert node.sent("x") == [NeighborReply(True)]
    assert "x" in node.active
    assert len(node.active) == 5


def test_a_neighbour_that_asks_again_is_accepted_and_nothing_changes(node: Node) -> None:
    node.neighbor(*FIVE)
    for high in (True, False):
        node.receive("a", Neighbor(high))
        assert node.all_sent == [("a", NeighborReply(True))]
        assert node.events == []


def test_two_nodes_that_ask_each_other_at_once_become_neighbours_once(node: Node) -> None:
    node.neighbor("a")
    node.receive("a", ShuffleReply(names("x")))
    node.connected("x")
    assert node.sent("x") == [Neighbor(high=False)]
    node.receive("x", Neighbor(high=False))
    assert node.sent("x") == [NeighborReply(True)]
    assert node.events == [PeerUp(full("x"))]
    node.yes("x")
    assert node.actions == []


def test_an_acceptance_that_comes_when_the_view_is_full_gets_disconnect(node: Node) -> None:
    """By then, the peer has us in its view."""
    node.neighbor("a", "b", "c", "d")
    node.receive("a", ShuffleReply(names("x")))
    node.connected("x")
    node.neighbor("e")
    node.yes("x")
    assert node.sent("x") == [Disconnect()]
    assert node.released == ["x"]
    assert node.active == [*FIVE]


def test_an_acceptance_after_the_timeout_gets_disconnect(node: Node) -> None:
    node.neighbor("a")
    node.receive("a", ShuffleReply(names("x")))
    node.connected("x")
    node.fire("pending")
    assert "x" not in node.active
    node.yes("x")
    assert node.sent("x") == [Disconnect()]


# --- members that want all places -------------------------------------------------------------------------------------


def test_neighbours_of_a_minute_keep_their_places(node: Node) -> None:
    """Otherwise five members that ask again and again would soon be the only neighbours."""
    node.neighbor(*FIVE)
    node.later(SETTLED)
    for number in range(50):
        for message in (Neighbor(high=True), Join()):
            node.connected(f"x{number % 5}")
            node.receive(f"x{number % 5}", message)
            node.later(5.0)
        assert node.active[:3] == ["a", "b", "c"] and len(node.active) == 5


def test_a_contact_keeps_its_place() -> None:
    node = Node(contact_nodes=names("e"))
    node.neighbor(*FIVE)
    for number in range(20):
        node.joined_by(f"x{number}")
        assert "e" in node.active and f"x{number}" in node.active


@pytest.mark.parametrize(("message", "answer"), [(Neighbor(high=True), NeighborReply(False)), (Join(), Disconnect())])
def test_a_peer_takes_the_place_of_others_once_in_ten_seconds(message: Message, answer: Message, node: Node) -> None:
    node.neighbor(*FIVE)
    node.connected("x")
    node.receive("x", message)
    assert "x" in node.active
    node.receive("x", Disconnect())
    node.neighbor("y")
    for _ in range(3):
        node.receive("x", message)
        assert node.sent("x") == [answer] and "x" not in node.active
    node.later(DISPLACE_PERIOD)
    node.receive("x", message)
    assert "x" in node.active


def test_walks_of_members_take_no_places_either(node: Node) -> None:
    node.neighbor(*FIVE)
    node.later(SETTLED)
    for number in range(20):
        node.receive("e" if "e" in node.active else node.active[-1], ForwardJoin(f"x{number}@host", 0))
        node.connected(f"x{number}")
        node.yes(f"x{number}")
    assert node.active[:3] == ["a", "b", "c"]


def test_a_neighbour_that_the_node_chose_keeps_its_place(node: Node) -> None:
    node.neighbor(*FIVE)
    node.later(SETTLED)
    node.receive("a", ShuffleReply(names("x")))
    node.fire("shuffle")  # all neighbours have asked for their places, so this node chooses one itself
    node.connected("x")
    assert node.sent("x") == [Neighbor(high=True)]
    node.yes("x")
    for number in range(20):
        node.connected(f"y{number}")
        node.receive(f"y{number}", Neighbor(high=True))
        assert "x" in node.active and f"y{number}" in node.active
    node.fire("shuffle")
    assert node.connects == []


def test_a_chosen_neighbour_that_may_only_be_busy_is_not_replaced(node: Node) -> None:
    node.neighbor(*FIVE[:4])
    node.join("x")
    node.connected("x")
    node.receive("a", ShuffleReply(names("y")))
    node.tell(PathChanged(full("x"), answers=False, reserve_s=60))
    node.fire("shuffle")
    assert node.connects == []
    node.fire("reserved")
    assert node.connects == ["y"]


def test_a_node_that_nobody_has_room_for_insists_on_a_second_neighbour(node: Node) -> None:
    """Its only neighbour may be hostile."""
    node.neighbor("a")
    node.receive("a", ShuffleReply(names("u", "v", "w", "x", "y", "z")))
    asked = node.connects
    for peer in asked:
        node.connected(peer)
        node.no(peer)
        asked += node.connects
    node.fire("shuffle")
    assert Neighbor(high=True) in [message for _, message in node.all_sent]


def test_names_are_dialled_even_if_the_clock_is_below_zero(node: Node) -> None:
    node.later(-1000.0)
    node.neighbor("a")
    node.receive("a", ShuffleReply(names("x")))
    assert node.connects == ["x"]


def test_names_that_members_invent_are_dialled_once_a_second_at_most(node: Node) -> None:
    node.neighbor("a", "b")
    dialled = 0
    for number in range(300):
        node.receive("a", ForwardJoin(f"x{number}@host", 0))
        while node.connects:
            dialled += 1
            node.failed(node.connects[0])
    assert dialled <= MAX_FAILURES + 10


# --- filling places ---------------------------------------------------------------------------------------------------


def test_a_lost_neighbour_is_replaced_at_once(node: Node) -> None:
    node.neighbor(*FIVE)
    node.receive("a", ShuffleReply(names("x", "y")))
    node.lost("b")
    assert node.events == [PeerDown(full("b"), "nodedown")]
    assert len(node.connects) == 1
    assert node.connects[0] in ("x", "y")


def test_a_node_without_neighbours_asks_with_high_priority(node: Node) -> None:
    node.neighbor("a")
    node.receive("a", ShuffleReply(names("x")))
    node.connected("x")
    node.no("x")
    node.later(60.0)
    node.lost("a")
    assert node.connects == []  # a is known to be gone; x is connected still
    assert node.sent("x") == [Neighbor(high=True)]


def test_as_many_peers_are_tried_at_once_as_there_are_free_places(node: Node) -> None:
    node.neighbor("a", "b")
    node.receive("a", ShuffleReply(names("u", "v", "w", "x", "y")))
    assert len(node.connects) == 3


def test_the_next_peer_is_tried_when_one_is_unreachable(node: Node) -> None:
    node.neighbor("a", "b", "c", "d")
    node.receive("a", ShuffleReply(names("x", "y")))
    [first] = node.connects
    node.failed(first)
    [second] = node.connects
    assert {first, second} == {"x", "y"}


def test_a_peer_that_fails_is_tried_after_growing_waits_and_then_forgotten(node: Node) -> None:
    node.neighbor("a", "b", "c", "d")
    node.receive("a", ShuffleReply(names("x")))
    waits = []
    for _ in range(4):
        assert node.connects == ["x"]
        node.failed("x")
        failed_at = node.now
        while node.connects != ["x"]:
            node.later(0.1)
            node.tell(TimerFired("fill"))
        waits.append(node.now - failed_at)
    assert waits == sorted(waits)
    assert 1.5 <= waits[0] <= 2.7  # 2 s and a quarter of it either way, looked at each tenth of a second
    node.failed("x")
    assert "x" not in node.passive


def test_a_node_with_neighbours_accepts_few_refusals_between_two_shuffles(node: Node) -> None:
    node.neighbor("a", "b", "c", "d")
    node.receive("a", ShuffleReply(names("u", "v", "w", "x", "y", "z")))
    asked = 0
    while node.connects:
        [peer] = node.connects
        node.connected(peer)
        asked += 1
        node.no(peer)
    assert asked == 2  # one more than there are free places
    node.fire("shuffle")
    assert Neighbor(high=False) in [message for _, message in node.all_sent] or node.connects


def test_a_dropped_node_does_not_ask_the_same_peer_at_once(node: Node) -> None:
    node.neighbor("a", "b")
    node.receive("a", Disconnect())
    assert node.events == [PeerDown(A, "graceful")]
    assert node.released == ["a"]
    assert node.passive == ["a"]
    assert node.connects == []


def test_a_node_that_its_only_neighbour_dropped_asks_it_again_after_a_second(node: Node) -> None:
    node.neighbor("a")
    node.receive("a", Disconnect())
    node.fire("fill")
    assert node.sent("a") == [Neighbor(high=True)]


def test_a_connected_peer_that_does_not_reply_is_given_up(node: Node) -> None:
    node.neighbor("a", "b", "c", "d")
    node.receive("a", ShuffleReply(names("x")))
    node.connected("x")
    start = node.now
    while "x" not in node.released:
        node.fire("pending")
    assert node.now - start == pytest.approx(5.0)


# --- shuffles ---------------------------------------------------------------------------------------------------------


def test_a_shuffle_has_our_name_three_neighbours_and_four_passive_peers(node: Node) -> None:
    node.neighbor(*FIVE)
    node.receive("a", ShuffleReply(tuple(f"p{number}@host" for number in range(20))))
    node.fire("shuffle")
    [(target, shuffle)] = node.all_sent
    assert isinstance(shuffle, Shuffle)
    assert shuffle.ttl == 6
    assert shuffle.peers[0] == "me@host"
    assert len(set(shuffle.peers)) == 8
    assert full(target) not in shuffle.peers
    assert sum(peer in names(*FIVE) for peer in shuffle.peers) == 3


def test_a_shuffle_with_hops_left_is_forwarded_unread(node: Node) -> None:
    node.neighbor("a", "b")
    node.receive("a", Shuffle(2, names("x")))
    assert node.all_sent == [("b", Shuffle(1, names("x")))]
    assert node.passive == []


def test_the_last_node_of_a_shuffle_keeps_its_names_and_replies_with_as_many(node: Node) -> None:
    node.neighbor(*FIVE)
    node.receive("a", ShuffleReply(names("p", "q")))
    node.receive("b", Shuffle(0, names("x", "y", "z", "a", "me")))
    [(peer, reply)] = node.all_sent
    assert peer == "b"
    assert isinstance(reply, ShuffleReply)
    assert len(reply.peers) == 5
    assert {full("p"), full("q")} < set(reply.peers)
    assert full("b") not in reply.peers
    assert sorted(node.passive) == ["p", "q", "x", "y", "z"]


def test_a_full_passive_view_first_drops_the_names_it_sent() -> None:
    node = Node(passive_size=4)
    node.neighbor(*FIVE)
    node.receive("a", ShuffleReply(names("p", "q", "r", "s")))
    node.receive("b", Shuffle(0, names("x", "y")))
    [(_, reply)] = node.all_sent
    assert isinstance(reply, ShuffleReply)
    assert {full(peer) for peer in node.passive} == {*names("p", "q", "r", "s", "x", "y")} - {*reply.peers}


def test_a_shuffle_of_a_stranger_gets_disconnect(node: Node) -> None:
    """The stranger has us in its view."""
    node.connected("x")
    node.receive("x", Shuffle(3, names("x")))
    assert Disconnect() in node.sent("x")


def test_names_of_peers_that_failed_are_not_sent(node: Node) -> None:
    node.neighbor("a", "b", "c", "d")
    node.receive("a", ShuffleReply(names("x")))
    node.failed("x")
    node.receive("b", Shuffle(0, names("y")))
    [reply] = [message for message in node.sent("b") if isinstance(message, ShuffleReply)]
    assert full("x") not in reply.peers


def test_a_name_that_nobody_mentions_for_five_minutes_is_forgotten(node: Node) -> None:
    node.neighbor(*FIVE)
    node.receive("a", ShuffleReply(names("old")))
    while node.now < 100.0 + 290.0:
        node.fire("shuffle")
    assert node.passive == ["old"]
    node.receive("a", ShuffleReply(names("new")))
    while node.now < 100.0 + 370.0:
        node.fire("shuffle")
    assert node.passive == ["new"]


@pytest.mark.parametrize(("joins", "period"), [(0, 10.0), (5, 10.0), (6, 5.0), (10, 5.0), (11, 2.0)])
def test_shuffles_come_faster_while_members_come_and_go(joins: int, period: float, node: Node) -> None:
    node.fire("shuffle")
    for number in range(joins):
        node.joined_by(f"j{number}")
    node.fire("shuffle")
    assert node.timers["shuffle"] - node.now == pytest.approx(period, rel=0.1)


# --- lost neighbours, contacts ----------------------------------------------------------------------------------------


def test_a_lost_neighbour_is_tried_again_and_must_be_accepted() -> None:
    node = Node(max_fail_count=1)  # else it is tried as any candidate, too
    node.neighbor("a", "b", "c", "d", "e")
    node.lost("a")
    node.neighbor("f")
    lost_at = node.now
    while node.connects != ["a"]:
        node.fire("shuffle")
    assert 30.0 <= node.now - lost_at <= 101.0
    node.connected("a")
    assert node.sent("a") == [Neighbor(high=True)]
    node.yes("a")
    assert "a" in node.active
    assert len(node.active) == 5


def test_a_neighbour_that_left_is_not_tried_again() -> None:
    node = Node(max_fail_count=1)
    node.neighbor(*FIVE)
    node.receive("a", Disconnect())
    node.lost("a")
    node.join("f")
    node.connected("f")
    for _ in range(25):  # not yet so long that it is forgotten
        node.fire("shuffle")
        assert node.connects == []


def test_the_latest_lost_neighbours_are_remembered() -> None:
    node = Node(max_fail_count=1)
    node.neighbor("a")
    for number in range(3 * MAX_LOST):
        node.neighbor(f"x{number}")
        node.lost(f"x{number}")
    tried = set()
    for _ in range(200):
        node.fire("shuffle")
        tried |= {*node.connects}
        for peer in node.connects:
            node.failed(peer)
    assert tried == {f"x{number}" for number in range(2 * MAX_LOST, 3 * MAX_LOST)}


def test_contacts_are_tried_until_one_has_been_a_neighbour() -> None:
    """Otherwise two nodes that find each other before a contact answers would remain a cluster of their own."""
    node = Node(contact_nodes=names("c"))
    node.fire("contact")
    assert node.connects == ["c"]
    node.failed("c")
    node.joined_by("x")
    node.fire("contact")
    assert node.connects == ["c"]
    node.connected("c")
    assert "c" in node.active
    node.fire("contact")
    assert node.actions == []
    assert "contact" not in node.timers


def test_all_contacts_are_tried_before_the_next_pause() -> None:
    node = Node(contact_nodes=names("c", "d", "e"))
    node.fire("contact")
    tried = []
    while node.connects:
        [peer] = node.connects
        tried.append(peer)
        node.failed(peer)
    assert sorted(tried) == ["c", "d", "e"]
    node.fire("contact")
    assert len(node.connects) == 1


def test_contacts_from_service_records_are_tried_in_their_order() -> None:
    order = ("e", "c", "g", "d", "f")
    peers = names(*order)
    node = Node(contact_nodes=peers)
    node.tell(ContactsFound(peers, later=peers[1:]))
    node.fire("contact")
    for peer in order:
        assert node.connects == [peer]
        node.failed(peer)


def test_a_contact_that_nobody_mentions_becomes_a_neighbour() -> None:
    """If two contacts find each other, and so do two others, there are two clusters."""
    node = Node(contact_nodes=names("c", "d"))
    node.fire("contact")
    [first] = node.connects
    node.connected(first)
    joined_at = node.now
    other = "d" if first == "c" else "c"
    while not node.connects:
        node.fire("contact")
    assert node.now - joined_at >= 15.0
    assert node.connects == [other]
    node.connected(other)
    assert node.sent(other) == [Neighbor(high=True)]
    node.yes(other)
    node.fire("contact")
    assert "contact" not in node.timers


def test_a_contact_that_somebody_mentions_is_left_alone() -> None:
    node = Node(contact_nodes=names("c", "d"))
    node.fire("contact")
    [first] = node.connects
    node.connected(first)
    node.neighbor("x", "y", "z", "w")
    node.receive(first, ShuffleReply(names("c", "d")))
    node.fire("contact")
    assert node.connects == []
    assert "contact" not in node.timers


def test_a_contact_never_stops_looking_for_the_others() -> None:
    """After a long split, the contacts may be all that one side still knows of the other."""
    node = Node(contact_nodes=names("c", "me"), passive_size=2)
    node.fire("contact")
    node.connected("c")
    node.neighbor("x")
    node.fire("contact")
    assert node.connects == []  # all is well
    node.lost("c")
    node.receive("x", ShuffleReply(names("p", "q")))  # there are more nodes than names that a node remembers
    for peer in node.connects:
        node.failed(peer)
    asked_at = node.now
    node.fire("contact")
    assert node.connects == ["c"]
    assert node.now - asked_at >= 100.0
    node.failed("c")
    node.fire("contact")
    assert node.connects == ["c"]


def test_a_contact_in_a_large_cluster_looks_even_for_contacts_that_others_mention() -> None:
    """After a split, the names of unreachable nodes circulate for long if nobody needs a neighbour."""
    node = Node(contact_nodes=names("k", "me"), passive_size=2)
    node.fire("contact")
    node.connected("k")
    node.neighbor(*FIVE[:4])
    node.receive("k", Disconnect())
    node.neighbor("e")
    node.receive("a", ShuffleReply(names("k", "p")))
    assert node.active == list(FIVE) and node.passive == ["k", "p"]
    node.later(DISCOVERY_TIME)
    node.fire("contact")
    assert node.sent("k") == [Neighbor(high=True)]


def test_a_node_without_neighbours_tries_its_contacts() -> None:
    node = Node(contact_nodes=names("c", "me"))
    node.fire("contact")
    node.connected("c")
    node.fire("contact")
    node.lost("c")
    node.fire("contact")
    assert node.connects == ["c"]


def test_a_silent_peer_of_a_small_cluster_is_asked_before_it_is_forgotten(node: Node) -> None:
    """It stopped, or the cluster has split: two halves with full active views would never look for each other."""
    node.neighbor(*FIVE)
    node.receive("a", ShuffleReply(names("x")))
    node.later(node.machine.config.passive_max_age_ms / 1000)
    node.fire("shuffle")
    assert node.connects == ["x"] and node.passive == []
    node.connected("x")
    assert node.sent("x") == [Neighbor(high=True)]


# --- leaving, and what comes late -------------------------------------------------------------------------------------


def test_leaving_sends_disconnect_to_every_neighbour_and_stops_the_timers(node: Node) -> None:
    node.neighbor("a", "b")
    node.tell(LeaveRequested())
    assert node.all_sent == [("a", Disconnect()), ("b", Disconnect())]
    assert [action for action in node.actions if isinstance(action, Release)] == [Release(A), Release(full("b"))]
    assert node.events == [Left()]
    assert {action.timer for action in node.actions if isinstance(action, StopTimer)} >= {"shuffle", "fill", "pending"}
    assert node.active == node.passive == []


def test_after_leaving_nobody_is_accepted(node: Node) -> None:
    node.neighbor("a")
    node.tell(LeaveRequested())
    node.receive("a", Neighbor(high=True))
    assert node.all_sent == [("a", NeighborReply(False))]
    node.receive("a", Join())
    assert node.all_sent == [("a", Disconnect())]
    node.receive("a", ForwardJoin(full("x"), 0))
    assert node.actions == []
    node.lost("a")
    assert node.actions == []


def test_a_node_that_left_may_join_again(node: Node) -> None:
    node.neighbor("a")
    node.tell(LeaveRequested())
    node.join("a")
    assert node.sent("a") == [Join()]
    assert node.active == ["a"]


def test_a_message_is_ignored_once_its_channel_is_gone(node: Node) -> None:
    node.neighbor("a")
    node.lost("a")
    node.receive("a", Join())
    assert node.actions == []


@pytest.mark.parametrize("setting", ["active_size", "passive_size", "shuffle_period_ms"])
def test_an_invalid_setting_is_refused(setting: str) -> None:
    with pytest.raises(ConfigError) as error:
        MembershipOptions(**{setting: 0})
    assert error.value.option == setting
