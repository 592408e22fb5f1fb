"""The processes of this node that want to hear who joins and leaves."""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.groups.members import Change, group_key
from barrel_p2p.process.process import DEAD, Process
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.process.signals import Monitor
from barrel_p2p.support.tables import remove_inner
from barrel_p2p.term.types import Atom, Reference

JOIN: Final = Atom("join")
LEAVE: Final = Atom("leave")

_Watched = tuple[Atom, Hashable | None]  # a scope and the key of a group; None stands for all groups
_ALL: Final = object()


class _Watcher(Struct, eq=False):
    process: Process
    watched: _Watched
    group: Any  # as the process named it, or ``_ALL``
    end: Monitor  # of the process


class Monitors:
    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._watchers: dict[bytes, _Watcher] = {}  # by the encoding of the reference
        self._of: dict[_Watched, dict[Reference, _Watcher]] = {}

    def add(self, process: Process, scope: Atom, group: Any = _ALL) -> Reference:
        """Tell a process of one group or of all groups of a scope. Return the reference in the messages."""
        ref = self._runtime.reference()
        if process.status == DEAD:
            return ref
        end = self._runtime.monitor(self._runtime.pid, lambda _: self._forget(ref), process.pid, ref)
        watched = (scope, None) if group is _ALL else group_key(scope, group)
        watcher = self._watchers[ref._etf] = _Watcher(process, watched, group, end)
        self._of.setdefault(watched, {})[ref] = watcher
        return ref

    def remove(self, ref: Reference) -> bool:
        watcher = self._watchers.get(ref._etf)
        if watcher is None:
            return False
        self._runtime.end_monitor(watcher.end)
        self._forget(ref)
        return True

    def _forget(self, ref: Reference) -> None:
        remove_inner(self._of, self._watchers.pop(ref._etf).watched, ref)

    def tell(self, changes: Iterable[Change]) -> None:
        for scope, group, joined, pids in changes:
            for watched in ((scope, None), group_key(scope, group)):
                for ref, watcher in list(self._of.get(watched, {}).items()):
                    name = group if watcher.group is _ALL else watcher.group
                    watcher.process.put((ref, JOIN if joined else LEAVE, name, pids.copy()))
