"""Pulsing with a passphrase, which turns TLS on: ``ask`` and ``tell`` of a named actor.

Its README calls methods through the proxy of ``@remote``. In 0.1.2 that proxy raises ``ValueError`` for a plain method
on another node, so the adapter uses the ``ActorRef`` below it.
"""

from __future__ import annotations

import asyncio
import pickle
from typing import Final

import pulsing

from benchmarks.peers.adapters import POLL_INTERVAL_S, SECRET, SERVICE, Adapter, Report

MAX_IN_FLIGHT: Final = 6  # 50 requests at once fail with "Connection pool exhausted"
RESOLVE_TIMEOUT_S: Final = 30


class Echo:
    def receive(self, message: bytes | tuple[bytes]) -> bytes | None:
        """A one-way message comes in a tuple, because ``ask`` and ``tell`` share this method."""
        if isinstance(message, bytes):
            return SERVICE.answer(message)
        SERVICE.receive(message)
        return None


class Pulsing(Adapter):
    async def serve(self) -> None:
        await pulsing.init(self.address, passphrase=SECRET)
        await pulsing.spawn(Echo(), name="echo", public=True)

    async def connect(self, server: str) -> None:
        self._server = server
        self._system = await pulsing.init(self.address, seeds=[server], passphrase=SECRET)
        self._echo = await pulsing.resolve("echo", timeout=RESOLVE_TIMEOUT_S)
        self._permits = asyncio.Semaphore(MAX_IN_FLIGHT)

    async def call(self, payload: bytes) -> bytes:
        async with self._permits:
            reply = await self._echo.ask(payload)
        return reply if isinstance(reply, bytes) else pickle.loads(reply.payload)  # 0.1.2 leaves remote replies pickled

    async def send(self, payload: bytes, count: int) -> None:
        await asyncio.gather(*(self._tell(payload) for _ in range(count)))

    async def watch(self, report: Report) -> None:
        while await self._is_server_alive():  # noqa: ASYNC110
            await asyncio.sleep(POLL_INTERVAL_S)
        report("member not alive")

    async def _tell(self, payload: bytes) -> None:
        async with self._permits:
            await self._echo.tell((payload,))

    async def _is_server_alive(self) -> bool:
        members = await self._system.members()
        return any(member["addr"] == self._server and member["status"] == "Alive" for member in members)
