"""Typical work for the extension, from which the compiler learns what to make fast (profile-guided optimization).

``make optimized`` and ``make wheel`` run this with an extension that counts its branches. The compiler makes all other
code small instead of fast. So add a work here when the extension gets a new hot path.
"""

from __future__ import annotations

import asyncio
import datetime
import enum
import sys
import tempfile
from contextlib import closing, suppress
from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from typing import Any
from unittest.mock import patch
from uuid import UUID, uuid4

import msgspec

from barrel_p2p import Atom, GenServer, Node, Pid, Reference, Stream, call, cast, method, receive, self_pid, send, spawn
from barrel_p2p.distribution.connect import carrier_quic
from barrel_p2p.net.quic import QuicTransport
from barrel_p2p.process.isolation import Isolation
from barrel_p2p.term.codec import Codec

TIMES = 400  # takes some ten seconds; an argument replaces it
SIZES = {2_000: 2_000, 20_000: 500, 200_000: 100, 2_000_000: 20}  # bytes of a message: how many
REFERENCE = Reference(Atom("carol@127.0.0.1"), 1, (7, 8, 9))
RECORD = {"id": 123_456, "name": "Zoë", "price": 9.5, "tags": ["new", "sale"], "sold": False, Atom("note"): None}


def terms() -> list[Any]:
    """Small messages of the usual kinds."""
    return [
        (Atom("get"), b"key"),
        (Atom("put"), self_pid(), bytes(100)),
        ("add", 1, -70_000),
        (Atom("ok"), REFERENCE),
        RECORD,
    ]


class Status(enum.StrEnum):
    OPEN = "open"


class Line(msgspec.Struct):
    status: Status
    due: datetime.date
    tags: set[str]
    weights: list[float]


@dataclass
class Order:
    id: UUID
    at: datetime.datetime
    price: Decimal
    status: Status
    item: str
    lines: list[Line]


@dataclass(kw_only=True)
class Receipt:
    """It is made from a dict of its fields, as a pydantic model is."""

    item: str
    count: int


def orders(count: int) -> list[Order]:
    zones = [datetime.UTC, datetime.UTC, None, datetime.timezone(datetime.timedelta(hours=2))]
    made = []
    for number in range(count):
        at = datetime.datetime.now(zones[number % len(zones)])
        lines = [Line(Status.OPEN, at.date(), {"new"}, [0.5] * 20)] * (number % 2)
        made.append(Order(uuid4(), at, Decimal(number) / 100, Status.OPEN, "tea", lines))
    return made


class Shop(GenServer):
    @method
    async def check(self, orders: list[Order]) -> list[Order]:
        return orders

    @method
    async def file(self, documents: list[Any]) -> list[Any]:
        return documents

    @method(concurrent=True)
    async def infer(self, tensors: list[Any]) -> list[Any]:
        return tensors


class Server(GenServer):
    async def handle_call(self, request: Any, from_: Any) -> Any:
        return request

    async def handle_cast(self, request: Any) -> None:
        pass


async def echo() -> None:
    """Return the messages that name a sender."""
    while True:
        match await receive():
            case (Pid() as sender, content):
                send(sender, (Atom("back"), content))


async def swallow(stream: Stream) -> None:
    async for _ in stream:
        pass


async def repeat(stream: Stream) -> None:
    async for piece in stream:
        await stream.write(piece)


async def round_trips(other: Pid, messages: list[Any]) -> None:
    for message in messages:
        send(other, (self_pid(), message))
        await receive()


async def calls(server: Any, requests: list[Any]) -> None:
    for request in requests:
        await call(server, request, timeout=60)


