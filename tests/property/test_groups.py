"""Process groups among simulated nodes that split, die and return: all agree in the end, and so do their monitors."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from typing import Any

import pytest

from barrel_p2p import exit, receive, spawn
from barrel_p2p.groups import pg_events
from barrel_p2p.groups.monitors import JOIN, LEAVE
from barrel_p2p.groups.pg import Pg
from barrel_p2p.groups.pg_wire import encode
from barrel_p2p.support.machine import StartTimer, TimerFired
from barrel_p2p.term.codec import decode
from barrel_p2p.term.codec import encode as encode_term
from barrel_p2p.term.types import Atom, Pid
from barrel_p2p.testing.world import World
from harness.names import NAMES
from harness.random_faults import LEASE_MS, LOSSY, write_during_faults
from harness.samples import seeds

PG = Atom("pg")
GROUPS = [NAMES["cyrillic"], NAMES["nested"]]


class Program:
    """Three processes that join and leave, and a monitor of all groups."""

    def __init__(self, node) -> None:
        self.pids = [spawn(receive) for _ in range(3)]
        self.joined: Counter[tuple[Any, Pid]] = Counter()
        self.heard: Counter[tuple[Any, Pid]] = Counter()
        self.fewest = 0
        spawn(self.monitor, node)

    async def monitor(self, node) -> None:
        _, groups = node.groups.monitor_scope()
        self.heard.update((group, pid) for group, pids in groups for pid in pids)
        while True:
            _, what, group, pids = await receive()
            (self.heard.update if what == JOIN else self.heard.subtract)((group, pid) for pid in pids)
            self.fewest = min(self.fewest, *self.heard.values())


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3, for_release=10))
def test_all_nodes_agree_on_the_members_and_every_monitor_has_heard_how_it_came(seed: int) -> None:
    world = World(seed, network=LOSSY)
    programs: dict[Atom, Program] = {}
    all_programs: list[Program] = []

    def app(node):
        programs[node.name] = Program(node)
        all_programs.append(programs[node.name])

    def write(node):
        program, group, number = programs[node.name], world.rng.choice(GROUPS), world.rng.randrange(3)
        pid = program.pids[number]
        match world.rng.choices(["join", "leave", "die"], [5, 3, 1])[0]:
            case "join":
                node.groups.join(group, pid)
                program.joined[group, pid] += 1
            case "leave":
                node.groups.leave(group, pid)
                program.joined -= Counter([(group, pid)])
            case "die":
                exit(pid, Atom("boom"))
                program.pids[number] = spawn(receive)
                for other in GROUPS:
                    del program.joined[other, pid]

    def check(hosts):
        expected = sum((programs[host.name].joined for host in hosts), Counter())
        for host in hosts:
            assert Counter((group, pid) for group in GROUPS for pid in host.node.groups.members(group)) == expected
            assert programs[host.name].heard == expected

    world.play(lambda _: write_during_faults(world, app, write, check))
    assert {program.fewest for program in all_programs} == {0}, "nobody leaves who has not joined"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))  # the join is first in most of them
def test_a_restarted_node_is_in_its_group_although_the_join_overtakes_its_heartbeat(seed: int) -> None:
    async def story(world):
        here, there = (await world.cluster(3, lease_ms=LEASE_MS))[1:]
        there.kill()
        await world.until(lambda: there.name not in here.node.members() + here.node.nodes())
        world.cut(here, there)  # else their channel would show the restart
        pids = []

        async def app(node):
            while not node.active_view():  # noqa: ASYNC110
                await asyncio.sleep(0.001)
            pids.append(spawn(receive))
            node.groups.join(GROUPS[0], pids[0])

        await there.start(app)
        await world.until(lambda: there.name in here.node.members())
        await world.until(lambda: here.node.groups.members(GROUPS[0]) == pids, LEASE_MS / 1000)

    World(seed).play(story)


# --- beside OTP's pg --------------------------------------------------------------------------------------------------

PY, ERL = Atom("py@h"), Atom("erl@h")
DOWN = "down"  # in place of a receiver: the signal of a monitor


class OtpScope:
    """The scope process of OTP, as strict as the real one: it raises whenever that one would crash."""

    def __init__(self, wire: list[Any], life: int) -> None:
        self.pid = Pid(ERL, 100, 0, life)
        self.wire = wire
        self.local: Counter[tuple[Any, Pid]] = Counter()
        self.remote: dict[Pid, dict[Any, list[Pid]]] = {}

    def receive(self, message: Any) -> None:
        match message:
            case ("$gen_cast", ("sync", peer, groups)):
                self.remote[peer] = {group: list(pids) for group, pids in groups}
            case ("discover", peer):
                groups: dict[Any, list[Pid]] = {}
                for group, pid in self.local.elements():
                    groups.setdefault(group, []).append(pid)
                self.send(peer, (Atom("$gen_cast"), (Atom("sync"), self.pid, list(groups.items()))))
                if peer not in self.remote:
                    self.remote[peer] = {}
                    self.send(peer, (Atom("discover"), self.pid))
            case ("join", peer, group, pids):
                if peer in self.remote:
                    self.remote[peer].setdefault(group, []).extend(pids)
            case ("leave", peer, pids, groups):
                for group in groups if peer in self.remote else []:
                    for pid in pids:
                        self.remote[peer][group].remove(pid)  # KeyError or ValueError: it would crash
                    if not self.remote[peer][group]:
                        del self.remote[peer][group]
            case _:
                raise AssertionError(f"it would crash on {message}")

    def change(self, group: Any, pid: Pid, step: int) -> None:
        if step > 0 or self.local[group, pid]:
            self.local[group, pid] += step
            what = (JOIN, self.pid, group, pid) if step > 0 else (LEAVE, self.pid, pid, [group])
            for peer in self.remote:
                self.send(peer, what)

    def send(self, peer: Pid, message: Any) -> None:
        self.wire.append((PY, peer, message))


class Pair:
    """A Python node and an Erlang node. The channel between them keeps the order, and is lost now and then."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.wire: list[tuple[Atom, Any, Any]] = []
        self.ours: Counter[tuple[Any, Pid]] = Counter()
        self.members: Counter[tuple[Any, Pid]] = Counter()
        self.erlang = OtpScope(self.wire, 1)
        self.pg = Pg(Pid(PY, 1, 0, 1), self.local)
        self.watched: dict[Pid, None] = {}
        self.timers: dict[Any, None] = {}
        self.up = False

    def local(self) -> list[tuple[Any, list[Pid]]]:
        groups = {group for group, _ in self.ours}
        found = [(group, [pid for one, pid in self.ours.elements() if one == group]) for group in sorted(groups)]
        return [(group, pids) for group, pids in found if pids]

    def tell(self, event: Any) -> None:
        for action in self.pg.handle(event, now=0.0):
            match action:
                case pg_events.Send(to, message) if self.up:
                    self.wire.append((ERL, to, encode(message, 0)))
                case StartTimer(timer):
                    self.timers[timer] = None
                case pg_events.Watch(peer):
                    self.watched[peer] = None
                    if peer != self.erlang.pid:  # it has ended already
                        self.wire.append((PY, DOWN, peer))
                case pg_events.Unwatch(peer):
                    self.watched.pop(peer, None)
                case pg_events.Show(members):
                    for group, pid, times in members:
                        self.members[group, pid] = times

    def deliver(self) -> None:
        if not self.wire:
            return
        node = self.rng.choice([ERL, PY])
        number = next((number for number, sent in enumerate(self.wire) if sent[0] == node), None)
        if number is None:
            return
        _, to, message = self.wire.pop(number)
        message = decode(encode_term(message))
        if to == DOWN:
            self.down(message)
        elif node == PY:
            self.tell(pg_events.Received(ERL, message))
        elif to in (ERL, self.erlang.pid):
            self.erlang.receive(message)

    def connect(self) -> None:
        if not self.up:
            self.up = True
            self.tell(pg_events.NodeUp(ERL))
            if self.rng.randrange(2):  # only a visible node is discovered
                self.wire.append((PY, PG, (Atom("discover"), self.erlang.pid)))

    def fire(self) -> None:
        for timer in list(self.timers):
            del self.timers[timer]
            self.tell(TimerFired(timer))

    def lose(self) -> None:
        if self.up:
            self.tell(pg_events.NodeDown(ERL))
        self.up = False
        self.wire.clear()
        self.erlang.remote.clear()
        for peer in list(self.watched):
            self.down(peer)

    def restart(self) -> None:
        """Restart the scope process of the Erlang node."""
        self.wire[:] = [sent for sent in self.wire if sent[1] != self.erlang.pid]
        self.wire += [(PY, DOWN, peer) for peer in self.watched if peer == self.erlang.pid]
        self.erlang = OtpScope(self.wire, self.erlang.pid.creation + 1)
        if self.up and self.rng.randrange(2):
            self.wire.append((PY, PG, (Atom("discover"), self.erlang.pid)))

    def down(self, peer: Pid) -> None:
        if peer in self.watched:
            del self.watched[peer]
            self.tell(pg_events.ScopeDown(peer))

    def change_ours(self) -> None:
        group, pid = self.rng.choice("xy"), Pid(PY, self.rng.randrange(10, 13), 0, 1)
        if self.rng.randrange(2):
            self.ours[group, pid] += 1
            self.tell(pg_events.Joined(group, pid))
        else:  # it dies
            left = [group for group in "xy" for _ in range(self.ours[group, pid])]
            for group in "xy":
                self.ours[group, pid] = 0
            if left:
                self.tell(pg_events.Left(pid, left))

    def change_theirs(self) -> None:
        pid = Pid(ERL, self.rng.randrange(10, 13), 0, 1)
        self.erlang.change(self.rng.choice("xy"), pid, self.rng.choice([1, -1]))


@pytest.mark.slow
def test_otp_never_crashes_and_both_know_all_members() -> None:
    for seed in range(500):
        pair = Pair(seed)
        for _ in range(60):
            here, there = [pair.change_ours, pair.fire], [pair.change_theirs, pair.restart]
            acts = [pair.deliver, pair.connect, pair.lose, *here, *there]
            pair.rng.choices(acts, [40, 8, 2, 15, 2, 15, 2])[0]()
        pair.connect()
        for _ in range(2):
            pair.fire()
            while pair.wire:
                pair.deliver()
        assert +pair.members == +pair.erlang.local, seed
        [told] = pair.erlang.remote.values()
        found = Counter((group, pid) for group, pids in told.items() for pid in pids)
        assert found == +pair.ours, seed
