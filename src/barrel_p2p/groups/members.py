"""The members of all groups as a node shows them, and the changes that monitors hear.

A node learns of members from two *sources*: the replicated memberships, and the protocol of ``pg``. Two nodes of this
library may use both with each other. Both then tell the same, but not at the same time. A process may join a group
several times, and the greater of the two counts holds.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from typing import Any, Final, NamedTuple

from msgspec import Struct, field

from barrel_p2p.groups.memberships import Name
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import Atom, Pid

OVERLAY: Final = 0  # the sources
PG: Final = 1

GroupKey = tuple[Atom, Hashable]
"""The scope, and the ``term_key`` of the group."""


class Change(NamedTuple):
    """Processes joined a group or left it, each as often as it is in ``pids``."""

    scope: Atom
    group: Any
    joined: bool
    pids: list[Pid]


class _Group(Struct):
    name: Any
    times: dict[Pid, tuple[int, int]] = field(default_factory=dict)  # what each source says
    local: dict[Pid, tuple[int, int]] = field(default_factory=dict)  # the part of ``times`` that is on this node
    repeated: int = 0  # the processes that are in the group more than once

    def listed(self, members: dict[Pid, tuple[int, int]]) -> list[Pid]:
        if not self.repeated:
            return list(members)
        return [pid for pid, times in members.copy().items() for _ in range(max(times))]


def group_key(scope: Atom, group: Any) -> GroupKey:
    return scope, term_key(group)


class Members:
    """Groups without members don't exist."""

    def __init__(self, node: Atom) -> None:
        self._node = node
        self._groups: dict[GroupKey, _Group] = {}

    def of(self, key: GroupKey) -> list[Pid]:
        """The members of a group, in the order in which they joined. A process that joined twice is there twice."""
        group = self._groups.get(key)
        return [] if group is None else group.listed(group.times)

    def local(self, key: GroupKey) -> list[Pid]:
        """Like ``of``, for the members on this node."""
        group = self._groups.get(key)
        return [] if group is None else group.listed(group.local)

    def groups(self, scope: Atom) -> list[Any]:
        """The groups of a scope."""
        return [group.name for key, group in self._groups.copy().items() if key[0] == scope]

    def update(self, source: int, told: Iterable[tuple[Name, int]]) -> list[Change]:
        """Record how often processes are in groups, as one source says. Return the changes in order."""
        changes: list[Change] = []
        last: tuple[GroupKey, bool] | None = None
        for (scope, name, pid), times in told:
            key = group_key(scope, name)
            group = self._groups.get(key) or _Group(name)
            more = self._set(key, group, pid, source, times)
            if not more:
                continue
            if last != (key, more > 0):
                last = key, more > 0
                changes.append(Change(scope, group.name, more > 0, []))
            changes[-1].pids.extend([pid] * abs(more))
        return changes

    def _set(self, key: GroupKey, group: _Group, pid: Pid, source: int, times: int) -> int:
        """Return how many times more the process is in the group now."""
        old = group.times.get(pid, (0, 0))
        new = (times, old[PG]) if source == OVERLAY else (old[OVERLAY], times)
        group.repeated += (max(new) > 1) - (max(old) > 1)
        if any(new):
            group.times[pid] = new
            if pid.node == self._node:
                group.local[pid] = new
            self._groups[key] = group
        elif any(old):
            del group.times[pid]
            if pid.node == self._node:
                del group.local[pid]
            if not group.times:
                del self._groups[key]
        return max(new) - max(old)


class Listing:
    """The result of ``Members.of``, computed once until ``outdate``. Don't change it."""

    def __init__(self, members: Members, key: GroupKey) -> None:
        self._members = members
        self._key = key
        self._pids: list[Pid] | None = None

    def get(self) -> list[Pid]:
        if self._pids is None:
            self._pids = self._members.of(self._key)
        return self._pids

    def outdate(self) -> None:
        self._pids = None
