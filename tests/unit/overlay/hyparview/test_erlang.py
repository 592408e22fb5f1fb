"""The rules for Erlang nodes, which are in the docstring of ``hyparview.machine``."""

from __future__ import annotations

import pytest

from barrel_p2p.overlay.hyparview.events import (
    Disconnect,
    Follow,
    ForwardJoin,
    Join,
    JoinFailed,
    LeaveRequested,
    Neighbor,
    NeighborReply,
    PeerDown,
    PeerIsolated,
    PeerLingers,
    PeerUp,
    Release,
    Shuffle,
    ShuffleReply,
    TrafficSeen,
)
from harness.overlay.membership import Node, full

LOW = Neighbor(high=False)
FIVE = ("a", "b", "c", "d", "e")


def joining(**settings: object) -> Node:
    """Return a node that asks the Erlang contact ``c``."""
    node = Node(**settings)
    node.join("c")
    node.connected("c", "erlang")
    assert node.all_sent == [("c", LOW)]
    return node


def names(*peers: str) -> tuple[str, ...]:
    return tuple(full(peer) for peer in peers)


# --- 1. joining -------------------------------------------------------------------------------------------------------


def test_1_a_contact_with_room_gets_neighbor_but_no_join() -> None:
    node = joining()
    node.yes("c")
    assert node.events == [PeerUp(full("c"), "erlang")]
    assert node.all_sent == []


def test_1_the_names_from_a_contact_are_bounded() -> None:
    node = joining()
    node.no("c")
    for number in range(100):
        node.receive("c", ShuffleReply(names(*(f"x{number}-{n}" for n in range(64)))))
    assert len(node.machine._pending[full("c")].names) == 3 * 64


def test_1_a_full_contact_is_asked_for_names() -> None:
    """It replies with as many names as it gets. So it gets our own name eight times, which does no harm."""
    node = joining()
    node.no("c")
    assert node.all_sent == [("c", Shuffle(0, ("me@host",) * 8))]
    node.receive("c", ShuffleReply(names("x", "y")))
    assert sorted(node.connects) == ["x", "y"]
    node.connected("x", "erlang")
    assert node.sent("x") == [LOW]
    node.yes("x")
    assert node.active == ["x"]
    node.fire("pending")
    assert Join() not in node.sent("c")
    assert node.events == []


def test_1_join_is_the_last_resort() -> None:
    node = joining()
    node.no("c")
    rounds = 1
    while node.sent("c") != [Join()]:
        node.receive("c", ShuffleReply(()))
        node.fire("pending")
        rounds += node.sent("c") == [Shuffle(0, ("me@host",) * 8)]
    assert rounds == 3
    assert node.events == [PeerUp(full("c"), "erlang")]


def test_1_the_contact_is_still_needed_after_others_have_joined_us() -> None:
    node = joining()
    node.joined_by("x")
    node.no("c")
    node.receive("c", ShuffleReply(()))
    while node.sent("c") != [Join()]:
        node.fire("pending")


def test_1_no_second_join_on_the_same_channel() -> None:
    node = joining()
    node.no("c")
    while node.sent("c") != [Join()]:
        node.fire("pending")
    node.receive("c", Disconnect())
    node.join("c")
    joins = 0
    for _ in range(10):
        joins += node.sent("c").count(Join())
        if "pending" not in node.timers:
            break
        node.fire("pending")
    assert joins == 0
    assert JoinFailed in [type(event) for event in node.events]
    node.lost("c")
    node.join("c")
    node.connected("c", "erlang")
    node.no("c")
    while node.sent("c") != [Join()]:  # another channel, another time
        node.fire("pending")


# --- 2 and 3. first the channel, then NEIGHBOR ------------------------------------------------------------------------


def test_2_the_end_of_a_walk_connects_and_sends_neighbor(node: Node) -> None:
    node.neighbor(*FIVE)
    node.receive("a", ForwardJoin(full("j"), 0))
    assert node.connects == ["j"]
    assert node.all_sent == []
    node.connected("j", "erlang")
    assert node.all_sent == [("j", LOW)]
    node.yes("j")
    assert "j" in node.active


def test_3_a_passive_peer_gets_neighbor_once_it_is_connected(node: Node) -> None:
    node.neighbor("a")
    node.receive("a", ShuffleReply(names("x")))
    assert node.connects == ["x"]
    assert node.all_sent == []
    node.connected("x", "erlang")
    assert node.sent("x") == [LOW]
    assert "x" not in node.active
    node.yes("x")
    assert "x" in node.active


# --- 4. NEIGHBOR is answered ------------------------------------------------------------------------------------------


def test_4_neighbor_gets_a_reply_at_once(node: Node) -> None:
    node.connected("x", "erlang")
    node.receive("x", LOW)
    assert node.all_sent == [("x", NeighborReply(True))]
    assert node.events == [PeerUp(full("x"), "erlang")]


