"""Channels and groups for callers on any event loop. Both adapters are built on them.

The node has a thread of its own. ``async_to_sync`` makes a new event loop for each call, and Django has no lifespan in
which a node could start. The *exchange* is the process on that node which holds the messages and the groups.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import random
import secrets
import threading
import weakref
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final, TypeVar

from barrel_p2p import ConfigError, Node, spawn
from barrel_p2p.contrib.exchange import Exchange, token_in
from barrel_p2p.contrib.inboxes import Inboxes
from barrel_p2p.sync import _AdapterClient

log = logging.getLogger("barrel_p2p.contrib")

MAX_SWEEP_S: Final = 30.0
DROP_S: Final = 2.0  # for the stop of a dropped layer, which usually takes a fraction of a second
WINDOW: Final = 50  # The number of messages to a group after which its senders wait for the members.
MAX_WINDOWS: Final = 10_000  # The most groups whose messages are counted.
Result = TypeVar("Result")


class Layer:
    """Starts a node at its first use in each OS process. Messages are bytes.

    The node stops when ``owner`` is collected, so ``capacity_of`` must not refer to it strongly.
    """

    def __init__(
        self,
        owner: object,
        name: str | None,
        options: dict[str, Any],
        prefix: str,
        capacity_of: Callable[[str], int],
        expiry: float,
        group_expiry: float,
    ) -> None:
        if name is None and not options.get("contact_nodes"):
            raise ConfigError(
                'the workers could not find each other: give them a name with slots, as in name="web-{slot}@127.0.0.1" '
                "and slots=8, or the contact_nodes of a cluster"
            )
        self._client = _AdapterClient(name, **options)
        sweep_s = min(expiry, group_expiry, MAX_SWEEP_S)
        self._new_exchange: Callable[[Node], Exchange] = lambda node: Exchange(
            node, Inboxes(capacity_of, expiry), prefix, group_expiry, sweep_s
        )
        self._latest: Exchange | None = None
        self._joined: dict[int, Exchange] = {}  # by OS process, because a forked child needs its own
        self._starts: dict[int, Future[Exchange]] = {}  # under way, also by OS process
        self._unpaced: dict[str, int] = {}  # The messages to each group since its senders last waited.
        self._turns: weakref.WeakValueDictionary[str, asyncio.Lock] = weakref.WeakValueDictionary()
        self._may_be_alone = False  # It has readers of its own, or it has warned.
        _layers.add(self)
        weakref.finalize(owner, self._drop).atexit = False

    async def new_channel(self, prefix: str) -> str:
        self._may_be_alone = True
        return f"{prefix}.{(await self._exchange()).token}!{secrets.token_hex(12)}"

    async def send(self, channel: str, message: bytes) -> bool:
        """Return False if the channel is full."""
        if token_in(channel):
            self._warn_if_lost(await self._exchange(), channel)
        return await self._run(lambda exchange: exchange.send(channel, message))

    async def receive(self, channel: str) -> bytes:
        """A reader goes on waiting when the node stops, so that its loop needs no special case for that."""
        exchange = await self._exchange()
        if token_in(channel) or exchange.has_left:
            return await exchange.inboxes.get(channel)
        exchange.loop.call_soon_threadsafe(exchange.record_reader, channel)
        try:
            return await exchange.inboxes.get(channel)
        except asyncio.CancelledError:
            with contextlib.suppress(RuntimeError):  # the node's loop is closed
                exchange.loop.call_soon_threadsafe(exchange.forget_reader, channel)
            raise

    async def group_add(self, group: str, channel: str) -> None:
        await self._run(lambda exchange: exchange.change_group("add", group, channel))

    async def group_discard(self, group: str, channel: str) -> None:
        await self._run(lambda exchange: exchange.change_group("discard", group, channel))

    async def group_send(self, group: str, message: bytes) -> None:
        exchange = await self._exchange()
        self._warn_if_lost(exchange, group)
        if exchange.has_left:
            return
        # A channel may be in many groups, none of which fills its window. A fixed rhythm could always miss them.
        if len(self._unpaced) > 1 and random.randrange(WINDOW) == 0:
            self._unpaced[group] = WINDOW
        if self._unpaced.get(group, 0) < WINDOW:
            self._broadcast(exchange, group, message)
        else:
            await self._run(lambda exchange: self._broadcast_in_turn(exchange, group, message))
        if group in exchange.normal_members:
            await self._run(lambda exchange: exchange.send_to_normal_members(group, message))
        await asyncio.sleep(0)  # so that a loop of sends leaves time for the readers

    def _broadcast(self, exchange: Exchange, group: str, message: bytes) -> None:
        if len(self._unpaced) > MAX_WINDOWS:
            self._unpaced.clear()
        self._unpaced[group] = self._unpaced.get(group, 0) + 1
        exchange.node.pubsub.broadcast(exchange.topic_of(group), (group, message))

    async def _broadcast_in_turn(self, exchange: Exchange, group: str, message: bytes) -> None:
        """Concurrent senders queue here, on the node's event loop, so that they share one window."""
        async with self._turns.setdefault(group, asyncio.Lock()):
            if self._unpaced.get(group, 0) >= WINDOW:
                await exchange.pace(group)
                self._unpaced.pop(group, None)
            self._broadcast(exchange, group, message)

    def _warn_if_lost(self, exchange: Exchange, to: str) -> None:
        has_neighbours = exchange.node.gossip.eager or exchange.node.gossip.lazy  # also clients, and busy members
        if exchange.has_left:
            log.warning("a message to %s is lost, because the layer was closed or the main thread has ended", to)
        elif not (self._may_be_alone or has_neighbours or to in exchange.normal_members):
            self._may_be_alone = True
            text = "%s finds no other node, so nobody gets its message to %s: start the site, and run in its directory"
            log.warning(text, exchange.node.name, to)

    async def flush(self) -> None:
        await self._run(Exchange.flush)

    async def close(self) -> None:
        await asyncio.wrap_future(_in_own_thread(self._stop))
        self._joined.pop(os.getpid(), None)

    def _stop(self) -> None:
        if (exchange := self._joined.get(os.getpid())) is not None:
            with exchange.leaving:  # the program may exit while a dropped layer stops
                if not exchange.has_left:
                    self._client.run(exchange.leave())
        self._client.close()

    def _drop(self) -> None:
        """Wait for the stop, because a test may remove the node's directory next.

        The wait is bounded: the garbage collector may run in the node's own thread, or under a lock that it needs.
        """
        if (exchange := self._joined.get(os.getpid())) is not None and not exchange.has_left:
            stopping = threading.Thread(target=self._stop)
            stopping.start()
            stopping.join(DROP_S)

    async def _run(self, work: Callable[[Exchange], Coroutine[Any, Any, Result]]) -> Result:
        exchange = await self._exchange()
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work(exchange), exchange.loop))

    async def _exchange(self) -> Exchange:
        return self._joined.get(os.getpid()) or await asyncio.shield(asyncio.wrap_future(self._shared_start()))

    def _shared_start(self) -> Future[Exchange]:
        """After a restart, thousands of sockets reconnect at once. They must not take a thread each."""
        pid = os.getpid()
        start = self._starts.get(pid)
        if start is None:
            start = _in_own_thread(self._start)
            self._starts[pid] = start
            start.add_done_callback(lambda _: self._starts.pop(pid, None))
        return start

    def _start(self) -> Exchange:
        node = self._client.node
        exchange = self._joined[os.getpid()] = self._client.run(self._join(node))
        return exchange

    async def _join(self, node: Node) -> Exchange:
        """This runs on the node's event loop, so concurrent first uses share one exchange."""
        if self._latest is None or self._latest.node is not node:
            self._latest = self._new_exchange(node)
            spawn(self._latest.run)
        exchange = self._latest
        await exchange.started.wait()
        return exchange


def _in_own_thread(work: Callable[[], Result]) -> Future[Result]:
    """The site's own jobs may occupy all threads of asyncio."""
    executor = ThreadPoolExecutor(1, "barrel_p2p-layer")
    result = executor.submit(work)
    executor.shutdown(wait=False)
    return result


def _stop_all() -> None:
    for layer in list(_layers):
        layer._stop()


_layers: weakref.WeakSet[Layer] = weakref.WeakSet()
# These hooks run in reverse order, so this one comes before ``barrel_p2p.sync`` stops the nodes.
threading._register_atexit(_stop_all)  # type: ignore[attr-defined]
