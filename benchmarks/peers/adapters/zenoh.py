"""zenoh in peer mode: a call is a query, and a one-way message is a publication.

Scouting is off, so the peers contact only each other. Shared memory is off, because it serves only one machine.
zenoh has no API for asyncio, so it is measured twice: with its blocking API, and with a hand-over to an event loop.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import zenoh

from benchmarks.peers.adapters import POLL_INTERVAL_S, SERVICE, Adapter, Report, certificate_files, send_without_waiting

CALLS: Final = "bench/calls"
MESSAGES: Final = "bench/messages"
TOKEN: Final = "bench/server"

Handler = Callable[[Any], object]


class Blocking(Adapter):
    """The server uses zenoh's default callbacks, which are faster than direct ones here. The client blocks."""

    async def serve(self) -> None:
        session = self._open("listen/endpoints", self.address)
        key = session.declare_keyexpr(CALLS)

        def reply(query: zenoh.Query) -> None:
            with query:
                query.reply(key, SERVICE.answer(query.payload.to_bytes() if query.payload else b""))

        def receive(sample: zenoh.Sample) -> None:
            SERVICE.receive(sample.payload.to_bytes())

        session.declare_queryable(key, self._query_handler(reply), complete=True)
        session.declare_subscriber(MESSAGES, self._sample_handler(receive))
        self._token = session.liveliness().declare_token(TOKEN)

    async def connect(self, server: str) -> None:
        self._session = self._open("connect/endpoints", server)
        # Consolidation would hold each reply until the query has ended.
        self._querier = self._session.declare_querier(CALLS, consolidation=zenoh.ConsolidationMode.NONE)
        # By default, zenoh drops publications under congestion.
        self._publisher = self._session.declare_publisher(MESSAGES, congestion_control=zenoh.CongestionControl.BLOCK)
        while not (self._querier.matching_status.matching and self._publisher.matching_status.matching):  # noqa: ASYNC110
            await asyncio.sleep(POLL_INTERVAL_S)

    async def call(self, payload: bytes) -> bytes:
        return _payload_of(self._querier.get(payload=payload).recv())

    async def call_rate(self, payload: bytes, seconds: float, callers: int) -> float:
        """One thread keeps all queries open, which is faster than a thread for each caller."""
        began = time.perf_counter()
        in_flight = deque(self._querier.get(payload=payload) for _ in range(callers))
        count = 0
        while in_flight:
            _payload_of(in_flight.popleft().recv())
            count += 1
            if time.perf_counter() < began + seconds:
                in_flight.append(self._querier.get(payload=payload))
        return count / (time.perf_counter() - began)

    async def send(self, payload: bytes, count: int) -> None:
        await send_without_waiting(self._publisher.put, payload, count)

    async def watch(self, report: Report) -> None:
        def on_change(sample: zenoh.Sample) -> None:
            if sample.kind == zenoh.SampleKind.DELETE:
                report("liveliness token deleted")

        self._session.liveliness().declare_subscriber(TOKEN, on_change, history=True)

    def _query_handler(self, handler: Handler) -> Any:
        return handler

    def _sample_handler(self, handler: Handler) -> Any:
        return handler

    def _open(self, endpoints: str, address: str) -> zenoh.Session:
        authority, certificate, key = map(str, certificate_files(self.directory))
        settings = {
            "mode": "peer",
            "scouting/multicast/enabled": False,
            "scouting/gossip/enabled": False,
            "listen/endpoints": [],  # the default is every address of the machine
            "transport/shared_memory/enabled": False,
            "transport/link/tls": {
                "enable_mtls": True,
                "root_ca_certificate": authority,
                "listen_certificate": certificate,
                "listen_private_key": key,
                "connect_certificate": certificate,
                "connect_private_key": key,
            },
        }
        settings[endpoints] = [f"tls/{address}"]
        config = zenoh.Config()
        for name, value in settings.items():
            config.insert_json5(name, json.dumps(value))
        return self.stack.enter_context(zenoh.open(config))


class WithAsyncio(Blocking):
    """Both sides handle each message in their event loop, as the other systems do."""

    call_rate = Adapter.call_rate

    async def call(self, payload: bytes) -> bytes:
        reply = asyncio.get_running_loop().create_future()
        self._querier.get(self._query_handler(reply.set_result), payload=payload)
        return _payload_of(await reply)

    def _query_handler(self, handler: Handler) -> Any:
        # A default callback would add a hand-over, and start a thread for the reply of each query.
        return zenoh.handlers.Callback(_in_loop(handler), indirect=False)

    def _sample_handler(self, handler: Handler) -> Any:
        return _in_loop(handler)


def _in_loop(handler: Handler) -> Handler:
    return partial(asyncio.get_running_loop().call_soon_threadsafe, handler)


def _payload_of(reply: zenoh.Reply) -> bytes:
    return reply.ok.payload.to_bytes()
