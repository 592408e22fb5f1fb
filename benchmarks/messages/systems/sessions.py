"""Systems that stay up from one work to the next. One that fails or hangs costs that work only."""

from __future__ import annotations

from pathlib import Path
from typing import Generic, TypeVar

from benchmarks.messages.systems import FAULTS, Session, System

S = TypeVar("S", bound=Session)


class Sessions(Generic[S]):
    """Starts each system when it is first needed, and again after a failure."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._up: dict[System, S] = {}
        self._broken: dict[System, Exception] = {}
        self._starts = 0

    def of(self, system: System) -> S:
        """The running system. One that did not start is not tried again."""
        if fault := self._broken.get(system):
            raise fault
        if system not in self._up:
            self._starts += 1
            directory = self._folder / str(self._starts)
            directory.mkdir()
            try:
                self._up[system] = system.start(directory)  # type: ignore[assignment]
            except FAULTS as fault:
                self._broken[system] = fault
                raise
        return self._up[system]

    def drop(self, system: System) -> None:
        """End a system that failed: a late answer must not pass for that of the next work."""
        if session := self._up.pop(system, None):
            session.close()

    def close(self) -> None:
        for session in self._up.values():
            session.close()
