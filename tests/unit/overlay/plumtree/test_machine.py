"""Plumtree, rule by rule. ``property/test_plumtree.py`` tests any sequence of events."""

from __future__ import annotations

from itertools import pairwise
from random import Random
from typing import Any

import pytest

from barrel_p2p.errors import ConfigError
from barrel_p2p.overlay.hyparview.events import JoinFailed, Kind, Left, PeerDown, PeerLingers, PeerLost, PeerUp
from barrel_p2p.overlay.plumtree.events import (
    Action,
    Deliver,
    Event,
    Gossip,
    Graft,
    Hint,
    IHave,
    Message,
    MessageReceived,
    Prune,
    Send,
    Stopping,
)
from barrel_p2p.overlay.plumtree.lateness import Lateness
from barrel_p2p.overlay.plumtree.machine import HAND_OVER_BYTES, NO_ID, Plumtree, PlumtreeConfig, new_id
from barrel_p2p.overlay.plumtree.wire import PlumtreeWire
from barrel_p2p.support.machine import StartTimer, TimerFired
from barrel_p2p.term.types import Atom

ONE, TWO = bytes(31) + b"1", bytes(31) + b"2"


class Node:
    """The broadcasts of one node. Time passes in ``fire`` only."""

    def __init__(self, *eager: str, lazy: tuple[str, ...] = (), kind: Kind = "python", **settings: Any) -> None:
        self.machine = Plumtree("me", PlumtreeConfig(**settings), is_idempotent=lambda tag: tag == "map")
        self.now = 100.0
        self.timers: dict[str, float] = {}
        self.actions: list[Action] = []
        for peer in (*eager, *lazy):
            self.tell(PeerUp(peer, kind))
        for peer in lazy:
            self.receive(peer, Prune())

    def tell(self, event: Event) -> None:
        self.actions = self.machine.handle(event, now=self.now)
        for action in self.actions:
            if isinstance(action, StartTimer):
                self.timers[action.timer] = action.at

    def receive(self, peer: str, message: Message) -> None:
        self.tell(MessageReceived(peer, message))

    def fire(self, timer: Any) -> None:
        self.now = max(self.now, self.timers.pop(timer))
        self.tell(TimerFired(timer))

    @property
    def sent(self) -> list[tuple[str, Message]]:
        return [(action.peer, action.message) for action in self.actions if isinstance(action, Send)]

    @property
    def delivered(self) -> list[bytes]:
        return [action.id for action in self.actions if isinstance(action, Deliver)]

    def others(self) -> list[Action]:
        return [action for action in self.actions if not isinstance(action, StartTimer)]


def gossip(id: bytes, size: int = 10) -> Gossip:
    return Gossip(id, "tag", b"payload", size)


# --- the tree ---------------------------------------------------------------------------------------------------------


def test_eager_peers_get_the_payload_and_lazy_peers_the_id() -> None:
    node = Node("a", "b", lazy=("c",))
    node.tell(Gossip(ONE, "tag", b"payload", 10))
    assert node.others() == [
        Deliver(ONE, "tag", b"payload", None),
        Send("a", gossip(ONE)),
        Send("b", gossip(ONE)),
        Send("c", IHave(ONE)),
    ]


def test_an_origin_without_an_eager_member_sends_the_payload_to_one_lazy_member() -> None:
    node = Node(lazy=("a", "b"))
    node.tell(PeerUp("client", "python", is_client=True))
    node.tell(gossip(ONE))
    assert dict(node.sent) == {"a": IHave(ONE), "b": gossip(ONE), "client": gossip(ONE)}


@pytest.mark.parametrize(("kind", "sent"), [("erlang", [("b", gossip(TWO))]), ("python", [])])
def test_a_node_that_stops_sends_what_an_erlang_peer_would_request_too_late(kind, sent) -> None:
    node = Node("a", lazy=("b",), kind=kind)
    node.receive("a", gossip(ONE))
    node.now += 3
    node.receive("a", gossip(TWO))
    node.tell(Stopping())
    assert node.sent == sent


def test_a_busy_map_does_not_displace_the_last_broadcast_of_a_program() -> None:
    node = Node("a", lazy=("b",), kind="erlang")
    node.tell(gossip(ONE))
    for number in range(node.machine.config.max_announced):
        node.receive("a", Gossip(b"%32d" % number, "map", b"delta", 10))
    node.tell(Stopping())
    assert node.sent == [("b", gossip(ONE))]


