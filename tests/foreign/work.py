"""The Erlang library's placement, election and reminders.

Its awkward habits:

- A leader counts until somebody removes it, however dead it is, unless its node was a neighbour.
- A node that sends heartbeats owns keys, and fires their reminders to its own processes.
- A node takes back the candidates of its former run from other nodes.
- The lease of every node has the same length, and no stop notice ends it.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, Final

from barrel_p2p.cluster.placement.rendezvous import owners, partition
from barrel_p2p.term.types import Atom, Pid
from harness.replication.erlang_replica import ErlangReplica

MEMBERS, LEADERS = Atom("barrel_p2p_members_replica"), Atom("barrel_p2p_leader_replica")
REMINDERS = Atom("barrel_p2p_reminder_replica")
NAMES: Final = (MEMBERS, LEADERS, REMINDERS)


class Work:
    """What one node knows of members, candidates and reminders.

    Attributes:
        fired: The key of each reminder that fired here.
    """

    def __init__(self, name: Atom, member_ttl: float, broadcast: Callable[[Atom, Any], None]) -> None:
        self._name = name
        self._ttl = member_ttl
        self._broadcast = broadcast
        self._emitted: dict[Atom, int] = {}
        self._candidates = ErlangReplica(name)
        self._reminders = ErlangReplica(name)
        self.campaigns: dict[Any, tuple[Pid, None, int]] = {}  # of this run
        self.fired: list[Any] = []

    def received(self, replica: Atom, payload: Any) -> None:
        """Take ``{full_sync, Node, Copy}``, ``{delta, Node, Delta}`` or ``{custom, Node, Term}``."""
        kind, _, content = payload
        if kind not in ("full_sync", "delta"):
            return
        if replica == MEMBERS:
            for node, entry in content.items():
                emitted = entry if kind == "full_sync" else entry[1][1]
                self._emitted[node] = max(emitted, self._emitted.get(node, 0))
        elif replica == LEADERS:
            self._candidates.merge(content[0] if kind == "full_sync" else content)
        else:
            self._reminders.merge(content)

    def hear_of(self, *nodes: Atom) -> None:
        """Take a heartbeat of each of these nodes."""
        self._emitted.update(dict.fromkeys(nodes, _now_ms()))

    def members(self) -> list[Atom]:
        return [self._name, *(node for node, at in self._emitted.items() if _now_ms() - at <= self._ttl * 1000)]

    def leader(self, name: str) -> Atom | None:
        """The node that leads, as ``barrel_p2p:leader/1`` says."""
        found = [(-priority, node) for (what, node), (_, priority) in self._candidates.live() if what == name]
        return min(found)[1] if found else None

    def lead(self, name: str, pid: Pid, priority: int) -> None:
        """Let a process of this node lead. ``barrel_p2p:lead/2`` also broadcasts it, to the neighbours that it has."""
        self.campaigns[name] = (pid, None, priority)
        self._candidates.put((name, self._name), (pid, priority), _now_ms())
        self._broadcast(LEADERS, self._candidates.broadcasts.pop())

    def advance_clock(self, clock: tuple[int, int]) -> None:
        self._candidates.clock = max(self._candidates.clock, clock)

    def copy(self, replica: Atom) -> Any:
        """The answer to a request for a copy. None: there is nothing to tell."""
        if replica == MEMBERS:
            return {node: self._emitted.get(node, _now_ms()) for node in self.members()}
        if replica != LEADERS or not any(self._candidates.live()):
            return None
        return self._candidates.snapshot(), {}

    def remove_node(self, node: str) -> None:
        entries = self._candidates.entries
        self._candidates.entries = {index: entry for index, entry in entries.items() if entry[0][1] != node}

    def scan(self) -> None:
        """Fire the reminders that are due and belong to this node."""
        for key, (at, _, _) in list(self._reminders.live()):
            if at <= _now_ms() and owners(self.members(), partition(key), 1) == [self._name]:
                self._reminders.remove(key, _now_ms())
                self._broadcast(REMINDERS, self._reminders.broadcasts.pop())
                self.fired.append(key)


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