def test_4_a_full_node_refuses_neighbor(node: Node) -> None:
    node.neighbor(*FIVE)
    node.connected("x", "erlang")
    node.receive("x", LOW)
    assert node.all_sent == [("x", NeighborReply(False))]


# --- 5. no DISCONNECT, no high ----------------------------------------------------------------------------------------


def test_5_a_dropped_node_is_not_told_and_lingers(node: Node) -> None:
    node.neighbor("a", "b", "c", "d")
    node.neighbor("x", kind="erlang")
    node.joined_by("j")
    assert node.sent("x") == []
    assert node.released == []
    assert node.events == [PeerDown(full("x"), "dropped"), PeerLingers(full("x")), PeerUp(full("j"))]


def test_5_a_lingering_node_is_added_again_without_waiting_for_its_reply(node: Node) -> None:
    """It has us in its view already, so its reply to NEIGHBOR means nothing."""
    node.neighbor("a", "b", "c", "d")
    node.neighbor("x", kind="erlang")
    node.joined_by("j")
    for peer in ("a", "b", "c", "d", "j"):
        node.later(30.0)
        node.lost(peer)
    assert "x" in node.active


def test_5_the_priority_is_low_even_without_neighbours(node: Node) -> None:
    node.neighbor("a")
    node.receive("a", ShuffleReply(names("x")))
    node.connected("x", "erlang")
    node.no("x")
    node.later(60.0)
    node.lost("a")
    assert node.all_sent == [("x", LOW)]


def test_5_a_lost_neighbour_is_asked_again_with_low_priority() -> None:
    node = Node(max_fail_count=1)
    node.neighbor("a", "b", "c", "d")
    node.neighbor("x", kind="erlang")
    node.lost("x")
    while node.connects != ["x"]:
        node.fire("shuffle")
    node.connected("x", "erlang")
    assert node.sent("x") == [LOW]


def test_5_a_late_reply_leaves_the_node_lingering(node: Node) -> None:
    node.neighbor("a", "b", "c", "d")
    node.receive("a", ShuffleReply(names("x")))
    node.connected("x", "erlang")
    node.neighbor("e")
    node.yes("x")
    assert node.all_sent == []
    assert node.events == [PeerLingers(full("x"))]


def test_5_leaving_closes_the_channel_without_a_message(node: Node) -> None:
    node.neighbor("a")
    node.neighbor("x", "y", kind="erlang")
    node.tell(LeaveRequested())
    assert node.all_sent == [("a", Disconnect())]
    assert [action for action in node.actions if isinstance(action, Release)] == [
        Release(full("a")),
        Release(full("x"), close=True),
        Release(full("y"), close=True),
    ]


def test_5_leaving_closes_the_channel_of_a_lingering_node(node: Node) -> None:
    node.neighbor("a", "b", "c", "d")
    node.neighbor("x", kind="erlang")
    node.joined_by("j")
    node.tell(LeaveRequested())
    assert Release(full("x"), close=True) in node.actions


# --- 6. the refresh ---------------------------------------------------------------------------------------------------


def test_6_each_shuffle_sends_neighbor_and_a_refusal_is_ignored(node: Node) -> None:
    node.neighbor("a")
    node.neighbor("x", "y", kind="erlang")
    node.fire("shuffle")
    assert [message for message in node.sent("x") if isinstance(message, Neighbor)] == [LOW]
    assert [message for message in node.sent("y") if isinstance(message, Neighbor)] == [LOW]
    assert not any(isinstance(message, Neighbor) for message in node.sent("a"))
    node.no("x")
    node.yes("y")
    assert node.active == ["a", "x", "y"]
    assert node.actions == []


# --- 7. after leaving -------------------------------------------------------------------------------------------------


def test_7_after_leaving_neighbor_is_refused(node: Node) -> None:
    node.neighbor("x", kind="erlang")
    node.tell(LeaveRequested())
    for message in (LOW, Neighbor(high=True)):
        node.receive("x", message)
        assert node.all_sent == [("x", NeighborReply(False))]
    for message in (Join(), Shuffle(3, names("y")), ForwardJoin(full("y"), 0), Disconnect()):
        node.receive("x", message)
        assert node.actions == []


# --- 8. hints ---------------------------------------------------------------------------------------------------------


def test_8_traffic_of_a_stranger_leads_to_neighbor_once_a_period(node: Node) -> None:
    node.connected("x", "erlang")
    asked = 0
    for _ in range(100):
        node.tell(TrafficSeen(full("x")))
        asked += len(node.sent("x"))
        node.no("x")
        node.later(0.2)
    assert asked == 2


def test_8_traffic_is_ignored_by_a_full_node_and_from_a_python_node(node: Node) -> None:
    node.neighbor(*FIVE)
    node.connected("x", "erlang")
    node.tell(TrafficSeen(full("x")))
    assert node.actions == []
    node.lost("a")
    node.connected("y", "python")
    node.tell(TrafficSeen(full("y")))
    assert node.sent("y") == []