@pytest.mark.parametrize(("count", "size"), [(30, 10_000), (30, 100_000), (30, 1_000_000), (100, 200_000)])
def test_large_broadcasts_neither_delay_a_stop_nor_displace_a_small_one(count, size) -> None:
    node = Node("a", lazy=("b",), kind="erlang")
    node.tell(gossip(ONE))
    for number in range(count):
        node.receive("a", gossip(b"%32d" % number, size))
    node.tell(Stopping())
    assert sum(message.size for _, message in node.sent) <= HAND_OVER_BYTES
    assert ("b", gossip(ONE)) in node.sent


def test_a_broadcast_is_forwarded_but_not_sent_back() -> None:
    node = Node("a", "b", lazy=("c",))
    node.receive("a", gossip(ONE))
    assert node.others() == [Deliver(ONE, "tag", b"payload", "a"), Send("b", gossip(ONE)), Send("c", IHave(ONE))]


def test_a_peer_that_sends_a_new_broadcast_becomes_eager() -> None:
    node = Node("a", lazy=("c",))
    node.receive("c", gossip(ONE))
    assert node.machine.eager == ["a", "c"]


@pytest.mark.parametrize("kind", ["python", "erlang"])
def test_a_second_copy_makes_its_link_lazy_on_both_sides(kind: Kind) -> None:
    node = Node("a", "b", kind=kind)
    node.receive("a", gossip(ONE))
    node.receive("b", gossip(ONE))
    assert node.others() == [Send("b", Prune())]
    assert (node.machine.eager, node.machine.lazy) == (["a"], ["b"])


def test_a_repeated_request_of_the_user_is_ignored() -> None:
    node = Node("a")
    node.tell(Gossip(ONE, "tag", 1))
    node.tell(Gossip(ONE, "tag", 1))
    assert node.actions == []


def test_a_graft_makes_its_link_eager_and_gets_the_payload() -> None:
    node = Node("a", lazy=("c",))
    node.receive("a", gossip(ONE))
    node.receive("c", Graft(ONE))
    assert node.sent == [("c", gossip(ONE))]
    assert node.machine.eager == ["a", "c"]
    node.receive("c", Graft(TWO))
    assert node.sent == []


def test_an_erlang_neighbour_gets_a_graft_so_that_it_sends_us_broadcasts() -> None:
    """It may have us in its view without telling its own broadcast."""
    node = Node()
    node.tell(PeerUp("x", "erlang"))
    assert node.sent == [("x", Graft(NO_ID))]


# --- repair -----------------------------------------------------------------------------------------------------------


def test_a_missing_payload_is_requested_after_a_while() -> None:
    node = Node("a", lazy=("c",))
    node.receive("c", IHave(ONE))
    assert node.sent == []
    assert node.timers["graft"] == 100.25
    node.fire("graft")
    assert node.sent == [("c", Graft(ONE))]
    assert node.machine.eager == ["a", "c"]
    node.receive("c", gossip(ONE))
    assert node.delivered == [ONE]
    assert node.machine.missing == 0


@pytest.mark.parametrize(("late", "wait"), [(0.001, 0.025), (0.1, 0.3), (3.0, 1.0)])
def test_the_wait_follows_from_how_late_payloads_usually_are(late: float, wait: float) -> None:
    node = Node("a", lazy=("c",))
    for number in range(50):
        id = b"%032d" % number
        node.receive("c", IHave(id))
        node.now += late
        node.receive("a", gossip(id))
    node.timers.clear()
    node.now += 10
    node.fire("graft") if "graft" in node.timers else node.tell(TimerFired("graft"))
    node.timers.clear()
    node.receive("c", IHave(ONE))
    assert node.timers["graft"] - node.now == pytest.approx(wait, abs=0.01)


def test_one_quick_payload_hardly_shortens_the_wait() -> None:
    lateness = Lateness(least=0.025, most=1.0, first=0.25)
    lateness.measured(0.001)
    assert 0.2 < lateness.wait < 0.25


