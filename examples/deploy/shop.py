"""The program in each container: a service that the whole cluster finds by its name."""

import asyncio

from barrel_p2p import GenServer, via


class Prices(GenServer):
    async def init(self, node_name):
        self.node_name = node_name

    async def handle_call(self, product, from_):
        return f"{len(product)} euros for {product}, says {self.node_name}"


async def main(node):
    await Prices.start_link(node.name, name=via("pool", "prices"))
    await asyncio.Event().wait()  # until the node stops
