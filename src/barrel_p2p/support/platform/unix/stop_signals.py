"""The signals that ask a program to stop. Ctrl-C and systemd send them to all its processes, also to its workers."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from collections.abc import Callable
from typing import Final

assert sys.platform != "win32"

ALL: Final = (signal.SIGINT, signal.SIGTERM)


def start_shielded(start: Callable[[], None]) -> None:
    """Start a process of ``multiprocessing`` that these signals don't end before it calls ``ignore``."""
    from multiprocessing import resource_tracker  # few programs need it

    resource_tracker.ensure_running()  # else the start of the first worker starts it, which unblocks the signals
    before = signal.pthread_sigmask(signal.SIG_BLOCK, ALL)  # the worker inherits this
    try:
        start()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def exit_on_sigterm() -> None:
    """End at once on SIGTERM, as any process but process 1 does by default. A later handler replaces this."""
    signal.signal(signal.SIGTERM, lambda number, _: os._exit(128 + number))


def ignore() -> None:
    """Let this worker outlive the signals."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # also for a function that unblocks it
    # Programs that a function starts would inherit an ignored or blocked SIGTERM, but they inherit no handler.
    signal.signal(signal.SIGTERM, lambda *_: None)
    signal.siginterrupt(signal.SIGTERM, False)
    _unblock()
    # A forked child does inherit the handler, and ``multiprocessing`` ends its children with SIGTERM.
    os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_restore)


def lead_group() -> None:
    """Begin a process group. It has its own session, because reading the terminal would stop a background group."""
    with contextlib.suppress(PermissionError):  # The import of the main module has made this process a leader.
        os.setsid()


def kill_group(leader: int) -> None:
    """Kill the processes of a group, if there are any."""
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(leader, signal.SIGKILL)


def _block() -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})


def _unblock() -> None:
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})


def _restore() -> None:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    _unblock()
