"""Keeps the upstreams of a load balancer equal to the registry: ``barrel start NAME --app upstreams:agent``."""

import asyncio
import sys
from pathlib import Path

from barrel_p2p import GenServer, client, method

CONFIG = Path("upstreams.conf")


class Web(GenServer):
    """A web server that is registered for as long as it runs."""

    async def init(self, node):
        self.registry = node.registry
        self.server = await asyncio.start_server(self.answer, "127.0.0.1", 0)
        host, port = self.server.sockets[0].getsockname()
        self.address = f"{host}:{port}"
        self.registry.register("web", meta={"address": self.address, "weight": 1})

    async def answer(self, reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(f"HTTP/1.0 200 OK\r\n\r\nHello from {self.address}\n".encode())
        writer.close()

    @method
    async def set_weight(self, weight: int) -> None:
        # With unregister and register, the agent could see this server gone for a moment.
        self.registry.update("web", {"address": self.address, "weight": weight})


async def worker(node):
    await Web.start_link(node)
    await asyncio.Event().wait()


async def agent(node):
    await node.wait_ready()  # Until then the registry is empty, and the agent would remove every upstream.
    async for services in node.registry.watch("web"):
        write_config(services)  # A real agent would now reload the load balancer.
        print("upstreams:", *(f"{service.node}={service.meta['weight']}" for service in services), flush=True)


def write_config(services):
    """Replace the file in one step, so that the load balancer never reads a part of it."""
    lines = [f"server {service.meta['address']} weight={service.meta['weight']};\n" for service in services]
    draft = CONFIG.with_suffix(".new")
    draft.write_text("".join(lines))
    draft.replace(CONFIG)


async def set_weight(name, weight):
    async with client(contact_nodes=[name]) as node:
        [service] = [service for service in node.registry.lookup("web") if service.node == name]
        await Web.at(service.pid).set_weight(weight)


if __name__ == "__main__":
    asyncio.run(set_weight(sys.argv[1], int(sys.argv[2])))