def test_nodes_of_any_age_flood_the_same_few_small_broadcasts() -> None:
    def flooded(first: int, size: int = 10, kind: Kind = "python") -> list[int]:
        node, numbers = Node("a", lazy=("c",), kind=kind), []
        for number in range(first, 1000):
            node.now += 5
            node.receive("a", message := gossip(new_id(Random(number)), size))
            if ("c", message) in node.sent:
                numbers.append(number)
                node.receive("c", Prune())
        return numbers

    old = flooded(0)
    assert len(old) > 10 and all(later - earlier > 20 for earlier, later in pairwise(old))
    assert flooded(333)[-8:] == old[-8:]
    assert flooded(0, size=1 << 20) == flooded(0, kind="erlang") == []


def test_a_needless_request_leaves_no_redundant_link() -> None:
    node = Node("a", lazy=("c",))
    node.receive("c", IHave(ONE))
    node.fire("graft")
    node.sent.clear()
    node.receive("a", gossip(ONE))
    assert ("c", Prune()) in node.sent
    assert node.machine.eager == ["a"]


def test_a_payload_that_was_requested_says_nothing_of_how_late_others_are() -> None:
    node = Node("a", lazy=("c",))
    node.receive("c", IHave(ONE))
    node.fire("graft")
    node.receive("c", gossip(ONE))
    node.timers.clear()
    node.receive("c", IHave(TWO))
    assert node.timers["graft"] - node.now == 0.25


def test_of_broadcasts_that_may_cross_few_prune() -> None:
    """The id is the lot, so that all nodes choose the same ones."""
    rng = Random(1)
    pruned = []
    for _ in range(2):
        node = Node("a", "b")
        rng.seed(1)
        pruned.append(0)
        for _ in range(200):
            node.now += 0.01
            id = new_id(rng)
            node.receive("a", gossip(id))
            node.receive("b", gossip(id))
            if ("b", Prune()) in node.sent:
                pruned[-1] += 1
                node.receive("b", Graft(NO_ID))
    assert pruned[0] == pruned[1]
    assert 0 < pruned[0] < 20


def test_a_payload_that_comes_in_time_is_not_requested() -> None:
    node = Node("a", lazy=("c",))
    node.receive("c", IHave(ONE))
    node.receive("a", gossip(ONE))
    node.fire("graft")
    assert node.sent == []


def test_announcers_are_asked_in_turn_and_each_only_once() -> None:
    node = Node("a", lazy=("c", "d"), max_grafts=4)
    node.receive("c", IHave(ONE))
    node.receive("d", IHave(ONE))
    asked = []
    while "graft" in node.timers:
        node.fire("graft")
        asked += [(round(node.now - 100, 3), peer) for peer, _ in node.sent]
    assert asked == [(0.25, "c"), (0.75, "d")]
    assert node.machine.missing == 0


def test_a_later_announcer_is_asked_before_one_that_has_not_answered() -> None:
    node = Node("a", lazy=("c", "d"))
    node.receive("c", IHave(ONE))
    node.fire("graft")
    node.receive("d", IHave(ONE))
    node.fire("graft")
    assert node.sent == [("d", Graft(ONE))]


@pytest.mark.parametrize("events", [[MessageReceived("c", IHave(ONE))], [PeerLost("c"), PeerUp("c")]])
def test_an_announcer_is_asked_again_when_its_answer_can_no_longer_come(events: list[Event]) -> None:
    node = Node("a", lazy=("c",))
    node.receive("c", IHave(ONE))
    node.fire("graft")
    for event in events:
        node.tell(event)
    node.fire("graft")
    assert node.sent == [("c", Graft(ONE))]


def test_a_request_waits_behind_other_answers_but_not_for_ever() -> None:
    node = Node("a", lazy=("c", "d"))
    node.receive("a", gossip(TWO))
    node.receive("c", IHave(ONE))
    node.receive("d", IHave(ONE))
    asked = []
    while "graft" in node.timers:
        node.fire("graft")
        asked += [(node.now - 100, peer) for peer, _ in node.sent]
        node.receive("c", gossip(TWO))
    assert asked == [(0.25, "c"), (30.25, "d")]
    assert node.machine.missing == 0


def test_an_announcer_that_is_gone_is_asked_last() -> None:
    node = Node("a", lazy=("c", "d"))
    node.receive("c", IHave(ONE))
    node.receive("d", IHave(ONE))
    node.tell(PeerDown("c", "nodedown"))
    node.fire("graft")
    assert node.sent == [("d", Graft(ONE))]


def test_two_overdue_payloads_are_requested_at_once() -> None:
    """The timer can be late if the event loop was busy."""
    node = Node("a", lazy=("c",))
    node.receive("c", IHave(ONE))
    node.receive("c", IHave(TWO))
    node.now += 5.0
    node.fire("graft")
    assert node.sent == [("c", Graft(ONE)), ("c", Graft(TWO))]
    assert node.timers["graft"] == 105.5


