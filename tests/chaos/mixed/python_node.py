"""The program of a Python node in a mixed story. ``peer.py`` describes its input and output."""

import asyncio
import json
import logging
import os
import sys
from typing import Any

import barrel_p2p
from barrel_p2p import Atom, GenServer, Node, Pid, Stream, call, monitor, receive, spawn

BOSS = Atom("boss")
VERSION = Atom("v")
pids: dict[str, Pid] = {}


def emit(*event: Any) -> None:
    print(json.dumps(event), flush=True)


class Service(GenServer):
    async def init(self, number: int) -> None:
        self.number = number

    async def handle_call(self, request: Any, from_: Any) -> int:
        return self.number


async def echo(stream: Stream) -> None:
    async for chunk in stream:
        await stream.write(chunk)


async def lead(node: Node) -> None:
    node.election.lead(BOSS, quorum=None)
    await asyncio.Event().wait()


async def watch(pid: Pid, number: int) -> None:
    monitor(pid)
    while await receive():
        emit("down", number)


async def step(node: Node, *words: Any) -> Any:
    shared = node.maps.open("shared")
    match words:
        case "register", name, number:
            pids[name] = await Service.start(number)
            node.registry.register(name, pids[name], {VERSION: number})
        case "update", name, number:
            node.registry.update(name, {VERSION: number})
        case "unregister", name:
            node.registry.unregister(name)
        case "crash", name:
            barrel_p2p.exit(pids[name], Atom("kill"))
            await asyncio.sleep(0.02)
        case "put", key, number:
            shared[key] = number
        case "remove", key:
            shared.discard(key)
        case ("lead",):
            spawn(lead, node)
        case ("resign",):
            node.election.resign(BOSS)
        case "remind", number, seconds:
            await node.reminders.remind_after(number, seconds)
        case "broadcast", number:
            node.gossip.broadcast("story", number)
        case "call" | "monitor", name, host, *numbers:
            [pid] = [service.pid for service in node.registry.lookup(name) if service.node == host]
            answer = await call(pid, Atom("number"))
            for number in numbers:
                spawn(watch, pid, number)
            return answer
        case "stream", host, size:
            async with asyncio.timeout(15), await node.streams.open("echo", host) as stream:
                await stream.write(sent := os.urandom(size))
                await stream.close()
                return await stream.read() == sent
        case "state", names:
            leader = node.election.leader(BOSS)
            services = [(name, service) for name in names for service in node.registry.lookup(name)]
            return {
                "members": sorted(node.placement.members()),
                "services": sorted([service.node, name, service.meta[VERSION]] for name, service in services),
                "map": sorted(shared.items()),
                "leader": leader and leader.node,
                "leads": node.election.is_leader(BOSS),
                "owners": [node.placement.place(key) for key in range(50)],
                "ready": node.ready,
                "neighbours": node.active_view(),
                "connected": node.nodes(),
            }
    return "ok"


async def answer(node: Node, number: int, *words: Any) -> None:
    try:
        emit("reply", number, await step(node, *words))
    except Exception as error:
        emit("reply", number, f"error: {error!r}")


async def read(node: Node) -> None:
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    emit("reply", 0, "up")
    async for line in lines:
        spawn(answer, node, *json.loads(line))
    os._exit(0)  # The driver has gone.


async def main(node: Node) -> None:
    node.maps.open("shared")
    node.streams.register_acceptor("echo", echo)
    node.reminders.subscribe()
    node.gossip.subscribe("story")
    spawn(read, node)
    while True:
        match await receive():
            case "barrel_p2p_reminder", key, _, _:
                emit("fired", key)
            case "plumtree_broadcast", (_, number):
                emit("heard", number)


if __name__ == "__main__":
    logging.basicConfig(level=os.environ.get("LOG_LEVEL", "INFO"), format="%(asctime)s %(levelname)s %(message)s")
    barrel_p2p.run(main, sys.argv[1], cookie="secret", contact_nodes=sys.argv[2:])
