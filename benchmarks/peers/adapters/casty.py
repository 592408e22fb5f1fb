"""casty: ``ask`` and ``tell`` of an actor that is pinned to the server, so it has no replicas.

Compression is off, because it can't shrink random bytes.
"""

from __future__ import annotations

from dataclasses import dataclass

import casty

from benchmarks.peers.adapters import SERVICE, Adapter, Report, certificate_files, send_without_waiting


@dataclass(frozen=True)
class Ask(casty.Askable[bytes]):
    payload: bytes


@casty.actor(initial=0, pinned=True)
async def echo(context: casty.Context[int, Ask | bytes]) -> None:
    async for message in context.inbox:
        if isinstance(message, bytes):
            SERVICE.receive(message)
        else:
            message.reply_to.tell(SERVICE.answer(message.payload))


class Casty(Adapter):
    _report: Report | None = None

    async def serve(self) -> None:
        await self._start(self.address)

    async def connect(self, server: str) -> None:
        system = await self._start(server)
        self._echo = system.ref(echo, "echo", at=server)
        self.call = lambda payload: self._echo.ask(Ask(payload))

    async def send(self, payload: bytes, count: int) -> None:
        await send_without_waiting(self._echo.tell, payload, count)

    async def watch(self, report: Report) -> None:
        self._report = report

    async def _start(self, seed: str) -> casty.ActorSystem:
        authority, certificate, key = map(str, certificate_files(self.directory))
        tls = casty.TLS(certificate, key, authority)
        cluster = casty.Cluster(bind=self.address, seeds=(seed,), tls=tls, compression=casty.Compression(codecs=()))
        return await self.stack.enter_async_context(casty.ActorSystem(cluster=cluster, observer=self._observe))

    def _observe(self, event: casty.Event) -> None:
        if self._report is None:
            return
        if isinstance(event, casty.ConnectionLost):
            self._report("connection lost")
        elif isinstance(event, casty.MemberChanged):
            self._report(event.status)
