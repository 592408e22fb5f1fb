"""The signals that ask a program to stop. Ctrl-C and systemd send them to all its processes, also to its workers."""

from __future__ import annotations

import contextlib
import fcntl
import os
import signal
import sys
import threading
from collections.abc import Callable
from typing import Final

from barrel_p2p.support.platform import machine
from barrel_p2p.support.threads import start_without_context

assert sys.platform != "win32"

ALL: Final = (signal.SIGINT, signal.SIGTERM)
F_SETSIG: Final = getattr(fcntl, "F_SETSIG", 0)  # Only Linux has it.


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


def end_group_with(pipe: int) -> None:
    """Have this process and its group killed when the other end of a pipe closes. Nobody may write to the pipe.

    It needs no code of this process, whose function may hold the GIL for ever.
    """
    if machine.LINUX:
        fcntl.fcntl(pipe, fcntl.F_SETOWN, -os.getpid())
        fcntl.fcntl(pipe, F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(pipe, fcntl.F_SETFL, fcntl.fcntl(pipe, fcntl.F_GETFL) | os.O_ASYNC)
    else:  # Other systems can only send SIGIO, which ends nothing there.
        script = f"trap '' INT TERM; read line; kill -s KILL -- -{os.getpid()}"
        os.posix_spawn("/bin/sh", ["sh", "-c", script], {}, file_actions=[(os.POSIX_SPAWN_DUP2, pipe, 0)])


def reap_group(leader: int) -> None:
    """Collect the zombies of a killed group, after that of its leader. Process 1 of a container inherits them.

    A thread waits for them, because a process may take long to end.
    """
    with contextlib.suppress(ChildProcessError):  # Another process has inherited them, as usual.
        os.waitpid(-leader, os.WNOHANG)
        with contextlib.suppress(RuntimeError):  # The process may start no more threads.
            start_without_context(threading.Thread(target=_reap, args=(leader,), name="barrel_p2p-reap", daemon=True))


def _reap(leader: int) -> None:
    with contextlib.suppress(ChildProcessError):
        while True:
            os.waitpid(-leader, 0)


def _block() -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})


def _unblock() -> None:
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})


def _restore() -> None:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    _unblock()
