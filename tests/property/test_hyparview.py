"""No sequence of events breaks the invariants of a node's membership.

``tests/simulation`` tests many nodes together.
"""

from __future__ import annotations

from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from barrel_p2p.options import MembershipOptions
from barrel_p2p.overlay.hyparview.events import (
    Connect,
    ConnectFailed,
    ContactsFound,
    Disconnect,
    Event,
    ForwardJoin,
    Join,
    JoinFailed,
    JoinRequested,
    Kind,
    LeaveRequested,
    Left,
    MessageReceived,
    Neighbor,
    NeighborReply,
    Notify,
    PeerConnected,
    PeerDown,
    PeerLingers,
    PeerLost,
    PeerUp,
    Release,
    Send,
    Shuffle,
    ShuffleReply,
    Started,
    TrafficSeen,
)
from barrel_p2p.overlay.hyparview.machine import HyParView
from barrel_p2p.support.machine import StartTimer, StopTimer, TimerFired
from harness.samples import examples

pytestmark = pytest.mark.slow

ME = "me@host"
PEERS = [f"{letter}@host" for letter in "abcdefghij"]
CONFIG = MembershipOptions(active_size=3, passive_size=5, max_fail_count=3, contact_nodes=("a@host", ME))

peers = st.sampled_from(PEERS)
anyone = st.sampled_from([*PEERS, ME])
names = st.lists(anyone, max_size=12).map(tuple)
messages = st.one_of(
    st.just(Join()),
    st.just(Disconnect()),
    st.builds(ForwardJoin, anyone, st.integers(0, 32)),
    st.builds(Neighbor, st.booleans()),
    st.builds(NeighborReply, st.booleans()),
    st.builds(Shuffle, st.integers(0, 32), names),
    st.builds(ShuffleReply, names),
)
events = st.one_of(
    st.builds(MessageReceived, peers, messages),
    st.builds(MessageReceived, peers, messages),
    st.builds(MessageReceived, peers, messages),
    st.builds(PeerConnected, peers),
    st.builds(PeerConnected, peers),
    st.builds(PeerLost, peers),
    st.builds(ConnectFailed, peers),
    st.builds(JoinRequested, anyone),
    st.builds(TrafficSeen, peers),
    st.builds(ContactsFound, st.lists(anyone, max_size=3).map(tuple)),
    st.just(LeaveRequested()),
)
steps = st.lists(st.tuples(events | st.sampled_from(["answer", "fail", "timer"]), st.sampled_from([0.0, 0.5, 12.0])))


class OverlayModel:
    """The node, and what its driver knows: channels, dials, timers.

    The first ``erlang`` of ``PEERS`` are Erlang nodes.
    """

    def __init__(self, seed: int, erlang: int) -> None:
        self.machine = HyParView(ME, CONFIG, rng=Random(seed))
        self.kinds: dict[str, Kind] = {p: "erlang" if at < erlang else "python" for at, p in enumerate(PEERS)}
        self.channels: dict[str, None] = {}
        self.dials: dict[str, None] = {}
        self.timers: dict[Any, float] = {}
        self.view: dict[str, None] = {}  # as the notifications say
        self.joined: dict[str, None] = {}  # Erlang nodes that got a JOIN on the channel there is
        self.now = 0.0
        self.tell(Started())

    def step(self, what: Any, seconds: float) -> None:
        self.now += seconds
        if what == "timer":
            if self.timers:
                timer = min(self.timers, key=self.timers.__getitem__)
                self.now = max(self.now, self.timers.pop(timer))
                self.tell(TimerFired(timer))
        elif what in ("answer", "fail"):
            if self.dials:
                peer = next(iter(self.dials))
                self.tell(PeerConnected(peer, self.kinds[peer]) if what == "answer" else ConnectFailed(peer))
        elif isinstance(what, PeerConnected):
            self.tell(PeerConnected(what.peer, self.kinds[what.peer]))
        elif isinstance(what, PeerLost):
            if what.peer in self.channels:
                self.tell(what)
        elif isinstance(what, ConnectFailed):
            if what.peer in self.dials:
                self.tell(what)
        else:
            self.tell(what)

    def tell(self, event: Event) -> None:
        if isinstance(event, PeerConnected):
            self.channels[event.peer] = None
            self.dials.pop(event.peer, None)
        elif isinstance(event, ConnectFailed):
            self.dials.pop(event.peer, None)
        elif isinstance(event, PeerLost):
            self.channels.pop(event.peer, None)
            self.joined.pop(event.peer, None)
        for action in self.machine.handle(event, now=self.now):
            self.perform(action)
        self.check()

    def perform(self, action: Any) -> None:
        match action:
            case Connect(peer):
                assert peer not in self.channels
                assert peer != ME
                self.dials[peer] = None
            case Send(peer, message):
                assert peer in self.channels, "sent without a channel"
                if self.kinds[peer] == "erlang":
                    self.check_sent_to_erlang(peer, message)
            case StartTimer(timer, at):
                assert at >= self.now
                self.timers[timer] = at
            case StopTimer(timer):
                self.timers.pop(timer, None)
            case Notify(PeerUp(peer, kind)):
                assert peer not in self.view
                assert kind == self.kinds[peer]
                self.view[peer] = None
            case Notify(PeerDown(peer)):
                del self.view[peer]
            case Notify(PeerLingers(peer)):
                assert peer not in self.view
                assert self.kinds[peer] == "erlang"
            case Notify(Left()):
                self.view.clear()
            case Release(peer, close):
                assert peer in self.channels
                assert not close or self.kinds[peer] == "erlang"
            case Notify(JoinFailed()):
                pass
            case _:
                raise AssertionError(f"unknown action {action}")

    def check_sent_to_erlang(self, peer: str, message: Any) -> None:
        assert not isinstance(message, Disconnect), "it would lose its views"
        assert not (isinstance(message, Neighbor) and message.high), (
            "it would drop a neighbour, which would lose its views"
        )
        if isinstance(message, Join):
            assert peer not in self.joined, "it would drop a neighbour for a node that it has"
            self.joined[peer] = None
        if isinstance(message, Shuffle | ShuffleReply):
            assert set(message.peers) <= {ME}, "it would know replacements, which make it crash"
        if isinstance(message, ForwardJoin | Shuffle):
            assert 0 <= message.ttl <= CONFIG.arwl

    def check(self) -> None:
        active, passive = self.machine.active, self.machine.passive
        assert [*self.view] == active
        assert len(active) <= CONFIG.active_size
        assert len(passive) <= CONFIG.passive_size
        assert ME not in active
        assert ME not in passive
        assert set(active) <= {*self.channels}
        assert not set(active) & set(passive)
        assert len(self.dials) <= 2 * CONFIG.active_size + len(PEERS)


@examples(500)
@given(st.integers(0, 1000), st.sampled_from([0, 5, 10]), steps)
def test_the_invariants_of_one_node_hold(seed: int, erlang: int, steps: list[tuple[Any, float]]) -> None:
    world = OverlayModel(seed, erlang)
    for what, seconds in steps:
        world.step(what, seconds)


@settings(max_examples=100, deadline=None)
@given(st.integers(0, 1000), st.sampled_from([0, 5, 10]), steps)
def test_the_same_events_have_the_same_outcome(seed: int, erlang: int, steps: list[tuple[Any, float]]) -> None:
    worlds = [OverlayModel(seed, erlang), OverlayModel(seed, erlang)]
    for what, seconds in steps:
        for world in worlds:
            world.step(what, seconds)
    assert worlds[0].machine.active == worlds[1].machine.active
    assert worlds[0].machine.passive == worlds[1].machine.passive
