"""Ctrl-C and Ctrl-Break, which a console sends to all its processes. Only a program itself can raise SIGTERM."""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable
from typing import Final

assert sys.platform == "win32"

ALL: Final = (signal.SIGINT, signal.SIGBREAK, signal.SIGTERM)


def start_shielded(start: Callable[[], None]) -> None:
    """Windows has no signal masks. A signal ends a worker that is still starting, and its job raises WorkerDied."""
    start()


def exit_on_sigterm() -> None:
    """Windows has no process 1."""


def ignore() -> None:
    for each in ALL:
        signal.signal(each, signal.SIG_IGN)


def lead_group() -> None:
    """The process groups of Windows only receive Ctrl-Break, and can't be killed."""


def kill_group(leader: int) -> None:
    """See ``lead_group``."""


def end_group_with(pipe: int) -> None:
    """A console that closes ends all its processes. After any other end of its node, a worker needs the GIL to end."""


def reap_group(leader: int) -> None:
    """Windows has no zombies."""
