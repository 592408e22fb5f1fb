"""SIGTERM ends a command as Ctrl-C does, so that the command removes its temporary files and leaves its cluster."""

from __future__ import annotations

import _thread
import asyncio
import os
import signal
import sys
import time
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any, Final, Self, TypeVar

CLEANUP_S: Final = 10.0  # The cleanup may hang, as on a pipe that nobody reads. No person is there to insist.
STATUS: Final = 128 + signal.SIGTERM

Result = TypeVar("Result")


class Termination:
    """After SIGTERM, the block is interrupted, and the process dies of that signal at the end of the block."""

    def __init__(self) -> None:
        self._task: asyncio.Task[Any] | None = None
        self._has_begun = False

    def __enter__(self) -> Self:
        self._former = signal.getsignal(signal.SIGTERM)
        if self._former is not signal.SIG_IGN:
            signal.signal(signal.SIGTERM, self._begin)
        return self

    def __exit__(self, *_: object) -> None:
        if not self._has_begun:
            signal.signal(signal.SIGTERM, self._former)
            return
        with suppress(OSError, ValueError, AttributeError):  # The output may be closed, or missing.
            sys.stdout.flush()
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.raise_signal(signal.SIGTERM)  # systemd takes an exit status for a failure, but not this.
        os._exit(STATUS)  # Process 1 of a container survives that signal.

    async def cancellable(self, work: Awaitable[Result]) -> Result:
        """The signal cancels this task. An exception at any line of the event loop could break the cleanup."""
        self._task = asyncio.current_task()
        try:
            return await work
        finally:
            self._task = None

    def _begin(self, *_: object) -> None:
        if self._has_begun:  # ``timeout`` sends the signal twice.
            return
        self._has_begun = True
        _thread.start_new_thread(_exit_later, ())  # ``threading`` takes locks that the interrupted code may hold.
        if self._task is None:
            raise SystemExit(STATUS)
        self._task.get_loop().call_soon_threadsafe(self._task.cancel)


def _exit_later() -> None:
    time.sleep(CLEANUP_S)
    os._exit(STATUS)