def test_a_broadcast_that_was_given_up_can_be_announced_again() -> None:
    node = Node("a", lazy=("c",), max_grafts=1)
    node.receive("c", IHave(ONE))
    while "graft" in node.timers:
        node.fire("graft")
    node.receive("c", IHave(ONE))
    node.fire("graft")
    assert node.sent == [("c", Graft(ONE))]


def test_a_new_neighbour_gets_the_ids_of_recent_broadcasts() -> None:
    node = Node("a", max_announced=2)
    for number in range(4):
        node.receive("a", gossip(bytes([number])))
    node.tell(PeerUp("b"))
    assert node.sent == [("b", IHave(b"\3")), ("b", IHave(b"\2"))]
    node.now += 31.0
    node.tell(PeerUp("c"))
    assert node.sent == []


def test_a_late_payload_goes_to_no_run_that_has_begun_since_its_announcement() -> None:
    node = Node("a", lazy=("c",))
    node.receive("c", IHave(ONE))
    node.now += 0.1
    node.tell(PeerUp("restarted", known_since=node.now))
    node.tell(PeerUp("older", known_since=0))
    node.fire("graft")
    node.receive("c", gossip(ONE))
    assert node.sent == [("a", gossip(ONE)), ("older", gossip(ONE))]
    node.tell(PeerUp("restarted too", known_since=node.now - 0.1))
    assert node.sent == []


def test_a_late_change_of_a_table_also_goes_to_a_new_run() -> None:
    """That run may have copied the table from this node before the change arrived."""
    node = Node()
    node.machine = Plumtree("me", PlumtreeConfig(), is_idempotent=lambda tag: tag == "tag")
    node.tell(PeerUp("c"))
    node.receive("c", IHave(ONE))
    node.now += 0.1
    node.tell(PeerUp("restarted", known_since=node.now))
    node.receive("c", gossip(ONE))
    assert node.sent == [("restarted", gossip(ONE))]


def test_a_link_that_is_much_faster_becomes_eager_and_the_next_copy_prunes_the_slower_one() -> None:
    node = Node("a", lazy=("c",), optimize_ms=200)
    node.receive("c", IHave(ONE))
    node.now += 0.1
    node.receive("a", gossip(ONE))
    assert node.sent == [("c", IHave(ONE))]
    node.receive("c", IHave(TWO))
    node.now += 0.3
    node.receive("a", gossip(TWO))
    assert node.sent[-1] == ("c", Graft(NO_ID))
    assert node.machine.eager == ["a", "c"]
    node.receive("c", gossip(b"three"))
    node.receive("a", gossip(b"three"))
    assert node.sent == [("a", Prune())]


# --- neighbours and strangers -----------------------------------------------------------------------------------------


def test_a_lost_peer_gets_no_broadcast() -> None:
    for event in (PeerDown("a", "dropped"), PeerLost("a")):
        node = Node("a", "b", lazy=("c",))
        node.tell(event)
        node.tell(PeerLost("c"))
        node.tell(Gossip(ONE, "tag", 1))
        assert [peer for peer, _ in node.sent] == ["b"]


def test_after_leaving_nobody_gets_a_broadcast() -> None:
    node = Node("a", lazy=("c",))
    node.tell(Left())
    node.tell(Gossip(ONE, "tag", 1))
    assert node.sent == []
    assert node.delivered == [ONE]


def test_the_broadcast_of_a_stranger_is_delivered_but_the_stranger_does_not_become_eager() -> None:
    node = Node("a")
    node.receive("x", gossip(ONE))
    assert node.delivered == [ONE]
    assert Hint("x") in node.actions
    assert node.machine.eager == ["a"]
    node.receive("x", Prune())
    node.receive("x", Graft(ONE))
    assert ("x", gossip(ONE)) in node.sent
    assert (node.machine.eager, node.machine.lazy) == (["a"], [])


def test_a_lingering_erlang_node_gets_ids_and_may_become_eager() -> None:
    node = Node("a")
    node.tell(PeerLingers("x"))
    node.tell(Gossip(ONE, "tag", 1))
    assert ("x", IHave(ONE)) in node.sent
    node.receive("x", Graft(ONE))
    assert node.machine.eager == ["a", "x"]
    node.tell(PeerLost("x"))
    assert node.machine.eager == ["a"]


