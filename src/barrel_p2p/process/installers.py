"""Remembers which process has installed a function, such as an acceptor, a validator or an export.

Such a function outlives its process, but may be replaced once that process has ended. So a restarted server can run
its ``init`` again.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import TYPE_CHECKING

from barrel_p2p.process.current import current
from barrel_p2p.term.types import Pid

if TYPE_CHECKING:
    from barrel_p2p.process.runtime import Runtime


class Installers:
    """The installing process of each entry in a table of functions."""

    def __init__(self) -> None:
        self._processes: dict[Hashable, tuple[Runtime, Pid]] = {}  # A ``Process`` would keep its exit reason alive.

    def note(self, key: Hashable) -> None:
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
