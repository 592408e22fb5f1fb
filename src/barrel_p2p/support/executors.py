"""The library's own threads for blocking I/O.

asyncio's threads belong to the program, whose jobs may occupy them all for minutes. Nor does a ``ThreadPoolExecutor``
of our own help: it refuses work once the main thread has ended, which a node in another thread may outlive.

All these threads are daemons, so that none keeps a program alive. The stop of a node awaits the work that must end.

If the process may start no more threads, work runs in its caller's thread, so that a node can still save and stop.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextvars import copy_context
from functools import cache, partial
from typing import Any, Final, TypeVar

from msgspec import Struct

from barrel_p2p.support.tasks import cleanup_scope
from barrel_p2p.support.threads import make_way, start_without_context, threads_are_greenlets

Result = TypeVar("Result")

IDLE_S: Final = 0.1  # An idle thread ends after this time, because Python warns of a fork beside a thread.


class _Job(Struct):
    future: Future[Any]
    call: Callable[[], Any]

    def run(self) -> None:
        if self.future.set_running_or_notify_cancel():
            try:
                self.future.set_result(self.call())
            except BaseException as error:
                self.future.set_exception(error)
                del self  # The traceback has this frame. The cycle would keep the arguments until a collection.


class _Thread(threading.Thread):
    def __init__(self, work: Callable[[], None]) -> None:
        super().__init__(target=work, name="barrel_p2p-io", daemon=True)


def has_own_thread() -> bool:
    """Whether the calling work may wait without blocking an event loop."""
    return isinstance(threading.current_thread(), _Thread)


def in_thread(work: Callable[..., Result], *args: Any) -> asyncio.Future[Result]:
    """Like ``asyncio.to_thread``, but the work never waits for other work. The caller bounds the number of threads."""
    call = partial(copy_context().run, work, *args)
    return asyncio.get_running_loop().run_in_executor(_threads_of(os.getpid()), call)


async def in_own_thread(work: Callable[..., Result], *args: Any) -> Result:
    """Do a step of a node's start or stop that may wait for a disk. A cancellation waits for it, see ``completed``.

    The thread ends with the work, so the program may fork as soon as its node has stopped.
    """
    job = _Job(Future(), partial(copy_context().run, work, *args))
    result: asyncio.Future[Result] = asyncio.wrap_future(job.future)
    thread = _Thread(job.run)
    try:
        start_without_context(thread)
    except RuntimeError:  # The process may start no more threads.
        job.run()
    pauses = make_way(result.done)
    try:
        return await completed(result)
    finally:
        pauses.cancel()  # A node that has stopped leaves no timer.
        if result.done() and thread.is_alive():  # Python warns of a fork beside a thread.
            thread.join()


async def completed(result: asyncio.Future[Result]) -> Result:
    """Await the work of a thread. A cancellation is raised only after it, so the cleanup finds all that it has made."""
    cancellation: asyncio.CancelledError | None = None
    while not result.done():
        try:
            with cleanup_scope():
                await asyncio.wait([result])
        except asyncio.CancelledError as error:
            cancellation = error
    if cancellation is not None:
        raise cancellation from result.exception()
    return result.result()


class _Threads(Executor):
    """A thread for each job under way, and a spare one.

    ``Thread.start`` waits until the new thread has had the GIL, which takes long beside threads that compute. So the
    event loop starts only the first thread. After that, the spare starts its own successor when it takes a job.
    """

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._queue: deque[_Job] = deque()
        self._free = 0  # It includes a thread that is starting.
        self._busy = 0

    def submit(self, work: Callable[..., Result], /, *args: Any, **kwargs: Any) -> Future[Result]:
        job = _Job(Future(), partial(work, *args, **kwargs))
        if threads_are_greenlets():  # A spare would end unnoticed with the OS thread that has started it.
            start_without_context(_Thread(job.run))
            return job.future
        with self._changed:
            self._queue.append(job)
            self._changed.notify()
            if self._free:
                return job.future
            self._free = 1
        if not self._start_thread():
            self._serve_here()
        return job.future

    def _start_thread(self) -> bool:
        """Return whether a thread could start. The caller has counted it as free already."""
        try:
            start_without_context(_Thread(self._serve))
        except RuntimeError:  # The process may start no more threads.
            with self._changed:
                self._free -= 1
            return False
        return True

    def _serve(self) -> None:
        while self._serve_one():
            pass

    def _serve_one(self) -> bool:
        """Return False if this thread should end."""
        with self._changed:
            while not self._changed.wait_for(lambda: self._queue, IDLE_S):
                if self._free > 1 or not self._busy:  # The only spare stays while any job runs.
                    self._free -= 1
                    return False
            job = self._queue.popleft()
            self._busy += 1
            needs_successor = self._free == 1
            if not needs_successor:
                self._free -= 1
        if needs_successor:
            self._start_thread()
        job.run()
        with self._changed:
            self._busy -= 1
            self._free += 1
        return True

    def _serve_here(self) -> None:
        """Run the waiting jobs in the caller's thread. Other callers may have added some, and rely on this one."""
        with self._changed:
            jobs = list(self._queue)
            self._queue.clear()
        for job in jobs:
            job.run()


@cache
def _threads_of(pid: int) -> _Threads:
    """A forked child has none of its parent's threads."""
    return _Threads()


class OrderedExecutor(Executor):
    """Starts functions in order, at most ``threads`` at a time. It holds a thread only while it has work."""

    def __init__(self, name: str, threads: int = 1) -> None:
        self._name = name
        self._max_threads = threads
        self._pid = os.getpid()
        self._changed = threading.Condition()
        self._queue: deque[_Job] = deque()
        self._threads = 0
        self.is_shut_down = False

    def submit(self, work: Callable[..., Result], /, *args: Any, **kwargs: Any) -> Future[Result]:
        future: Future[Result] = Future()
        with self._changed:
            if self.is_shut_down:
                raise RuntimeError(f"{self._name} takes no work after its shutdown")
            self._queue.append(_Job(future, partial(work, *args, **kwargs)))
            if self._threads == self._max_threads:
                return future
            self._threads += 1
        _threads_of(os.getpid()).submit(self._drain)
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        if os.getpid() != self._pid:  # A forked child has the queue, but not the thread.
            return
        with self._changed:
            self.is_shut_down = True
            if cancel_futures:
                for job in self._queue:
                    job.future.cancel()
            if wait:
                self._changed.wait_for(lambda: not self._threads)

    def _drain(self) -> None:
        while True:
            with self._changed:
                if not self._queue:
                    self._threads -= 1
                    self._changed.notify_all()
                    return
                job = self._queue.popleft()
            job.run()
            del job  # Its finalizers must not run under the lock.