def test_a_failed_join_is_ignored() -> None:
    node = Node("a")
    node.tell(JoinFailed("x", "no"))
    assert node.actions == []


# --- bounds -----------------------------------------------------------------------------------------------------------


def test_ids_are_kept_for_five_minutes() -> None:
    node = Node("a")
    node.receive("a", gossip(ONE))
    while node.now < 100.0 + 295:
        if node.timers["cleanup"] > 100.0 + 295:
            node.now = 100.0 + 295
        else:
            node.fire("cleanup")
    node.receive("a", gossip(ONE))
    assert node.delivered == []
    node.fire("cleanup")
    assert "cleanup" not in node.timers
    node.receive("a", Graft(ONE))
    assert node.sent == []
    node.receive("a", gossip(ONE))
    assert node.delivered == [ONE]


def test_the_cache_is_bounded_by_count_and_bytes_and_ids_outlive_it() -> None:
    node = Node("a", max_cached=3, max_cache_bytes=100)
    for number in range(5):
        node.receive("a", gossip(bytes([number]), size=1))
    node.receive("a", Graft(b"\1"))
    assert node.sent == []
    node.receive("a", Graft(b"\2"))
    assert node.sent == [("a", gossip(b"\2", size=1))]
    node.receive("a", gossip(b"big", size=99))
    node.receive("a", Graft(b"\3"))
    assert node.sent == []
    node.receive("a", Graft(b"big"))
    assert len(node.sent) == 1
    node.receive("a", gossip(b"too big", size=101))
    assert node.delivered == [b"too big"]
    node.receive("a", gossip(b"\0"))
    assert node.delivered == []


def test_the_cache_keeps_encoded_payloads_which_the_garbage_collector_need_not_visit() -> None:
    wire = PlumtreeWire("me")
    for payload in ([1, {"": None}], None):
        node = Node("a")
        sent = PlumtreeWire("a").encode(Gossip(ONE, "tag", payload))
        message = wire.decode(sent, Atom("a"))
        assert isinstance(message, Gossip)
        node.receive("a", message)
        node.receive("b", Graft(ONE))
        [(peer, again)] = node.sent
        assert peer == "b" and isinstance(again, Gossip) and again.payload is None
        assert wire.encode(again)[1][:4] == sent[1][:4]


def test_ids_are_bounded_by_count() -> None:
    node = Node("a", max_ids=10)
    for number in range(100):
        node.receive("a", gossip(bytes([number])))
    assert sum(bytes([number]) in node.machine._seen for number in range(100)) == 10


def test_one_peer_can_announce_a_quarter_of_the_missing_broadcasts() -> None:
    node = Node("a", "b", max_missing=100)
    for number in range(1000):
        node.receive("a", IHave(number.to_bytes(4, "big")))
    assert node.machine.missing == 25
    node.receive("b", IHave(ONE))
    assert node.machine.missing == 26
    grafts = 0
    while "graft" in node.timers:
        node.fire("graft")
        grafts += len(node.sent)
    assert grafts == 26
    assert node.machine.missing == 0
    node.receive("a", IHave(TWO))
    assert node.machine.missing == 1


def test_announcers_of_one_broadcast_are_bounded() -> None:
    node = Node(*(f"p{number}" for number in range(100)), max_announcers=3, max_grafts=100)
    for number in range(100):
        node.receive(f"p{number}", IHave(ONE))
    asked = set()
    while "graft" in node.timers and node.now < 200:
        node.fire("graft")
        asked |= {peer for peer, _ in node.sent}
    assert asked == {"p0", "p1", "p2"}


def test_lingering_nodes_are_bounded() -> None:
    node = Node("a", max_strangers=10)
    for number in range(100):
        node.tell(PeerLingers(f"x{number}"))
    assert len(node.machine.lazy) == 10


def test_an_id_has_32_random_bytes() -> None:
    assert len(new_id(Random(1))) == 32
    assert new_id(Random(1)) == new_id(Random(1)) != new_id(Random(2))


@pytest.mark.parametrize("setting", ["graft_ms", "max_ids", "max_cached"])
def test_an_invalid_setting_is_refused(setting: str) -> None:
    with pytest.raises(ConfigError) as error:
        PlumtreeConfig(**{setting: 0})
    assert error.value.option == setting
