"""The library's own threads for blocking I/O.

asyncio's threads belong to the program, whose jobs may occupy them all for minutes. Nor does a ``ThreadPoolExecutor``
of our own help: it refuses work once the main thread has ended, which a node in another thread may outlive.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextvars import copy_context
from functools import partial
from typing import Any, TypeVar

Result = TypeVar("Result")


def in_thread(work: Callable[..., Result], *args: Any) -> asyncio.Future[Result]:
    """Like ``asyncio.to_thread``, but the work starts at once, in a new thread. The caller bounds their number."""
    call = partial(copy_context().run, work, *args)
    return asyncio.get_running_loop().run_in_executor(SerialExecutor("barrel_p2p-io"), call)


class SerialExecutor(Executor):
    """Runs functions in order. Its thread ends with the queue, so an idle executor doesn't delay the program's exit."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._pid = os.getpid()
        self._changed = threading.Condition()
        self._queue: deque[tuple[Future[Any], Callable[[], Any]]] = deque()  # The first entry is running.
        self._is_shut_down = False

    def submit(self, work: Callable[..., Result], /, *args: Any, **kwargs: Any) -> Future[Result]:
        future: Future[Result] = Future()
        with self._changed:
            if self._is_shut_down:
                raise RuntimeError(f"{self._name} takes no work after its shutdown")
            self._queue.append((future, partial(work, *args, **kwargs)))
            if len(self._queue) > 1:
                return future
        try:
            threading.Thread(target=self._drain, name=self._name, daemon=False).start()
        except RuntimeError:  # The process may start no more threads.
            self._drain()
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        if os.getpid() != self._pid:  # A forked child has the queue, but not the thread.
            return
        with self._changed:
            self._is_shut_down = True
            if cancel_futures:
                for future, _ in self._queue:
                    future.cancel()
            if wait:
                self._changed.wait_for(lambda: not self._queue)

    def _drain(self) -> None:
        while True:
            future, call = self._queue[0]
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(call())
                except BaseException as error:
                    future.set_exception(error)
            with self._changed:
                self._queue.popleft()
                if not self._queue:
                    self._changed.notify_all()
                    return
