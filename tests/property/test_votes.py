"""Whatever the network does, never more than one candidate leads by votes, and each new leader has a greater token.

Messages are lost, doubled, delayed and reordered. Nodes restart with nothing but their disks. Their clocks run at
different rates, and may be wrong by a day in each creation. Some creations don't understand a renewal of many
names. Every second one also stands in another election, so that its leaders share renewals. One seed is one such story.
"""

from __future__ import annotations

from collections import defaultdict
from itertools import count
from random import Random
from typing import Any

import pytest

from barrel_p2p.cluster.election.votes import (
    CandidacyStarted,
    Heard,
    LeaderLost,
    Lost,
    Reserve,
    Reserved,
    Resigned,
    SendTo,
    Votes,
    Won,
)
from barrel_p2p.replication.hlc import Clock
from barrel_p2p.support.machine import StartTimer, StopTimer, TimerFired
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import Atom, Pid
from harness.names import nth
from harness.samples import seeds
from harness.shifts import shifted
from harness.timeline import Timeline

pytestmark = pytest.mark.slow

NAMES = [Atom(f"n{number}@h") for number in range(5)]
QUORUM = 3
LEASE_S = 10.0
WALL_MS = 1_795_337_344_000
STORY_S = 400.0
SECOND = "second election"


class Node:
    """One creation of a node."""

    def __init__(self, world: ElectionModel, name: Atom, creation: int) -> None:
        self.world = world
        self.name = name
        self.pid = Pid(name, 1, 0, creation)
        self.rate = 1 + world.rng.uniform(-0.02, 0.02)
        self.skew_ms = world.rng.randrange(-500, 500) + world.rng.choice([-1, 0, 0, 1]) * 86_400_000
        self.floor = world.disks[name]
        self.timers: dict[Any, StartTimer] = {}
        self.votes = Votes(
            name,
            lease_s=LEASE_S,
            clock=Clock(),
            voters=lambda _: NAMES,
            rng=world.rng,
            now=self.clock(),
        )

    def clock(self) -> float:
        return self.world.now * self.rate

    def tell(self, event: Any) -> None:
        world = self.world
        if world.nodes.get(self.name) is not self:
            return  # it belongs to an earlier creation
        wall_ms = WALL_MS + int(world.now * 1000) + self.skew_ms
        for action in self.votes.handle(event, now=self.clock(), wall_ms=wall_ms):
            match action:
                case SendTo(peer, message):
                    world.send(self.name, peer, message)
                case StartTimer(timer, at):
                    self.timers[timer] = action
                    world.at(at / self.rate + 0.001, self.fire, action)
                case StopTimer(timer):
                    self.timers.pop(timer, None)
                case Won(election, _, fence):
                    world.won(self, election, fence)
                case Reserve(token):
                    world.later(world.rng.uniform(0.001, 0.2), self.flush, token)
                case Lost():
                    pass

    def flush(self, token: int) -> None:
        disks = self.world.disks
        if self.world.nodes.get(self.name) is self:
            disks[self.name] = max(disks[self.name], token)
            self.tell(Reserved(self.floor, disks[self.name]))

    def fire(self, started: StartTimer) -> None:
        if self.timers.get(started.timer) is started:
            del self.timers[started.timer]
            self.tell(TimerFired(started.timer))


class ElectionModel(Timeline):
    def __init__(self, seed: int) -> None:
        super().__init__()
        self.rng = Random(shifted(seed))
        self.election = nth(seed)
        self.creations = count(1)
        self.side = dict.fromkeys(NAMES, 0)
        self.loss = self.rng.choice([0.0, 0.05, 0.3])
        self.disks = dict.fromkeys(NAMES, 0)
        self.tokens: dict[Any, list[int]] = defaultdict(list)
        self.nodes: dict[Atom, Node] = {}
        for name in NAMES:
            self.start(name)
            self.at(self.rng.uniform(5, 30), self.disturb)

    def start(self, name: Atom) -> None:
        node = self.nodes[name] = Node(self, name, next(self.creations))
        node.tell(CandidacyStarted(self.election, node.pid, QUORUM))
        if node.pid.creation % 2:
            node.tell(CandidacyStarted(SECOND, node.pid, QUORUM))

    def send(self, sender: Atom, peer: Atom, message: Any) -> None:
        rng = self.rng
        for _ in range(2 if rng.random() < 0.1 else 1):
            if rng.random() >= self.loss and self.side[sender] == self.side[peer]:
                delay = rng.expovariate(2) if rng.random() < 0.1 else rng.uniform(0.001, 0.05)
                self.later(delay, self.deliver, sender, peer, message)

    def deliver(self, sender: Atom, peer: Atom, message: Any) -> None:
        if peer in self.nodes:
            self.nodes[peer].tell(Heard(sender, message))

    def disturb(self) -> None:
        rng = self.rng
        self.later(rng.uniform(5, 40), self.disturb)
        name = rng.choice(NAMES)
        node = self.nodes.get(name)
        what = rng.random()
        if what < 0.3:
            self.side = {name: rng.randrange(2) for name in NAMES}
        elif what < 0.6:
            self.side = dict.fromkeys(NAMES, 0)
        elif node is None:
            self.start(name)
        elif what < 0.8:
            del self.nodes[name]
            self.later(rng.choice([0.1, 5, 20]), self.start, name)
        else:
            node.tell(Resigned(self.election))
            for other in list(self.nodes.values()):
                other.tell(LeaderLost(self.election))
            node.tell(CandidacyStarted(self.election, node.pid, QUORUM))

    def won(self, winner: Node, election: Any, fence: int) -> None:
        leaders = [name for name, node in self.nodes.items() if node.votes.fence(election, node.clock()) is not None]
        assert leaders == [winner.name], f"after {self.now:.3f} s"
        tokens = self.tokens[term_key(election)]
        assert fence > max(tokens, default=0), f"after {self.now:.3f} s"
        tokens.append(fence)


@pytest.mark.parametrize("seed", seeds(17, for_release=50))
def test_never_two_leaders_and_tokens_grow(seed: int) -> None:
    world = ElectionModel(seed)
    world.run(STORY_S)
    assert len(world.tokens[term_key(world.election)]) >= 2, "somebody led, and then somebody else"
