"""A client for blocking code: Django, Flask, Celery and scripts."""

from __future__ import annotations

import asyncio
import logging
import os
import threading
from collections.abc import AsyncIterable, Callable, Coroutine
from concurrent.futures import Future
from contextvars import Context, copy_context
from typing import Any, Final, Self, TypeVar, Unpack

from barrel_p2p.errors import ConfigError, FlushError
from barrel_p2p.node.client import JOIN_S, await_services_and_groups
from barrel_p2p.node.client import Client as AsyncClient
from barrel_p2p.node.config.node_options import NodeOptions
from barrel_p2p.node.node import Node
from barrel_p2p.process.call import call, cast
from barrel_p2p.process.current import current
from barrel_p2p.support.private_frames import private_frames
from barrel_p2p.support.threads import make_way, start_without_context, threads_are_greenlets
from barrel_p2p.support.waiting import wait_until

__all__ = ["Client", "client"]

log = logging.getLogger("barrel_p2p.node")

POLL_INTERVAL_S: Final = 0.02
Result = TypeVar("Result")


@private_frames
def client(**options: Unpack[NodeOptions]) -> Client:
    """Return a client whose methods block. It starts at its first use, so a module can make it when it is imported.

    ::

        cluster = barrel_p2p.sync.client()
        total = cluster.call(("counter", "bob@127.0.0.1"), "total")

    In async code, use ``barrel_p2p.client`` instead.

    Args:
        options: The options of ``barrel_p2p.client``.

    Raises:
        ConfigError: An option is invalid.
    """
    return Client(**options)


class Client:
    """A ``barrel_p2p.client`` in a thread of its own. Any number of threads can use it at the same time.

    Each OS process gets its own node, also after a fork. The node stops with ``close``, at the end of a ``with`` block,
    or when the main thread ends. If the node can't start, the method raises the error and the next use tries again.

    Args:
        name: Run a ``Node`` of this name instead of a client. Several OS processes then need ``slots``. The first use
            waits for the cluster as a client does, but goes on with a warning after ten seconds.
    """

    @private_frames
    def __init__(self, name: str | None = None, /, **options: Unpack[NodeOptions]) -> None:
        self._name, self._options = name, options
        self._new_node()  # reports a wrong option now, and not in the first request
        # By OS process. A forked child keeps its parent's entry untouched, so that no finalizer of that node runs.
        # Changes of the dictionary are atomic. A lock could be held by another thread at the moment of a fork.
        self._threads: dict[int, _NodeThread] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        try:
            self.close()
        except FlushError:
            if not any(exception):  # Otherwise it would hide the error of the block.
                raise

    def call(self, to: Any, request: Any, timeout: float | None = 5.0) -> Any:
        """Send a request to a server and wait for the reply. Arguments and errors are those of ``barrel_p2p.call``.

        The timeout doesn't include the start of the client.
        """
        return self._wait(lambda node: call(to, request, timeout, node=node))

    def cast(self, to: Any, request: Any) -> None:
        """Send a request that needs no reply, as ``barrel_p2p.cast`` does. It waits while the channel is congested."""
        self._wait(lambda node: _cast(node, to, request))

    def run(self, coroutine: Coroutine[Any, Any, Result]) -> Result:
        """Run a coroutine as a process of the client. Return its result, or raise its exception.

        ::

            count = cluster.run(Cart.ref("ann").add("tea"))

        The coroutine runs in the client's thread, so it must not block. It is cancelled if an exception such as
        ``KeyboardInterrupt`` ends the wait.

        Raises:
            Exit: The client was closed meanwhile, or an exit signal has ended the process.
            TypeError: The argument isn't a coroutine.
        """
        if isinstance(coroutine, AsyncIterable):
            raise TypeError("run can't read a stream: read it with `async for` in an async def, and run that")
        if not asyncio.iscoroutine(coroutine):
            raise TypeError(f"run takes a coroutine, such as Cart.ref(key).add(item), not {coroutine!r:.80}")
        try:
            thread = self._running()
        except BaseException:
            coroutine.close()  # else Python warns that it was never awaited
            raise
        try:
            return self._wait(lambda node: _as_process(node, coroutine), thread)
        except _ForCaller as carried:
            raise carried.args[0] from None

    @property
    def node(self) -> Node:
        """The node of this OS process, for coroutines that use its services. Use it only within ``run``."""
        return self._running().started.result()

    def close(self) -> None:
        """Deliver the last messages and stop the node. Running calls fail. A later use starts a new node.

        Raises:
            FlushError: No member has taken the client's writes to a map.
        """
        if (thread := self._threads.get(os.getpid())) is not None:
            thread.close()
            if thread.loss is not None:
                raise thread.loss

    def _new_node(self) -> Node:
        return AsyncClient(**self._options) if self._name is None else Node(self._name, **self._options)

    def _running(self) -> _NodeThread:
        process = os.getpid()
        thread = self._threads.get(process)
        if thread is None:
            new = _NodeThread(self._new_node, on_end=lambda: self._threads.pop(process))
            thread = self._threads.setdefault(process, new)
            if thread is new:
                new.begin()
        thread.started.result()
        return thread

    def _wait(self, work: Callable[[Node], Coroutine[Any, Any, Result]], thread: _NodeThread | None = None) -> Result:
        thread = thread or self._running()
        has_resumed = False

        async def work_and_make_way(node: Node) -> Result:
            try:
                return await work(node)
            finally:  # other coroutines may keep the client's loop busy
                make_way(lambda: has_resumed)

        while (future := thread.submit(work_and_make_way)) is None:
            thread.close()  # another thread has begun this
            thread = self._running()
        try:
            return future.result()
        finally:
            has_resumed = True
            future.cancel()  # if a signal handler has raised an exception


