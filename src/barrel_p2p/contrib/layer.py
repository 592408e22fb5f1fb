"""Channels and groups for callers on any event loop. Both adapters are built on them.

The node has a thread of its own. ``async_to_sync`` makes a new event loop for each call, and Django has no lifespan in
which a node could start.
"""

from __future__ import annotations

import asyncio
import os
import secrets
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeVar

from barrel_p2p import ConfigError, Node, spawn
from barrel_p2p.contrib.exchange import Exchange, token_in
from barrel_p2p.contrib.inboxes import Inboxes
from barrel_p2p.sync import Client

MAX_SWEEP_S: Final = 30.0
Result = TypeVar("Result")


class Layer:
    """Starts a node at its first use in each OS process. Messages are bytes."""

    def __init__(
        self,
        name: str | None,
        options: dict[str, Any],
        *,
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
        self._client = Client(name, **options)
        sweep_s = min(expiry, group_expiry, MAX_SWEEP_S)
        self._new_exchange: Callable[[Node], Exchange] = lambda node: Exchange(
            node, Inboxes(capacity_of, expiry), prefix, group_expiry, sweep_s
        )
        self._latest: Exchange | None = None
        self._joined: dict[int, Exchange] = {}  # by OS process, because a forked child needs its own

    async def new_channel(self, prefix: str) -> str:
        return f"{prefix}.{(await self._exchange()).token}!{secrets.token_hex(12)}"

    async def send(self, channel: str, message: bytes) -> bool:
        """Return False if the channel is full."""
        return await self._run(lambda exchange: exchange.send(channel, message))

    async def receive(self, channel: str) -> bytes:
        """A reader goes on waiting when the node stops, so that its loop needs no special case for that."""
        exchange = await self._exchange()
        if token_in(channel) is None:
            exchange.loop.call_soon_threadsafe(exchange.note_reader, channel)
        return await exchange.inboxes.get(channel)

    async def group_add(self, group: str, channel: str) -> None:
        await self._run(lambda exchange: exchange.add(group, channel))

    async def group_discard(self, group: str, channel: str) -> None:
        await self._run(lambda exchange: exchange.discard(group, channel))

    async def group_send(self, group: str, message: bytes) -> None:
        exchange = await self._exchange()
        exchange.node.pubsub.broadcast(exchange.topic_of(group), (group, message))
        if group in exchange.normal_members:
            exchange.loop.call_soon_threadsafe(exchange.send_to_normal_members, group, message)
        await asyncio.sleep(0)  # so that a loop of sends leaves time for the readers

    async def flush(self) -> None:
        await self._run(Exchange.flush)

    async def close(self) -> None:
        self._joined.pop(os.getpid(), None)
        await asyncio.to_thread(self._client.close)

    async def _run(self, work: Callable[[Exchange], Coroutine[Any, Any, Result]]) -> Result:
        exchange = await self._exchange()
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work(exchange), exchange.loop))

    async def _exchange(self) -> Exchange:
        return self._joined.get(os.getpid()) or await asyncio.to_thread(self._start)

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
