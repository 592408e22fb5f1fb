"""The programs of the benchmark: ``program ROLE DIRECTORY OWN_ADDRESS [WHERE]``.

A server prints where it is after ``ready``. A client gets that as ``WHERE``, and obeys ``WORK SECONDS``.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
import statistics
import sys
import threading
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from barrel_p2p import GenServer, Node, Stream, call
from benchmarks.streams import works
from benchmarks.streams.works import READ_SIZE, Dial, Pipe
from benchmarks.support import event_loop
from benchmarks.support.program import call_times, commands

LOOPBACK: Final = "127.0.0.1"
IDLE_STREAMS: Final = 10_000


@dataclass(frozen=True, slots=True)
class Place:
    stack: AsyncExitStack
    directory: Path
    address: str

    async def node(self, name: str, **options: Any) -> Node:
        files = {"data_dir": self.directory / name, "discovery_dir": self.directory / "ports"}
        return await self.stack.enter_async_context(Node(f"{name}@{self.address}", cookie="bench", **files, **options))


async def wait_for_stop(where: object = "") -> None:
    print("ready", where, flush=True)
    async for _ in commands():
        pass


async def obey(measure: Callable[[str, float], Awaitable[float]]) -> None:
    print("ready", flush=True)
    async for work, amount in commands():
        print("result", await measure(work, float(amount)), flush=True)


async def obey_with(dial: Dial) -> None:
    await obey(lambda work, seconds: works.measure(work, dial, seconds))


# --- byte streams -----------------------------------------------------------------------------------------------------


def pipe_of_stream(stream: Stream) -> Pipe:
    return Pipe(stream.read, stream.write, stream.leave)  # Like its rival, it doesn't wait for the acknowledgement.


async def stream_server(place: Place) -> None:
    node = await place.node("server")
    node.streams.register_acceptor("bench", lambda stream: works.serve(pipe_of_stream(stream)))
    await wait_for_stop(node.name)


async def stream_client(place: Place, where: str) -> None:
    async def dial() -> Pipe:
        return pipe_of_stream(await node.streams.open("bench", where))

    node = await place.node("client")
    await obey_with(dial)


# --- TLS --------------------------------------------------------------------------------------------------------------


def pipe_of_tls(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> Pipe:
    async def write(data: bytes) -> None:
        writer.write(data)
        await writer.drain()

    return Pipe(reader.read, write, writer.close)


async def tls_server(place: Place) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(place.directory / "certificate", place.directory / "key")
    server = await asyncio.start_server(
        lambda reader, writer: works.serve(pipe_of_tls(reader, writer)), place.address, 0, ssl=context, limit=READ_SIZE
    )
    await wait_for_stop("{}:{}".format(*server.sockets[0].getsockname()))


async def tls_client(place: Place, where: str) -> None:
    async def dial() -> Pipe:
        return pipe_of_tls(*await asyncio.open_connection(host, int(port), ssl=context, limit=READ_SIZE))

    host, port = where.split(":")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(place.directory / "authority")
    await obey_with(dial)


# --- a tunnel, and the programs at its ends ---------------------------------------------------------------------------


def pipe_of_socket(connected: socket.socket) -> Pipe:
    """It blocks, as psql does. An event loop would add its own time to each tunnel, and hide their difference."""

    async def read(size: int) -> bytes:
        return connected.recv(size)

    async def write(data: bytes) -> None:
        connected.sendall(data)

    connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return Pipe(read, write, connected.close)


async def tcp_server(_: Place) -> None:
    def serve(connected: socket.socket) -> None:
        with suppress(StopIteration):  # The coroutine never waits, so one step runs it to its end.
            works.serve(pipe_of_socket(connected)).send(None)

    def accept() -> None:
        while True:
            threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()

    listener = socket.create_server((LOOPBACK, 0))
    threading.Thread(target=accept, daemon=True).start()
    await wait_for_stop(listener.getsockname()[1])


async def tcp_client(_: Place, port: str) -> None:
    async def dial() -> Pipe:
        return pipe_of_socket(socket.create_connection((LOOPBACK, int(port))))

    await obey_with(dial)


async def exposer(place: Place, port: str) -> None:
    node = await place.node("exposer")
    node.streams.expose("bench", int(port), to=["forwarder@*"])
    await wait_for_stop(node.name)


async def forwarder(place: Place, where: str) -> None:
    node = await place.node("forwarder")
    async with node.streams.forward("bench", where) as port:
        await wait_for_stop(port)


# --- calls beside idle streams ----------------------------------------------------------------------------------------


class Echo(GenServer):
    async def handle_call(self, request: Any, from_: Any) -> Any:
        return request


async def idle_server(place: Place, name: str) -> None:
    node = await place.node(f"{name}-server", max_streams=IDLE_STREAMS)
    node.streams.register_acceptor("bench", lambda stream: works.serve(pipe_of_stream(stream)))
    await Echo.start(name="echo")
    await wait_for_stop(node.name)


async def idle_client(place: Place, where: str) -> None:
    async def measure(work: str, amount: float) -> float:
        if work == "call_us":
            return statistics.median(await call_times(lambda: call(("echo", where), works.SMALL), amount)) * 1e6
        for _ in range(int(amount)):
            streams.append(await node.streams.open("bench", where))
            await streams[-1].write(works.HEAD.pack(False, 0))
        for stream in streams:
            await stream.readexactly(1)  # Its handler runs.
        return len(streams)

    node = await place.node(where.replace("server", "client").partition("@")[0], max_streams=IDLE_STREAMS)
    streams: list[Stream] = []
    await obey(measure)
    for stream in streams:
        stream.reset()


async def main(role: str, directory: str, address: str, *where: str) -> None:
    async with AsyncExitStack() as stack:
        await globals()[role](Place(stack, Path(directory), address), *where)


if __name__ == "__main__":
    event_loop.run(main(*sys.argv[1:]))
