"""One scope of OTP's ``pg``, as one node takes part in it.

A *scope* is an independent set of groups. Each of its nodes has a process that is registered under its name. These
processes tell each other which processes of their own nodes are in which groups. Nobody passes on what others said. So
each node sees the members on the nodes that it is connected to.

==========  ============================================================================================
discover    "I am here": to every node that connects. The answer is ``sync``, and ``discover`` to a newcomer
sync        all members on the sender's node. It replaces what was known of them
join        processes of the sender's node joined a group
leave       they left some groups
update      joins and leaves in one message, since OTP 29
==========  ============================================================================================

A peer is forgotten, with its members, when its scope process ends or the channel is lost. ``join`` and ``leave`` of an
unknown peer are ignored: its ``sync`` is still to come.

Departures from OTP:

- A peer hears of joins and leaves only after our ``sync``. OTP's scope process crashes if members leave that it doesn't
  know.
- A node without the scope is asked again every few seconds. A scope process that starts later only looks for visible
  nodes.
- A node has one scope process at a time, and the members on one peer take bounded memory.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable
from contextlib import suppress
from typing import Any, Final

from msgspec import Struct, field

from barrel_p2p.groups.memberships import MAX_NAME, MAX_TIMES
from barrel_p2p.groups.pg_events import (
    Action,
    Discover,
    Event,
    Join,
    Joined,
    Leave,
    Left,
    NodeDown,
    NodeUp,
    Received,
    ScopeDown,
    Send,
    Show,
    Sync,
    Unwatch,
    Update,
    Watch,
)
from barrel_p2p.groups.pg_wire import decode
from barrel_p2p.support.machine import TableMachine, TimerFired
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.size import fits, weigh
from barrel_p2p.term.types import Atom, Pid

MAX_BYTES: Final = 16 << 20  # of memory for the members on one peer: some 50,000
DISCOVER_S: Final = 5.0  # between two questions to a node without the scope; a program takes that long to start
DISCOVER: Final = "discover"  # the timer for them
GROUP_BYTES: Final = 800  # of a group and its places in the tables, beside its name
MEMBER_BYTES: Final = 300  # of a process in a group, likewise; both by tracemalloc
MAX_CHANGES: Final = 100_000  # of one message, more than the members that a peer has room for

GroupList = Iterable[tuple[Any, list[Pid]]]


class _Group(Struct):
    name: Any
    size: int
    times: Counter[Pid] = field(default_factory=Counter)


class _Peer(Struct):
    scope: Pid
    told: bool = False  # It has got our ``sync``.
    groups: dict[Hashable, _Group] = field(default_factory=dict)
    size: int = 0


class Pg(TableMachine[Event, Action]):
    """A scope on one node::

        actions = pg.handle(Joined("workers", pid), now=now)

    Args:
        process: The process that has the name of the scope on this node.
        local: Returns the groups with members on this node, each with these members.
    """

    def __init__(self, process: Pid, local: Callable[[], GroupList]) -> None:
        super().__init__()
        self._process = process
        self._local = local
        self._nodes: dict[Atom, None] = {}  # all that are connected, until they are down
        self._peers: dict[Atom, _Peer] = {}  # until the node or its scope is down
        self.refused: Counter[str] = Counter()  # messages and members of peers, by reason

    # --- this node ----------------------------------------------------------------------------------------------------

    def _on_node_up(self, event: NodeUp) -> None:
        self._nodes[event.node] = None
        self._discover([event.node])

    def _on_node_down(self, event: NodeDown) -> None:
        self._nodes.pop(event.node, None)

    def _on_timer_fired(self, event: TimerFired) -> None:
        self._wakes.clear()
        self._discover([node for node in self._nodes if node not in self._peers])

    def _discover(self, nodes: list[Atom]) -> None:
        self._out += [Send(node, Discover(self._process)) for node in nodes]
        if nodes:
            self._wake_at(DISCOVER, self._now + DISCOVER_S)

    def _on_joined(self, event: Joined) -> None:
        self._tell_all(Join(self._process, event.group, [event.pid]))

    def _on_left(self, event: Left) -> None:
        self._tell_all(Leave(self._process, [event.pid], event.groups))

    def _tell_all(self, message: Join | Leave) -> None:
        self._out += [Send(peer.scope, message) for peer in self._peers.values() if peer.told]

    # --- peers --------------------------------------------------------------------------------------------------------

    def _on_received(self, event: Received) -> None:
        message = decode(event.message, event.source)
        if message is None:
            self.refused["unknown_message"] += 1
            return
        peer = self._peers.get(event.source)
        if peer is not None and peer.scope != message.peer:
            peer = None
        match message:
            case Discover(scope):
                if peer is None:
                    peer = self._meet(scope)
                    self._out.append(Send(scope, Discover(self._process)))
                peer.told = True
                self._out.append(Send(scope, Sync(self._process, list(self._local()))))
            case Sync(scope, groups):
                self._sync(peer or self._meet(scope), groups)
            case Join(_, group, pids) if peer is not None:
                self._change(peer, [(group, pids, 1)])
            case Leave(_, pids, groups) if peer is not None:
                self._change(peer, [(group, pids, -1) for group in groups])
            case Update(_, changes) if peer is not None:
                steps = [step for group, new, old in changes for step in ((group, old, -1), (group, new, 1))]
                self._change(peer, steps)

    def _meet(self, scope: Pid) -> _Peer:
        """Record a scope process. It takes the place of an earlier one of its node."""
        earlier = self._peers.get(scope.node)
        if earlier is not None:
            self._out.append(Unwatch(earlier.scope))
            self._forget(earlier)
        peer = self._peers[scope.node] = _Peer(scope)
        self._out.append(Watch(scope))
        return peer

    def _on_scope_down(self, event: ScopeDown) -> None:
        peer = self._peers.get(event.peer.node)
        if peer is not None and peer.scope == event.peer:
            self._forget(peer)
            self._wake_at(DISCOVER, self._now + DISCOVER_S)

    def _forget(self, peer: _Peer) -> None:
        del self._peers[peer.scope.node]
        self._show([(group.name, pid, 0) for group in peer.groups.values() for pid in group.times])

    # --- their members ------------------------------------------------------------------------------------------------

    def _sync(self, peer: _Peer, groups: GroupList) -> None:
        told: dict[Hashable, tuple[Any, Counter[Pid]]] = {}
        room = MAX_BYTES
        for name, pids in groups:
            room -= GROUP_BYTES
            if room < 0:
                self.refused["share_full"] += 1
                break
            key = self._key(name)
            if key is not None:
                told.setdefault(key, (name, Counter()))[1].update(pids[: room // MEMBER_BYTES + 1])
                room -= len(pids) * MEMBER_BYTES
        gone = [
            (key, group.name, pid)
            for key, group in peer.groups.items()
            for pid in group.times
            if key not in told or pid not in told[key][1]
        ]
        shown = [(name, pid, 0) for key, name, pid in gone if self._set(peer, key, name, pid, 0)]
        for key, (name, counts) in told.items():
            shown += [(name, pid, times) for pid, times in counts.items() if self._set(peer, key, name, pid, times)]
        self._show(shown)

    def _change(self, peer: _Peer, steps: list[tuple[Any, list[Pid], int]]) -> None:
        """Count processes once more or once less in a group, for each ``(group, pids, 1 or -1)``."""
        steps = [step for step in steps if step[1]]
        if sum(len(pids) for _, pids, _ in steps) > MAX_CHANGES:
            self.refused["too_many"] += 1
            return
        shown = []
        for name, pids, step in steps:
            key = self._key(name)
            for pid in pids if key is not None else ():
                group = peer.groups.get(key)
                times = max((0 if group is None else group.times[pid]) + step, 0)
                if self._set(peer, key, name, pid, times):
                    shown.append((name, pid, times))
        self._show(shown)

    def _show(self, members: list[tuple[Any, Pid, int]]) -> None:
        if members:
            self._out.append(Show(members))

    def _key(self, name: Any) -> Hashable | None:
        if fits(name, MAX_NAME):
            with suppress(ValueError):
                return term_key(name)
        self.refused["bad_group"] += 1
        return None

    def _set(self, peer: _Peer, key: Hashable, name: Any, pid: Pid, times: int) -> bool:
        """Record how often a process is in a group. Return whether that is news."""
        group = peer.groups.get(key)
        old = 0 if group is None else group.times[pid]
        if times > MAX_TIMES:
            self.refused["too_often"] += 1
        elif not times and group is not None and old:
            self._remove(peer, key, group, pid)
            return True
        elif times and old and group is not None:
            group.times[pid] = times
            return times != old
        elif times:
            return self._add(peer, key, name, pid, times)
        return False

    def _add(self, peer: _Peer, key: Hashable, name: Any, pid: Pid, times: int) -> bool:
        group = peer.groups.get(key) or _Group(name, GROUP_BYTES + weigh(name))
        size = MEMBER_BYTES if group.times else MEMBER_BYTES + group.size
        if peer.size + size > MAX_BYTES:
            self.refused["share_full"] += 1
            return False
        peer.size += size
        peer.groups[key] = group
        group.times[pid] = times
        return True

    def _remove(self, peer: _Peer, key: Hashable, group: _Group, pid: Pid) -> None:
        del group.times[pid]
        peer.size -= MEMBER_BYTES
        if not group.times:
            del peer.groups[key]
            peer.size -= group.size
