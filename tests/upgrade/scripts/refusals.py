"""A host or a caller of atomic calls that the host refuses for reasons of its own."""

from __future__ import annotations

from commands import PATIENCE, obey, settings, until

import barrel_p2p
from barrel_p2p import CallError, Entity, method
from barrel_p2p.entities.atomic.acks import Acks


class Printer(Entity):
    kind = "printer"

    @method(atomic=True)
    async def page(self, size):
        return bytes(size)


async def error_of(call):
    try:
        await call
    except CallError as error:
        return [type(error).__name__, str(error.reason), str(error)]


class Office:
    def __init__(self, node):
        self.node = node

    async def host(self):
        self.node.entities.register(Printer)
        await until(lambda: self.node.ready, "the node is ready")

    async def reuse_id(self):
        printer = Printer.ref("reused", timeout=PATIENCE, request_id="once")
        await printer.page(1)
        return await error_of(printer.page(2))

    async def ask_for(self, size):
        return await error_of(Printer.ref(size, timeout=PATIENCE).page(size))

    async def fill(self, size):
        """No public call leaves its reply unacknowledged."""
        Acks.add = lambda *_: None
        await self.ask_for(size)

    async def ask_briefly(self, size):
        return await error_of(Printer.ref(size, timeout=1).page(1))


if __name__ == "__main__":

    async def main(node):
        await obey(Office(node))

    barrel_p2p.run(main, **settings())
