"""barrel_p2p with its defaults: calls of a ``@method``, and ``send`` to a process."""

from __future__ import annotations

import tempfile
from functools import partial
from typing import Any, Final

from barrel_p2p import GenServer, Node, Pid, method, receive, send, spawn
from benchmarks.peers.adapters import SECRET, SERVICE, Adapter, Report, send_without_waiting
from benchmarks.support.hosts import HERE

SERVER: Final = f"server@{HERE.address}"


class Echo(GenServer):
    @method
    async def echo(self, payload: bytes) -> bytes:
        return SERVICE.answer(payload)

    @method
    async def start_receiver(self) -> Pid:
        return spawn(receive_all)


async def receive_all() -> None:
    while True:
        SERVICE.receive(await receive())


class Ours(Adapter):
    async def serve(self) -> None:
        node = await self._start_node(SERVER)
        self.address = f"{HERE.address}:{node.listen_address[1]}"
        await Echo.start(name="echo")

    async def connect(self, server: str) -> None:
        host, port = server.split(":")
        self._node = await self._start_node(f"client@{HERE.address}", peers={SERVER: (host, int(port))})
        await self._node.join(SERVER)
        echo = Echo.at(("echo", SERVER))
        self.call = echo.echo
        self._send = partial(send, await echo.start_receiver())

    async def send(self, payload: bytes, count: int) -> None:
        await send_without_waiting(self._send, payload, count)

    async def watch(self, report: Report) -> None:
        async def monitor() -> None:
            self._node.monitor_node(SERVER)
            await receive()
            report("nodedown")

        spawn(monitor)
        async for change in self._node.watch_members():
            if change.status == "failed":
                report("member failed")

    async def _start_node(self, name: str, **options: Any) -> Node:
        data_dir = tempfile.mkdtemp(dir=self.directory)
        node = Node(name, cookie=SECRET, data_dir=data_dir, discovery_dir=None, listen_port=0, **options)
        return await self.stack.enter_async_context(node)
