"""Python replicas and a model of an Erlang one agree, over a network that loses and reorders."""

from __future__ import annotations

from typing import Any

import pytest

from barrel_p2p.replication.map_state import Put, Remove
from barrel_p2p.replication.replica_events import BroadcastReceived, DirectReceived, Event, PeerUp, WriteAsked
from barrel_p2p.term.types import Atom
from harness.names import NAMES
from harness.replication.contents import pairs_of
from harness.replication.erlang_replica import ErlangReplica
from harness.replication.replicas import ReplicaWorld, encoded

pytestmark = pytest.mark.slow

ERLANG = Atom("n0@h")
KEYS: list[Any] = [NAMES["cyrillic"], Atom(NAMES["cyrillic"]), NAMES["large"], (1, [2.5])]


class Mixed(ReplicaWorld):
    """Three replicas, of which the first is the model."""

    def __init__(self, seed: int) -> None:
        self.erlang = ErlangReplica(ERLANG)
        super().__init__(seed, lossy=30, doubled=0)
        del self.states[ERLANG]

    def tell(self, name: Atom, event: Event) -> None:
        if name != ERLANG:
            super().tell(name, PeerUp(ERLANG, python=False) if event == PeerUp(ERLANG, python=True) else event)
            return
        match event:
            case WriteAsked(Put(key, value)):
                self.erlang.put(key, value, self.time(name))
            case WriteAsked(Remove(key)):
                self.erlang.remove(key, self.time(name))
            case BroadcastReceived():
                self.erlang.merge(encoded(event).payload[2])
            case DirectReceived():
                self.erlang.message(encoded(event).message)
        for payload in self.erlang.broadcasts:
            for other in self.states:
                self.post(name, other, BroadcastReceived(payload))
        for peer, message in self.erlang.sends:
            self.post(name, peer, DirectReceived(name, message))
        self.erlang.broadcasts, self.erlang.sends = [], []

    def write(self) -> None:
        self.wall += self.rng.randrange(20)
        name, key, value = self.rng.choice(self.names), self.rng.choice(KEYS), self.rng.randrange(1000)
        self.tell(name, WriteAsked(Put(key, value) if self.rng.random() < 0.6 else Remove(key)))

    def run(self) -> None:
        for act in self.rng.choices([self.write, self.tick, self.deliver], [2, 3, 3], k=100):
            act()
        self.tell(ERLANG, WriteAsked(Put(Atom("last"), 1)))  # an Erlang node where nothing lives doesn't answer
        self.heal()


@pytest.mark.costly
def test_mixed_replicas_agree() -> None:
    for seed in range(400):
        mixed = Mixed(seed)
        mixed.run()
        theirs = sorted((repr(_plain(key)), value) for key, value in mixed.erlang.live())
        for name, state in mixed.states.items():
            assert sorted((repr(_plain(key)), value) for key, value in pairs_of(state.map)) == theirs, (seed, name)


def _plain(key: Any) -> Any:
    """A str and its bytes are one key to Erlang."""
    return key.encode() if type(key) is str else key
