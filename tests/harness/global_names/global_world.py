"""Several ``GlobalNames`` machines over a network that delays, cuts and stalls, in virtual time.

Messages of one node arrive in order, and so does the news that it comes or goes. A cut loses the messages on their way.
A stalled node does nothing for a while, like a stopped process. The seed alone determines a run.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

from barrel_p2p.global_names import events
from barrel_p2p.global_names.machine import GlobalNames
from barrel_p2p.global_names.wire import METHODS, ResolveName
from barrel_p2p.support.machine import StartTimer, StopTimer, TimerFired
from barrel_p2p.term.types import Atom, Pid
from harness.shifts import shifted
from harness.timeline import Timeline

Thunk = Callable[[], None]


class Member:
    """One node: its machine, its processes, what it watches."""

    def __init__(self, world: GlobalWorld, name: str, creation: int, mesh: bool) -> None:
        self.world = world
        self.name = Atom(f"{name}@h")
        self.creation = creation
        self.server = Pid(self.name, 5, 0, creation)
        seed = world.rng.getrandbits(32)
        self.machine = GlobalNames(
            self.name,
            self.server,
            creation,
            mesh=mesh,
            rng=random.Random(seed),
            is_foreign=lambda node: node != self.name,
        )
        self.mesh = mesh
        self.alive: dict[Pid, None] = {self.server: None}
        self.watchers: dict[Pid, dict[tuple[Atom, int], None]] = {}
        self.watching: dict[int, Pid] = {}
        self.calls: dict[int, Atom] = {}
        self.peers: dict[Atom, None] = {}  # as this node sees it
        self.unheard_cuts: list[Atom] = []
        self.done: dict[int, bool] = {}
        self.told: list[Pid] = []  # processes here that heard of a conflict about their name
        self.asked = 0
        self.running = True
        self.stalled_until = 0.0
        self.timers: dict[Any, StartTimer] = {}
        self.next_pid = 100

    # --- what a test does -------------------------------------------------------------------------------------------

    def spawn(self) -> Pid:
        self.next_pid += 1
        pid = Pid(self.name, self.next_pid, 0, self.creation)
        self.alive[pid] = None
        return pid

    def register(self, name: Any, pid: Pid, method: ResolveName = "random_exit_name", anew: bool = False) -> int:
        self.asked += 1
        self.feed(events.ChangeAsked(self.asked, name, pid, METHODS[method], anew))
        return self.asked

    def unregister(self, name: Any) -> int:
        self.asked += 1
        self.feed(events.ChangeAsked(self.asked, name, None))
        return self.asked

    def die(self, pid: Pid) -> None:
        if self.alive.pop(pid, self) is self:
            return
        for watcher, number in self.watchers.pop(pid, {}):
            if watcher == self.name:
                self.down(number)
            else:
                self.world.post(self.name, watcher, ("down", number))

    # --- driver -----------------------------------------------------------------------------------------------------

    def feed(self, event: events.Event) -> None:
        if not self.running:
            return
        for action in self.machine.handle(event, now=self.world.now):
            getattr(self, "_" + type(action).__name__.lower())(action)

    def down(self, number: int) -> None:
        if self.watching.pop(number, None) is not None:
            self.feed(events.Down(number))

    def up(self, peer: Atom) -> None:
        self.peers[peer] = None
        self.feed(events.NodeUp(peer, python=True))

    def lost(self, peer: Atom) -> None:
        self.unheard_cuts.remove(peer)
        if self.peers.pop(peer, self) is self:
            return
        for number, pid in list(self.watching.items()):
            if pid.node == peer:
                self.down(number)
        for watched in self.watchers.values():
            for key in [key for key in watched if key[0] == peer]:
                del watched[key]
        for call, node in list(self.calls.items()):
            if node == peer:
                del self.calls[call]
                self.feed(events.Down(call))
        self.feed(events.NodeDown(peer))

    def receive(self, source: Atom, message: tuple[Any, ...]) -> None:
        match message:
            case ("cast", what):
                self.feed(events.CastIn(source, what))
            case ("tell", what):
                self.feed(events.Received(source, what))
            case ("call", number, sender, request):
                self.feed(events.Called((sender, ("tag", number)), request))
            case ("reply", number, value):
                if self.calls.pop(number, None) is not None:
                    self.feed(events.Answered(number, value))
            case ("monitor", number, pid):
                if pid in self.alive:
                    self.watchers.setdefault(pid, {})[source, number] = None
                else:
                    self.world.post(self.name, source, ("down", number))
            case ("demonitor", number, pid):
                self.watchers.get(pid, {}).pop((source, number), None)
            case ("down", number):
                self.down(number)
            case ("exit", pid):
                self.die(pid)
            case ("conflict", pid):
                self.told.append(pid)

    def _reply(self, action: events.Reply) -> None:
        pid, (_, number) = action.to
        self.world.post(self.name, pid.node, ("reply", number, action.value))

    def _cast(self, action: events.Cast) -> None:
        self.world.reach(self, action.node)
        self.world.post(self.name, action.node, ("cast", action.message))

    def _send(self, action: events.Send) -> None:
        self.world.post(self.name, action.node, ("tell", action.message))

    def _call(self, action: events.Call) -> None:
        self.calls[action.number] = action.node
        if action.node in self.unheard_cuts:
            return  # its monitor will fire, so it must not take the next link
        if self.world.reach(self, action.node):
            self.world.post(self.name, action.node, ("call", action.number, self.server, action.request))
        else:
            self.world.later(0.001, lambda: self._no_call(action.number))

    def _no_call(self, call: int) -> None:
        if self.calls.pop(call, None) is not None:
            self.feed(events.Down(call))

    def _monitor(self, action: events.Monitor) -> None:
        self.watching[action.number] = action.pid
        node = action.pid.node
        if node == self.name:
            if action.pid in self.alive:
                self.watchers.setdefault(action.pid, {})[self.name, action.number] = None
            else:
                self.world.later(0.0, lambda: self.down(action.number))
        elif self.world.reach(self, node):
            self.world.post(self.name, node, ("monitor", action.number, action.pid))
        else:
            self.world.later(0.001, lambda: self.down(action.number))

    def _forget(self, action: events.Forget) -> None:
        """A verdict of a resolve function comes all the same, and is ignored."""
        self.calls.pop(action.number, None)
        pid = self.watching.pop(action.number, None)
        if pid is None:
            return
        if pid.node == self.name:
            self.watchers.get(pid, {}).pop((self.name, action.number), None)
        else:
            self.world.post(self.name, pid.node, ("demonitor", action.number, pid))

    def _connect(self, action: events.Connect) -> None:
        self.world.reach(self, action.node)
        self._connecting(action.node)

    def _connecting(self, node: Atom) -> None:
        up = node in self.peers
        if not up and self.world.linked(self.name, node):
            self.world.later(self.world.delay(), lambda: self._connecting(node))
        else:
            self.world.later(0.0, self.feed, events.Connected(node, up))

    def _disconnect(self, action: events.Disconnect) -> None:
        self.world.cut(self.name, action.node)

    def _resolve(self, action: events.Resolve) -> None:
        where = self.world.members.get(action.node)
        ok = where is self or (where is not None and self.world.reach(self, where.name))

        def judge() -> None:
            self.feed(
                events.Answered(action.number, where.judge(action)) if ok and where else events.Down(action.number)
            )

        self.world.later(self.world.delay() * 3, judge)

    def judge(self, action: events.Resolve) -> Any:
        """Run a resolve function on this node, which tells the processes about it if it can reach them."""
        low, high = sorted([action.theirs, action.ours], key=lambda pid: pid.node)
        losers = {"random_exit_name": [high], "random_notify_name": [high], "notify_all_name": [low, high], "none": []}
        method = next(name for name, method in METHODS.items() if method == action.method)
        for pid in losers[method]:
            if pid.node == self.name or self.world.reach(self, pid.node):
                self.world.post(self.name, pid.node, ("exit" if method == "random_exit_name" else "conflict", pid))
        return low if method.startswith("random") else Atom("none")

    def _done(self, action: events.Done) -> None:
        assert action.op not in self.done, "an operation ended twice"
        self.done[action.op] = action.value

    def _starttimer(self, action: StartTimer) -> None:
        self.timers[action.timer] = action
        self.world.at(max(action.at, self.stalled_until), lambda: self._end_timer(action))

    def _stoptimer(self, action: StopTimer) -> None:
        self.timers.pop(action.timer, None)

    def _end_timer(self, action: StartTimer) -> None:
        if self.timers.get(action.timer) is action:
            del self.timers[action.timer]
            self.feed(TimerFired(action.timer))

    def _namechanged(self, action: events.NameChanged) -> None: ...

    def _log(self, action: events.Log) -> None: ...


class GlobalWorld(Timeline):
    def __init__(self, seed: int, names: str, *, mesh: bool = True) -> None:
        super().__init__()
        self.rng = random.Random(shifted(seed))
        self.mesh = mesh
        self.members: dict[Atom, Member] = {}
        self._links: dict[tuple[Atom, Atom], int] = {}  # epoch of each link that is up, by its sorted ends
        self._epoch = 0
        self._latest: dict[tuple[Atom, Atom], float] = {}
        self.apart: dict[tuple[Atom, Atom], None] = {}  # pairs that can't connect
        self.speed = self.rng.choice([0.0005, 0.01, 0.2])
        for name in names:
            self.boot(name)

    def boot(self, name: str, creation: int = 1) -> Member:
        member = Member(self, name, creation, self.mesh)
        self.members[member.name] = member
        return member

    def __getitem__(self, name: str) -> Member:
        return self.members[Atom(f"{name}@h")]

    def delay(self) -> float:
        return self.rng.random() * self.speed

    # --- network ----------------------------------------------------------------------------------------------------

    @staticmethod
    def _pair(one: Atom, other: Atom) -> tuple[Atom, Atom]:
        return (one, other) if one < other else (other, one)

    def linked(self, one: Atom, other: Atom) -> bool:
        return self._pair(one, other) in self._links

    def separate(self, one: str, other: str) -> None:
        pair = self._pair(self[one].name, self[other].name)
        self.apart[pair] = None
        self.cut(*pair)

    def reach(self, source: Member, node: Atom) -> bool:
        """Whether there is a link, made on demand."""
        return node in source.peers or self.connect(source.name, node)

    def connect(self, one: Atom, other: Atom) -> bool:
        pair = self._pair(one, other)
        ends = self.members.get(one), self.members.get(other)
        if one == other or pair in self.apart or not all(end is not None and end.running for end in ends):
            return False
        if pair not in self._links:
            self._epoch += 1
            self._links[pair] = self._epoch
            self._ordered(one, other, lambda: self.members[other].up(one))
            self._ordered(other, one, lambda: self.members[one].up(other))
        return True

    def cut(self, one: Atom, other: Atom) -> None:
        if self._links.pop(self._pair(one, other), None) is not None:
            for source, target in ((one, other), (other, one)):
                self.members[target].unheard_cuts.append(source)
                self._ordered(source, target, lambda s=source, t=target: self.members[t].lost(s))  # type: ignore[misc]

    def kill(self, name: str) -> None:
        member = self[name]
        member.running = False
        for other in list(self.members):
            self.cut(member.name, other)

    def stall(self, name: str, seconds: float) -> None:
        self[name].stalled_until = self.now + seconds

    def post(self, source: Atom, target: Atom, message: tuple[Any, ...]) -> None:
        if source == target:
            self.later(0.0, lambda: self.members[target].receive(source, message))
            return
        epoch = self._links.get(self._pair(source, target))
        if epoch is None:
            return

        def arrive() -> None:
            if self._links.get(self._pair(source, target)) == epoch:
                self.members[target].receive(source, message)

        self._ordered(source, target, arrive)

    def _ordered(self, source: Atom, target: Atom, do: Thunk) -> None:
        """After all that came from ``source`` before."""
        when = max(self._latest.get((source, target), 0.0), self.now + self.delay(), self.members[target].stalled_until)
        self._latest[source, target] = when
        member = self.members[target]

        def arrive() -> None:
            if self.members[target] is member and member.running:
                do()

        self.at(when, arrive)

    # --- what must hold ---------------------------------------------------------------------------------------------

    def check_settled(self) -> None:
        """All is quiet: nobody holds a lock, and nodes that know each other agree about everything."""
        running = [member for member in self.members.values() if member.running]
        for member in running:
            assert not member.machine.locked, f"{member.name} is locked: {member.machine.locked}"
            assert len(member.done) == member.asked, f"{member.name} has not finished what its users asked"
            assert not member.calls, f"{member.name} still calls {member.calls}"
            for name in member.machine.registered:
                pid = member.machine.whereis(name)
                owner = self.members.get(pid.node)  # type: ignore[union-attr]
                assert owner is not None and owner.running and pid in owner.alive, (
                    f"{member.name}: {name} is {pid}, dead"
                )
            if self.mesh:
                peers = [name for name in member.peers if name in self.members]
                assert sorted(member.machine.known) == sorted(peers), f"{member.name} knows {member.machine.known}"
        for one in running:
            for other in running:
                if other.name in one.machine.known:
                    self._check_agree(one, other)

    def _check_agree(self, one: Member, other: Member) -> None:
        if self.mesh:
            sets = [sorted([m.name, *m.machine.known]) for m in (one, other)]
            assert sets[0] == sets[1], f"overlapping partitions: {sets}"
            assert _table(one) == _table(other), f"{one.name} and {other.name} disagree"
        else:
            for node in (one.name, other.name):
                tables = [{n: p for n, p in _table(m).items() if p.node == node} for m in (one, other)]
                assert tables[0] == tables[1], f"{one.name} and {other.name} disagree about {node}"


def _table(member: Member) -> dict[Any, Any]:
    return {name: member.machine.whereis(name) for name in sorted(member.machine.registered, key=repr)}