async def talk(other: Pid, server: Pid, times: int) -> None:
    await round_trips(other, terms() * 20 * times)
    await calls(server, terms() * 10 * times)
    await asyncio.gather(*(calls(("server", server.node), terms() * times) for _ in range(30)))
    for message in terms() * times:
        for _ in range(80):
            send(other, message)
        cast(("server", server.node), message)
        await round_trips(other, [None])
    for size, count in SIZES.items():
        await round_trips(other, [bytes(size)] * (count * times // TIMES))


async def pour(node: Node, peer: str, times: int) -> None:
    for size, count in SIZES.items():
        async with await node.streams.open("bytes", peer) as stream:
            for _ in range(count * times // 100):
                await stream.write(bytes(size))
            await stream.close()
            await swallow(stream)


async def chat(node: Node, peer: str, times: int) -> None:
    """Short requests and their answers, as a forwarded port carries them."""
    for _ in range(times):
        async with await node.streams.open("requests", peer) as stream:
            for _ in range(25):
                await stream.write(bytes(100))
                await stream.readexactly(100)


async def trade(shop: Shop, times: int) -> None:
    """Between nodes, these payloads are compact."""
    documents = [RECORD | {"user": {"id": 2**40, "text": "tea " * 20}}] * 500
    receipts = [Receipt(item="tea", count=2)] * 500
    for batch in [orders(1)] * times + [orders(500)] * (times // 4):
        await shop.check(batch)
    for plain in [documents, receipts] * (times // 4) + [documents * 10] * (times // 100):
        await shop.file(plain)
    for tensors in [[[0.5] * 1536] * 32, [memoryview(bytes(600_000))], [RECORD]] * (times // 4):
        await shop.infer(tensors)


async def share(*nodes: Node) -> None:
    """The maps are closed at the end, or the last node would warn that its writes end with it."""
    await asyncio.gather(*map(write_prices, nodes))
    for node in nodes:
        await node.maps.open("prices").synced()
    for node in nodes:
        node.maps.close("prices")


async def write_prices(node: Node) -> None:
    prices = node.maps.open("prices")
    for _ in range(10):
        await prices.aupdate({f"item {number}": RECORD for number in range(200)})


async def work(times: int, **options: Any) -> None:
    """Two nodes do all of the above."""
    with tempfile.TemporaryDirectory() as directory:
        options |= {"cookie": "a cookie for the training", "discovery_dir": None}
        async with Node("bob@127.0.0.1", data_dir=f"{directory}/bob", **options) as bob:
            other, server = spawn(echo), await Server.start(name="server")
            await talk(other, server, times // 8)
            for _ in range(times):
                for _ in range(100):
                    spawn(asyncio.sleep, 0)
                await asyncio.sleep(0)
            async with Node("alice@127.0.0.1", data_dir=f"{directory}/alice", **options) as alice:
                await alice.join(bob.name, bob.listen_address)
                await talk(other, server, times)
                await trade(Shop.at(await Shop.start(node=bob), alice, timeout=60), times)
                await share(alice, bob)
                if "epmd_port" not in options:
                    bob.streams.register_acceptor("bytes", swallow)
                    bob.streams.register_acceptor("requests", repeat)
                    await pour(alice, bob.name, times)
                    await chat(alice, bob.name, times)


async def accept_name(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """The part of epmd that a node needs to start. Erlang may not be installed."""
    with closing(writer), suppress(asyncio.CancelledError):
        await reader.read(1000)
        writer.write(b"v\0" + (7).to_bytes(4))  # ALIVE2_X_RESP with a creation
        await reader.read()


async def all_carriers(times: int) -> None:
    await work(times)
    with patch.object(carrier_quic, "QuicTransport", partial(QuicTransport, local_mtu=1452)):  # as between hosts
        await work(times // 4)
    async with await asyncio.start_server(accept_name, "127.0.0.1") as epmd:
        await work(times // 2, proto_dist="inet_tcp", epmd_port=epmd.sockets[0].getsockname()[1])


def code() -> None:
    codec = Codec()
    rare = [2**70, datetime.date(2026, 1, 1), {1, 2}, "ü" * 300, (), {}]
    for term in ([RECORD] * 200, list(range(2_000)), [0.5] * 2_000, {f"key {n}": n for n in range(500)}, rare):
        for _ in range(100):
            codec.decode(codec.encode(term))
    for term in [[RECORD] * 200, orders(100)] * 50:
        codec.decode(codec.encode(term))  # ordinary terms, as for a saved state
        codec.weigh(Isolation(codec, None).copy(term))
    for _ in range(20_000):
        codec.decode(codec.encode((Atom("ok"), 7, b"value")))


if __name__ == "__main__":
    code()
    asyncio.run(all_carriers(int(sys.argv[1]) if sys.argv[1:] else TIMES))