class _AdapterClient(Client):
    """The client of ``contrib``. Its node hosts no entities, so it leaves the slots with states to the hosts."""

    def _new_node(self) -> Node:
        node = super()._new_node()
        if node._slot is not None:
            node._slot.is_adapter = True
        return node


class _NodeThread(threading.Thread):
    """One run of a node, with its event loop. It is a daemon, so that the program can exit without ``close``."""

    def __init__(self, new_node: Callable[[], Node], on_end: Callable[[], object]) -> None:
        super().__init__(name="barrel_p2p-client", daemon=True)
        #: All threads that wait for the start share its outcome.
        self.started: Future[Node] = Future()
        self._new_node = new_node
        self._on_end = on_end
        self._lock = threading.Lock()  # no work may reach the loop after the request to stop
        self._loop: asyncio.AbstractEventLoop | None = None  # while it takes work
        self._closing = asyncio.Event()
        self._loop_thread: int | None = None
        self.loss: FlushError | None = None  # which the end of the node has raised

    def begin(self) -> None:
        try:
            start_without_context(self)
        except RuntimeError as error:  # no more threads
            self._end(error)

    def run(self) -> None:
        try:
            _in_os_thread(lambda: Context().run(asyncio.run, self._serve()))
        except BaseException as error:
            self._end(error)
        else:
            self._end(None)

    async def _serve(self) -> None:
        self._loop_thread = threading.get_ident()
        async with self._new_node() as node:
            if not isinstance(node, AsyncClient):
                await _await_cluster(node)
            self._loop = asyncio.get_running_loop()
            try:
                self.started.set_result(node)
                await self._closing.wait()
            finally:
                self._refuse_work()

    def _end(self, error: BaseException | None) -> None:
        self._on_end()
        if not self.started.done():
            self.started.set_exception(error)
        elif isinstance(error, FlushError):
            self.loss = error
        elif error is not None:
            raise error

    def submit(self, work: Callable[[Node], Coroutine[Any, Any, Result]]) -> Future[Result] | None:
        """Start work on the event loop. Return None if the node stops."""
        self._refuse_own_thread()
        context = copy_context()  # with the caller's trace, but without its process
        context.run(current.set, None)
        with self._lock:
            if self._loop is None:
                return None
            return context.run(asyncio.run_coroutine_threadsafe, work(self.started.result()), self._loop)

    def close(self) -> None:
        self._refuse_own_thread()
        if self.started.exception() is None:
            self._refuse_work()
            self.join()

    def _refuse_work(self) -> None:
        with self._lock:
            loop, self._loop = self._loop, None
            if loop is not None:
                loop.call_soon_threadsafe(self._closing.set)

    def _refuse_own_thread(self) -> None:
        if threading.get_ident() == self._loop_thread and self.is_alive():
            raise ConfigError("a coroutine of this client would wait for itself: use `await call(...)` within run")


async def _await_cluster(node: Node) -> None:
    """A node joins in the background. Its first use may be its only one, and must find the other nodes."""
    if not await wait_until(lambda: node.ready, POLL_INTERVAL_S, JOIN_S):
        log.warning("%s has not joined its cluster yet, so other nodes may miss its messages", node.name)
    await await_services_and_groups(node)


def _in_os_thread(function: Callable[[], None]) -> None:
    """Under gevent a thread is only a greenlet, and all other greenlets would take its event loop for their own."""
    if not threads_are_greenlets():
        function()
        return
    from gevent.threadpool import ThreadPool

    def returning_its_error() -> BaseException | None:  # the pool would print it
        try:
            function()
        except BaseException as error:
            return error
        return None

    pool = ThreadPool(1)
    try:
        if (error := pool.apply(returning_its_error)) is not None:
            raise error
    finally:
        pool.kill()


class _ForCaller(Exception):
    """Carries an exception that would end the event loop, and with it the calls of all other threads."""


async def _as_process(node: Node, coroutine: Coroutine[Any, Any, Result]) -> Result:
    try:
        async with node.process():
            return await coroutine
    except (SystemExit, KeyboardInterrupt) as error:
        raise _ForCaller(error) from None


async def _cast(node: Node, to: Any, request: Any) -> None:
    """Cast from outside of any process, so that no later request overtakes. Only processes are suspended by gates."""
    busy = {channel: channel.sent_messages for channel in node._kernel.channels.values() if channel.gate.closed}
    cast(to, request, node=node)
    for channel in [channel for channel, before in busy.items() if channel.sent_messages != before]:
        await channel.gate.future()


def _close_all() -> None:
    for thread in threading.enumerate():
        if isinstance(thread, _NodeThread):
            thread.close()


# A node needs thread pools to stop. ``concurrent.futures`` shuts them down by this hook, before ``atexit`` runs.
threading._register_atexit(_close_all)  # type: ignore[attr-defined]