def test_8_a_stranger_that_shuffles_is_added(node: Node) -> None:
    node.connected("x", "erlang")
    node.receive("x", Shuffle(3, names("y")))
    assert "x" in node.active
    assert PeerUp(full("x"), "erlang") in node.events


def test_8_a_stranger_that_shuffles_with_a_full_node_lingers(node: Node) -> None:
    node.neighbor(*FIVE)
    node.connected("x", "erlang")
    node.receive("x", Shuffle(0, names("y")))
    assert node.events == [PeerLingers(full("x"))]
    assert not any(isinstance(message, Disconnect) for message in node.sent("x"))
    node.receive("x", Shuffle(0, names("z")))
    assert node.events == []


# --- 9 and 10. hops and names -----------------------------------------------------------------------------------------


def test_9_the_hops_of_a_walk_are_limited(node: Node) -> None:
    node.neighbor("x", kind="erlang")
    node.neighbor("a")
    node.receive("x", ForwardJoin(full("j"), 32))
    assert node.all_sent == [("a", ForwardJoin(full("j"), 5))]


def test_10_walks_go_to_python_nodes_only(node: Node) -> None:
    """Two Erlang nodes that dial each other hang, and a walk makes an Erlang node dial the joiner."""
    node.neighbor("x", kind="erlang")
    node.neighbor("a")
    node.connected("j", "erlang")
    node.receive("j", Join())
    assert [peer for peer, message in node.all_sent if isinstance(message, ForwardJoin)] == ["a"]
    node.receive("a", ForwardJoin(full("k"), 2))
    assert node.all_sent == []
    assert node.connects == ["k"]


def test_10_an_erlang_node_gets_no_name_but_ours(node: Node) -> None:
    node.neighbor("x", kind="erlang")
    node.receive("x", ShuffleReply(names("p", "q", "r")))
    node.receive("x", Shuffle(3, names("y", "z")))
    told = [message.peers for message in node.sent("x") if isinstance(message, Shuffle | ShuffleReply)]
    assert told == [()]
    node.fire("shuffle")
    [shuffle] = [message for message in node.sent("x") if isinstance(message, Shuffle)]
    assert shuffle == Shuffle(0, ("me@host",) * 8)


def test_10_names_from_an_erlang_node_are_forwarded_to_python_nodes_only(node: Node) -> None:
    node.neighbor("x", "y", kind="erlang")
    node.receive("x", Shuffle(3, names("p")))
    assert {peer for peer, _ in node.all_sent} == {"x"}
    node.neighbor("a")
    node.receive("x", Shuffle(3, names("q")))
    assert {peer for peer, _ in node.all_sent} == {"x", "a"}


# --- 11. clients ------------------------------------------------------------------------------------------------------


def test_11_a_client_sends_no_join_to_a_full_contact() -> None:
    node = joining(is_client=True)
    node.no("c")
    while not node.active:
        node.fire("pending")
        assert Join() not in node.sent("c")
    assert Follow(full("c")) in node.actions


@pytest.mark.parametrize("has_python", [True, False])
def test_11_a_client_asks_an_erlang_contact_only_if_no_python_contact_answers(has_python: bool) -> None:
    node = Node(is_client=True, contact_nodes=names("a", "b"))
    node.fire("contact")
    [erlang] = node.connects
    node.connected(erlang, "erlang")
    assert node.all_sent == []
    [python] = node.connects
    if has_python:
        node.connected(python)
    node.fire("pending")
    assert node.sent(erlang) == ([] if has_python else [LOW])


def test_11_a_client_asks_an_erlang_member_only_after_its_last_python_neighbour() -> None:
    node = Node(is_client=True)
    node.neighbor("p")
    node.receive("p", ShuffleReply(names("e")))
    node.connected("e", "erlang")
    assert node.all_sent == []
    node.fire("shuffle")
    assert node.sent("e") == []
    node.lost("p")
    assert node.sent("e") == [LOW]


# --- 12. isolated nodes -----------------------------------------------------------------------------------------------


def test_12_a_full_node_makes_room_for_an_isolated_node_only_when_that_accepts(node: Node) -> None:
    node.neighbor(*FIVE)
    node.connected("x", "erlang")
    node.tell(PeerIsolated(full("x")))
    assert node.sent("x") == [Neighbor(high=False)]
    node.no("x")
    assert set(node.active) == set(FIVE)

    node.tell(PeerIsolated(full("x")))
    node.yes("x")
    assert "x" in node.active and len(node.active) == 5


def test_12_members_that_pretend_to_be_isolated_get_only_two_places(node: Node) -> None:
    node.neighbor(*FIVE)
    node.later(60)
    for peer in "vwxyz":
        node.connected(peer, "erlang")
        node.tell(PeerIsolated(full(peer)))
        node.yes(peer)
    assert len(set(node.active) & set(FIVE)) >= 3


def test_12_a_node_that_has_left_invites_nobody(node: Node) -> None:
    node.connected("x", "erlang")
    node.tell(LeaveRequested())
    node.tell(PeerIsolated(full("x")))
    assert node.actions == []
