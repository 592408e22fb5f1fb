"""The second OS process. It returns what it gets, by each route."""

import asyncio
import gc
import logging
import sys
import time
from collections.abc import AsyncIterator
from typing import Any, Final

from barrel_p2p import Entity, GenServer, Node, global_, method, receive, spawn, via
from benchmarks.payloads import rivals
from benchmarks.payloads.data import PAYLOADS
from benchmarks.support import event_loop

SERVER: Final = "server@127.0.0.1"


class StallWatch:
    """Finds the most CPU time that the event loop spends without a look at its timers."""

    def __init__(self) -> None:
        self._longest_s = 0.0
        self._last = time.thread_time()
        self._tick()

    def _tick(self) -> None:
        now = time.thread_time()
        self._longest_s = max(self._longest_s, now - self._last)
        self._last = now
        self._timer = asyncio.get_running_loop().call_later(0.001, self._tick)

    def stop(self) -> float:
        self._timer.cancel()
        return max(self._longest_s, time.thread_time() - self._last)


def echo(value: Any) -> Any:
    return value


def repack(payload: str, rival: str, packed: bytes) -> bytes:
    packer = rivals.packers(payload)[rival]
    return packer.dump(packer.load(packed))


def with_typed_methods(server: type) -> type:
    """Add a method for each payload, under the payload's name."""
    for name, payload in PAYLOADS.items():

        async def typed(self: Any, value: list[payload.item_type]) -> list[payload.item_type]:
            return await self.keep(value)

        setattr(server, name, method(typed))
    return server


@with_typed_methods
class Methods:
    async def keep(self, value: Any) -> Any:
        return value

    @method
    async def repack(self, payload: str, rival: str, packed: bytes) -> bytes:
        return await self.keep(repack(payload, rival, packed))

    @method
    async def add(self, a: int, b: int) -> int:
        return a + b


class Server(Methods, GenServer):
    @method(concurrent=True)
    async def add_concurrently(self, a: int, b: int) -> int:
        return a + b

    @method(concurrent=True)
    async def add_after_a_turn(self, a: int, b: int) -> int:
        await asyncio.sleep(0)
        return a + b

    @method(concurrent=True)
    async def tokens(self, count: int) -> AsyncIterator[str]:
        for _ in range(count):
            yield "tea"

    @method
    async def start_watch(self) -> None:
        self.watch = StallWatch()

    @method
    async def stop_watch(self) -> float:
        return self.watch.stop()


class Local(Methods, Entity):
    kind = "local"


class Saver(Methods, Entity):
    kind = "saver"

    async def init(self, key: str, state: Any = None) -> None:
        pass

    async def keep(self, value: Any) -> Any:
        await self.save(value)
        return value


def new_node(name: str, directory: str, address: str = "127.0.0.1") -> Node:
    """It doesn't poll before it sleeps, because that would count as CPU time."""
    logging.disable(logging.WARNING)  # about the stalls that are measured here
    data_dir = f"{directory}/{name}"
    return Node(name, cookie="a benchmark", data_dir=data_dir, listen_host=address, discovery_dir=None, busy_wait_us=0)


async def answer_publications(node: Node) -> None:
    node.pubsub.subscribe("requests")
    while True:
        function, arguments = await receive()
        await node.pubsub.publish("replies", {"echo": echo, "repack": repack}[function](*arguments))


def grpc_server() -> Any:
    import grpc

    async def answer(value: Any, context: Any) -> Any:
        return value

    methods = {}
    for payload in PAYLOADS:
        if (packer := rivals.protobuf(payload)) is not None:
            methods[payload] = grpc.unary_unary_rpc_method_handler(answer, packer.load, packer.dump)
    return grpc.aio.server(
        handlers=[grpc.method_handlers_generic_handler("bench", methods)], options=rivals.GRPC_OPTIONS
    )


async def serve(directory: str, address: str = "127.0.0.1") -> None:
    async with new_node(SERVER, directory, address) as node:
        for name in ("plain", via("pool", "pool"), via("registry", "service"), global_("global")):
            await Server.start(name=name)
        await Server.start(name="bounded", max_mailbox=100)
        node.entities.register(Saver)
        node.export(echo, module="bench")
        node.export(repack, module="bench")
        node.streams.register_acceptor("sink", lambda stream: stream.read())
        spawn(answer_publications, node)
        grpc_port = 0
        if rivals.HAS_GRPC:
            rival = grpc_server()
            grpc_port = rival.add_insecure_port(f"{address}:0")
            await rival.start()
        gc.freeze()
        print("ready", node.listen_address[1], grpc_port, flush=True)
        await asyncio.to_thread(sys.stdin.readline)


if __name__ == "__main__":
    event_loop.run(serve(*sys.argv[1:]))
