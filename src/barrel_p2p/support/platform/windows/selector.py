"""``add_reader`` and ``add_writer`` for the Proactor loop, which is asyncio's default on Windows and has neither.

The loop polls the sockets in each turn for as long as one is ready. Then a thread waits in ``select``, and its return
makes the loop poll again. So only one of the two has the sockets at a time, and the thread runs no callback.
"""

from __future__ import annotations

import asyncio
import contextlib
import select
import socket
import threading
from collections.abc import Callable, Iterator
from contextvars import Context, copy_context
from functools import partial
from queue import SimpleQueue
from typing import Any, Final

MAX_SOCKETS: Final = 511  # Python's ``select`` takes 512 on Windows, and one wakes the thread
#: The loop also polls at this interval while the thread waits. A busy loop can keep the GIL from the thread (see
#: ``support/threads.py``), and the thread sees only ``MAX_SOCKETS``.
POLL_INTERVAL_S: Final = 0.05

Callbacks = dict[int, Callable[[], object]]


class Selector:
    """The watched sockets of one event loop. It has a thread only while it has sockets."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._readers: Callbacks = {}
        self._writers: Callbacks = {}
        self._is_active = False  # a poll is due, at once or when the thread returns
        self._waiter: _Waiter | None = None
        self._timer: asyncio.TimerHandle | None = None

    def add_reader(self, fd: int, callback: Callable[..., object], *args: Any) -> None:
        self._add(self._readers, fd, partial(callback, *args))

    def add_writer(self, fd: int, callback: Callable[..., object], *args: Any) -> None:
        self._add(self._writers, fd, partial(callback, *args))

    def remove_reader(self, fd: int) -> None:
        self._remove(self._readers, fd)

    def remove_writer(self, fd: int) -> None:
        self._remove(self._writers, fd)

    def _add(self, callbacks: Callbacks, fd: int, callback: Callable[[], object]) -> None:
        if self._waiter is None:
            self._waiter = _Waiter(partial(self._loop.call_soon_threadsafe, self._poll, context=Context()))
            self._timer = self._loop.call_later(POLL_INTERVAL_S, self._check, context=Context())
        callbacks[fd] = partial(copy_context().run, callback)
        self._waiter.interrupt()
        if not self._is_active:
            self._is_active = True
            self._loop.call_soon(self._poll, context=Context())

    def _remove(self, callbacks: Callbacks, fd: int) -> None:
        if callbacks.pop(fd, None) is None:
            return
        assert self._waiter is not None and self._timer is not None
        self._waiter.interrupt()  # Winsock forbids closing a socket that another thread uses
        if not self._readers and not self._writers:
            self._timer.cancel()
            self._waiter.close()
            self._waiter = None

    def _poll(self) -> None:
        if self._waiter is None:
            self._is_active = False
            return
        ready = list(self._ready())
        if not ready:
            self._waiter.wait(list(self._readers)[:MAX_SOCKETS], list(self._writers)[:MAX_SOCKETS])
            return
        try:
            for callbacks, fd in ready:
                if fd in callbacks:  # else an earlier callback has removed it
                    self._call(callbacks[fd])
        finally:
            self._loop.call_soon(self._poll)

    def _call(self, callback: Callable[[], object]) -> None:
        try:
            callback()
        except Exception as error:
            self._loop.call_exception_handler({"message": f"Exception in callback {callback!r}", "exception": error})

    def _check(self) -> None:
        assert self._waiter is not None
        self._timer = self._loop.call_later(POLL_INTERVAL_S, self._check)
        if any(self._ready()):
            self._waiter.interrupt()

    def _ready(self) -> Iterator[tuple[Callbacks, int]]:
        readers = list(self._readers)
        writers = list(self._writers)
        for start in range(0, max(len(readers), len(writers)), MAX_SOCKETS):
            part = slice(start, start + MAX_SOCKETS)
            try:
                readable, writable, _ = select.select(readers[part], writers[part], [], 0)
            except OSError:
                self._loop.call_soon(self._remove_closed)
                continue
            yield from ((self._readers, fd) for fd in readable)
            yield from ((self._writers, fd) for fd in writable)

    def _remove_closed(self) -> None:
        """One closed socket makes ``select`` fail for all. epoll forgets such a socket too."""
        for fd in [*self._readers, *self._writers]:
            try:
                select.select([fd], [], [], 0)
            except OSError:
                self.remove_reader(fd)
                self.remove_writer(fd)


class _Waiter:
    """A thread that waits for sockets. It calls ``on_return`` once for each ``wait``."""

    def __init__(self, on_return: Callable[[], object]) -> None:
        self._on_return = on_return
        self._woken, self._wake = socket.socketpair()
        if self._wake.family in (socket.AF_INET, socket.AF_INET6):
            self._wake.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._requests: SimpleQueue[tuple[list[int], list[int]] | None] = SimpleQueue()
        self._idle = threading.Event()
        self._idle.set()
        self._thread = threading.Thread(target=self._run, name="barrel_p2p-selector", daemon=True)
        self._thread.start()

    def wait(self, readers: list[int], writers: list[int]) -> None:
        self._idle.clear()
        self._requests.put((readers, writers))

    def interrupt(self) -> None:
        """Return when the thread has left ``select``."""
        if not self._idle.is_set():
            self._wake.send(b"\0")
            self._idle.wait()
            self._woken.recv(1)

    def close(self) -> None:
        """End the thread, which must be idle."""
        self._requests.put(None)
        self._thread.join()
        self._wake.close()
        self._woken.close()

    def _run(self) -> None:
        for readers, writers in iter(self._requests.get, None):
            with contextlib.suppress(OSError):  # the loop's own poll meets the same error
                select.select([self._woken.fileno(), *readers], writers, [])
            self._idle.set()
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._on_return()
