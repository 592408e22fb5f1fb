"""Remembers which process has installed a function, such as an acceptor, a validator or an export.

Such a function outlives its process, but may be replaced once that process has ended. So a restarted server can run
its ``init`` again.
"""

from __future__ import annotations

from collections.abc import Hashable
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final

from barrel_p2p.process.current import current
from barrel_p2p.term.types import Pid

if TYPE_CHECKING:
    from barrel_p2p.process.runtime import Runtime

_latest_export: Final[ContextVar[tuple[Pid, object] | None]] = ContextVar("barrel_p2p_latest_export", default=None)


class Installers:
    """The installing process of each entry in a table of functions."""

    def __init__(self) -> None:
        self._processes: dict[Hashable, tuple[Runtime, Pid]] = {}  # A ``Process`` would keep its exit reason alive.

    def remember(self, key: Hashable) -> None:
        """The calling code has installed a function. Outside a process, it has done so for good."""
        process = current.get()
        if process is None:
            self.forget(key)
        else:
            self._processes[key] = process.runtime, process.pid

    def forget(self, key: Hashable) -> None:
        self._processes.pop(key, None)

    def has_ended(self, key: Hashable) -> bool:
        if key not in self._processes:
            return False
        runtime, pid = self._processes[key]
        return not runtime.runs(pid)


def record_export(what: object) -> None:
    """The calling code has exported a function or a module."""
    process = current.get()
    if process is not None:
        _latest_export.set((process.pid, what))


def is_latest_export(result: object, pid: Pid) -> bool:
    """``export`` returns its argument, so a callback that ends with ``return node.export(...)`` has this result."""
    latest = _latest_export.get()
    return latest is not None and latest[0] == pid and latest[1] is result
