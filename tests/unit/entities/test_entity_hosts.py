"""The machines of a few hosts, which exchange their messages at once."""

from __future__ import annotations

from collections import deque
from typing import Any

import pytest

from barrel_p2p.entities.hosting import events
from barrel_p2p.entities.hosting.machine import END, END_SLICE, Host
from barrel_p2p.entities.hosts.cordon import Cordon
from barrel_p2p.entities.keys import Key, preference_list
from barrel_p2p.entities.wire import PeerLost, SendTo
from barrel_p2p.support.machine import TimerFired
from barrel_p2p.term.types import Atom, Pid

KEY = Key("user-42")
HOSTS = (Atom("alice@sim"), Atom("bob@sim"), Atom("carol@sim"))
FIRST, SECOND, THIRD = preference_list(HOSTS, KEY.part)


class Cluster:
    """``running`` lists the nodes that run ``KEY``. Its process ends when the test calls ``end``."""

    def __init__(self) -> None:
        self.hosts = {name: Host(name, 1, lease_s=10.0) for name in HOSTS}
        self.running: list[Atom] = []
        self.ended = 0
        self._events: deque[tuple[Atom, Any]] = deque()
        for name in HOSTS:
            self.see(name, *HOSTS)

    def see(self, name: Atom, *hosts: Atom) -> None:
        """Let a host know who is alive."""
        self.tell(name, events.Hosts(dict.fromkeys(hosts, 1)))

    def cordon(self, *cordoned: Atom) -> None:
        for name in HOSTS:
            self.tell(name, events.Hosts(dict.fromkeys(HOSTS, 1), cordon=Cordon(frozenset(cordoned))))

    def next_slice(self, name: Atom) -> int:
        """How many processes a host ends in its next turn."""
        before = self.ended
        self.tell(name, TimerFired(END))
        return self.ended - before

    def fill(self, name: Atom) -> None:
        for number in range(600):
            self.tell(name, events.Find(Key(number), name))

    def lose(self, name: Atom, peer: Atom) -> None:
        """Let a host see the death of another one."""
        self.see(name, *(host for host in HOSTS if host != peer))
        self.tell(name, PeerLost(peer))

    def end(self, name: Atom) -> None:
        self.running.remove(name)
        self.tell(name, events.Ended(KEY, _pid(name)))

    def tell(self, name: Atom, event: Any) -> None:
        self._events.append((name, event))
        while self._events:
            name, event = self._events.popleft()
            for action in self.hosts[name].handle(event, now=0.0):
                self._perform(name, action)

    def _perform(self, name: Atom, action: Any) -> None:
        match action:
            case SendTo(peer, message):
                self._events.append((peer, events.Heard(name, message)))
            case events.Start(key):
                self.running.append(name)
                self._events.append((name, events.Running(key, _pid(name))))
            case events.Fetch(key):
                self._events.append((name, events.Fetched(key)))
            case events.End(key) if key.id != KEY.id:
                self.ended += 1
                self._events.append((name, events.Ended(key, _pid(name))))


def _pid(node: Atom) -> Pid:
    return Pid(node, 1, 0, 1)


def moving() -> Cluster:
    """A cluster whose first host stops, and still runs the key that the second one owns now."""
    cluster = Cluster()
    cluster.tell(FIRST, events.Find(KEY, THIRD))
    cluster.tell(FIRST, events.Leave())
    assert cluster.running == [FIRST]
    assert {host.views.owner(KEY.part) for host in cluster.hosts.values()} == {SECOND}
    return cluster


def test_a_key_moves_when_its_process_has_ended() -> None:
    cluster = moving()
    cluster.end(FIRST)
    assert cluster.running == [SECOND]


def test_the_owner_of_a_moving_key_waits_until_all_have_seen_the_death_of_its_host() -> None:
    cluster = moving()
    cluster.lose(SECOND, FIRST)
    cluster.tell(SECOND, events.Find(KEY, THIRD))
    assert cluster.running == [FIRST], "the third host may know better"
    cluster.lose(THIRD, FIRST)
    assert cluster.running == [FIRST, SECOND]


def test_hosts_without_a_lease_keep_their_keys_while_they_answer() -> None:
    cluster = Cluster()
    cluster.tell(FIRST, events.Find(KEY, THIRD))
    cluster.see(SECOND, SECOND)
    cluster.tell(SECOND, events.Find(KEY, SECOND))
    assert cluster.running == [FIRST]
    for peer in (FIRST, THIRD):
        cluster.tell(SECOND, PeerLost(peer))
    cluster.tell(SECOND, events.Find(KEY, SECOND))
    assert cluster.running == [FIRST, SECOND], "it is alone"


def after_a_cordon() -> Cluster:
    """The first host has run all keys, and the others have just returned."""
    cluster = Cluster()
    cluster.cordon(SECOND, THIRD)
    cluster.fill(FIRST)
    cluster.cordon()
    return cluster


def test_keys_return_after_a_cordon_one_in_each_turn() -> None:
    cluster = after_a_cordon()
    moving = len(cluster.hosts[FIRST].views.moving())
    assert moving > 300
    assert [cluster.next_slice(FIRST) for _ in range(moving)] == [1] * moving
    assert not cluster.hosts[FIRST].views.moving()


@pytest.mark.parametrize("reason", [events.Behind(), events.Leave()], ids=["overload", "stop"])
def test_keys_return_quickly_if_their_host_has_to_get_rid_of_them(reason) -> None:
    cluster = after_a_cordon()
    cluster.tell(FIRST, reason)
    assert cluster.next_slice(FIRST) == END_SLICE


def test_a_cordoned_host_gives_its_keys_away_quickly() -> None:
    cluster = Cluster()
    cluster.fill(FIRST)
    cluster.cordon(FIRST, SECOND)
    assert cluster.next_slice(FIRST) == END_SLICE
    cluster.cordon(FIRST)
    assert cluster.next_slice(FIRST) == END_SLICE


def test_keys_that_may_run_twice_after_a_partition_move_quickly_even_if_a_cordon_ends() -> None:
    cluster = Cluster()
    cluster.lose(FIRST, SECOND)
    cluster.see(FIRST, FIRST)
    cluster.tell(FIRST, PeerLost(THIRD))
    cluster.fill(FIRST)
    cluster.cordon(THIRD)
    assert cluster.next_slice(FIRST) == END_SLICE
    cluster.cordon()
    assert cluster.next_slice(FIRST) == END_SLICE
