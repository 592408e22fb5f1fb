"""Keeps a forked child from holding, or closing, what belongs to its parent's node.

``fork`` copies every file descriptor. A worker of a ``ProcessPoolExecutor`` would keep the port, the lock and the
connections of a node alive after the node's death. If the child ends in order, it would also run finalizers: these send
stop notices to the peers and delete files that the parent still uses.

In the child, each descriptor therefore becomes ``/dev/null``. Its number stays taken, so that a late ``close`` closes
nothing else. The owner is never freed, so that no finalizer runs.
"""

from __future__ import annotations

import asyncio
import os
import select
import socket
import sys
import threading
import weakref
from collections.abc import Callable, Iterable
from typing import Any, Protocol


class Owner(Protocol):
    """An object with file descriptors, or with a finalizer that must not run twice."""

    def descriptors(self) -> Iterable[int]: ...


class _LockFiles:
    """The descriptors of ``open_for_lock``. A fork holds ``guard``."""

    def __init__(self) -> None:
        self.guard = threading.RLock()
        self.forks = 0
        self.open: set[int] = set()


_lock_files = _LockFiles()
_owners: weakref.WeakSet[Any] = weakref.WeakSet()
_loops: weakref.WeakSet[Any] = weakref.WeakSet()
_forking = threading.local()  # ``task`` is the one that forks on this thread


def keep_from_children(owner: Owner) -> None:
    """Take ``owner`` away from children that are forked from now on."""
    _owners.add(owner)


def open_for_lock(open_file: Callable[[], int]) -> int:
    """Open a file that is to be locked, so that no child shares the lock, whenever another thread forks.

    A fork doesn't wait for the disk. So it may copy the new descriptor unnoticed, and the file is then opened again.
    Close the result with ``filesystem.close_locked`` or ``remove_locked``.
    """
    while True:
        with _lock_files.guard:
            forks = _lock_files.forks
        descriptor = open_file()
        with _lock_files.guard:
            if forks == _lock_files.forks:
                _lock_files.open.add(descriptor)
                return descriptor
        os.close(descriptor)


def forget_lock_file(descriptor: int) -> None:
    """The descriptor holds no lock any more, and is about to be closed."""
    with _lock_files.guard:
        _lock_files.open.discard(descriptor)


def keep_loop_from_children(loop: asyncio.AbstractEventLoop) -> None:
    """Take an event loop away from children that are forked from now on.

    Parent and child share what it waits for. So a child that closed its loop would make the parent's deaf.
    """
    _loops.add(loop)


def call_in_children(function: Callable[[], object]) -> None:
    """Call a function in each child that is forked from now on. Windows has no ``fork``."""
    if sys.platform != "win32":
        os.register_at_fork(after_in_child=function)


def reenter_task() -> None:
    """Let a child end the task that forked it. Call this when that task unwinds in the child.

    From Python 3.14 on, a child forgets the running loop and its task. asyncio then loses the task's ``SystemExit``,
    and the loop runs for ever. The fork itself is too early for this, because many children start their own loop.
    """
    task = getattr(_forking, "task", None)
    if sys.version_info >= (3, 14) and task is not None and asyncio._get_running_loop() is None:
        asyncio._set_running_loop(task.get_loop())
        if asyncio.current_task() is None:
            asyncio._enter_task(task.get_loop(), task)


def _before_fork() -> None:
    _lock_files.guard.acquire()
    _lock_files.forks += 1
    loop = asyncio._get_running_loop()
    _forking.task = None if loop is None else asyncio.current_task(loop)


def _in_parent() -> None:
    _forking.task = None
    _lock_files.guard.release()


def _in_child() -> None:
    descriptors, _lock_files.open = list(_lock_files.open), set()
    _lock_files.guard = threading.RLock()
    owners = list(_owners)
    _owners.clear()
    if not (owners or descriptors):
        return
    import ctypes  # only here, since importing it takes a while

    for owner in owners:
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(owner))
        descriptors += owner.descriptors()
    nothing = os.open(os.devnull, os.O_RDWR)
    for descriptor in descriptors:
        if descriptor >= 0:
            os.dup2(nothing, descriptor, inheritable=False)
    os.close(nothing)
    for loop in list(_loops):
        _renew(loop)


def _renew(loop: Any) -> None:
    """Let a loop of asyncio wait for nothing but its own wake-up, so that it can end."""
    parts = [getattr(loop, name, None) for name in ("_selector", "_ssock", "_csock")]
    descriptors = [part.fileno() for part in parts if part is not None and hasattr(part, "fileno")]
    if len(descriptors) < 3 or -1 in descriptors:  # it is closed, or another kind of loop
        return
    if sys.platform != "linux":
        return
    selector, reader, writer = descriptors
    near, far = socket.socketpair()
    with near, far, select.epoll() as waiter:
        near.setblocking(False)
        far.setblocking(False)
        os.dup2(near.fileno(), reader, inheritable=False)
        os.dup2(far.fileno(), writer, inheritable=False)
        os.dup2(waiter.fileno(), selector, inheritable=False)
        waiter.register(reader, select.EPOLLIN)


if sys.platform != "win32":
    os.register_at_fork(before=_before_fork, after_in_parent=_in_parent, after_in_child=_in_child)
