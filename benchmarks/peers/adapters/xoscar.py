"""xoscar: calls and ``tell`` of a stateless actor, which takes no lock, in the main process of a pool.

xoscar has no TLS and no membership. A client learns of a lost server only when a call fails.
"""

from __future__ import annotations

import asyncio

import xoscar

from benchmarks.peers.adapters import SERVICE, Adapter, Report


class Echo(xoscar.StatelessActor):
    def echo(self, payload: bytes) -> bytes:
        return SERVICE.answer(payload)

    def receive(self, payload: bytes) -> None:
        SERVICE.receive(payload)

    async def never_return(self) -> None:
        await asyncio.Event().wait()


class Xoscar(Adapter):
    async def serve(self) -> None:
        pool = await xoscar.create_actor_pool(self.address, n_process=0)
        await self.stack.enter_async_context(pool)
        await xoscar.create_actor(Echo, address=self.address, uid="echo")

    async def connect(self, server: str) -> None:
        self._echo = await xoscar.actor_ref(address=server, uid="echo")
        self.call = self._echo.echo

    async def send(self, payload: bytes, count: int) -> None:
        tell = self._echo.receive.tell
        await asyncio.gather(*(tell(payload) for _ in range(count)))

    async def watch(self, report: Report) -> None:
        try:
            await self._echo.never_return()
        except xoscar.ServerClosed:
            report("open call fails")
