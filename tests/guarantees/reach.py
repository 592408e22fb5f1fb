"""The program of ``test_reach.py``: each node calls all others. As ``reach:app``, it is a worker of uvicorn."""

import asyncio
import json
import os

from barrel_p2p import BarrelError, Entity, GenServer, Node, method, via
from barrel_p2p.membership.service import Membership
from barrel_p2p.observe.findings import problems_of
from barrel_p2p.overlay.service import Overlay
from harness.internals import service_of

WAIT_S = 30


class Tally(Entity):
    kind = "tally"

    async def init(self, key, state=None):
        self.count = state or 0

    @method
    async def add(self) -> int:
        self.count += 1
        await self.save(self.count)
        return self.count


class Place(GenServer):
    async def init(self, node):
        self.home = str(node.name)

    async def handle_call(self, request, from_):
        return self.home


def export(node):
    async def call_one(name):
        try:
            assert await node.rpc(name, "reach", "name", timeout=WAIT_S) == name
        except BarrelError as error:
            return f"{node.name} to {name}: {error}"

    async def failures(names):
        return [text for text in await asyncio.gather(*map(call_one, set(names) - {node.name})) if text]

    def hang_up(asker):
        """Later calls must dial again."""
        for peer in set(node.nodes()) - set(service_of(node, Overlay).linked) - {asker}:
            node.disconnect(peer)

    node.export(lambda: node.name, module="reach", name="name")
    node.export(lambda: port(node), module="reach", name="port")
    node.export(lambda: [node.ready, node.members()], module="reach", name="view")
    node.export(node.nodes, module="reach", name="nodes")
    node.export(failures, module="reach", name="failures")
    node.export(hang_up, module="reach", name="hang_up")


async def ask(node, name, function, *args):
    return await node.rpc(name, "reach", function, args, timeout=2 * WAIT_S)


def port(node):
    return node.listen_address[1]


def has_closed_port(node):
    """As ``barrel top`` and the dashboard learn it."""
    return any(problem["what"] == "closed port" for problem in problems_of(node, node.statistics().metrics))


def has_stated(node, name, ip):
    stated = service_of(node, Membership).addresses.of(name)
    return stated is not None and stated.ip == ip


async def serve(node):
    node.entities.register(Tally)
    await Place.start(node, name=via("pool", "places"))


async def count(node, key):
    return await Tally.ref(key, node).add()


def app():
    from starlette.applications import Starlette

    node = Node(**json.loads(os.environ["NODE"]))
    export(node)
    return Starlette(lifespan=node.lifespan())
