"""A client manager for python-socketio. It needs the extra ``socketio``."""

from __future__ import annotations

import asyncio
import math
import uuid
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any, Final

from socketio.async_pubsub_manager import AsyncPubSubManager

from barrel_p2p import ConfigError
from barrel_p2p.contrib.layer import Layer

__all__ = ["Manager"]

CAPACITY: Final = 100_000  # messages that wait for a server which lags behind
EXPIRY_S: Final = 60.0


class Manager(AsyncPubSubManager):  # type: ignore[misc]
    """Connects the workers of a ``socketio.AsyncServer`` with each other, in place of Redis.

    ::

        manager = Manager("web-{slot}@127.0.0.1", slots=8)
        sio = socketio.AsyncServer(async_mode="asgi", client_manager=manager)

    Args:
        name: The name of each worker's node. Without it, each worker is a client, and needs ``contact_nodes``.
        channel: Separates servers that share a cluster.
        write_only: Only emit, as a program without a server does.
        logger: Default: that of the server.
        json: A module with ``dumps`` and ``loads``, for ``write_only``. A server replaces it with its own.
        options: The options of ``Node``.

    Raises:
        ConfigError: An option is invalid, or the workers could not find each other.
    """

    name = "barrel_p2p"
    """The name of this back end in the log of Socket.IO. It is not the name of the node."""

    def __init__(
        self,
        name: str | None = None,
        *,
        channel: str = "socketio",
        write_only: bool = False,
        logger: Any = None,
        json: Any = None,
        **options: Any,
    ) -> None:
        super().__init__(channel=channel, write_only=write_only, logger=logger, json=json)
        self._layer = Layer(self, name, options, "socketio", lambda _: CAPACITY, expiry=EXPIRY_S, group_expiry=math.inf)
        self._inbox = ""
        self._is_initialized = False
        self._subscribing = asyncio.Lock()
        self._subscribed = asyncio.Event()

    def set_server(self, server: Any) -> None:
        if not server.is_asyncio_based():
            raise ConfigError("a blocking server can't await this manager: use socketio.AsyncServer")
        super().set_server(server)

    def initialize(self) -> None:
        self.host_id = uuid.uuid4().hex  # Forked workers would share it, and take each other's messages for their own.
        self._is_initialized = True
        super().initialize()

    async def pre_connect(self, eio_sid: str, namespace: str) -> Any:
        """The first browser waits for the subscription, so that it misses nothing."""
        await self._subscribe()
        return await super().pre_connect(eio_sid, namespace)

    async def _subscribe(self) -> None:
        if self._subscribed.is_set() or self.write_only:
            return
        async with self._subscribing:
            if not self._subscribed.is_set():
                self._inbox = await self._layer.new_channel("socketio")
                await self._layer.group_add(self.channel, self._inbox)
                self._subscribed.set()

    async def _publish(self, data: dict[str, Any]) -> None:
        if self._is_initialized:  # An acknowledgement must not overtake the subscription.
            await self._subscribe()
        await self._layer.group_send(self.channel, self.json.dumps(data).encode())

    async def _listen(self) -> AsyncIterator[str]:
        """It must not raise, because python-socketio would log the error and call it again without a pause."""
        with suppress(Exception):  # The next browser or emit tries again, and gets the error.
            await self._subscribe()
        await self._subscribed.wait()
        while True:
            yield (await self._layer.receive(self._inbox)).decode()
