"""When the timeout of a call runs while the call waits for a busy connection: docs/concepts/backpressure.md."""

import asyncio
from contextvars import Context

import pytest

from barrel_p2p import CallTimeout, GenServer, entity, method, receive, spawn_monitor, via
from barrel_p2p.testing.world import connection
from harness.stories import story

SIZE = 70_000
BACKLOG = 20 * SIZE
RATE = 5 * SIZE  # So the backlog takes four seconds.
TIMEOUT_S = 1.5

ADDRESSES = ("pid", "name", "pool", "entity", "rpc")
#: The timeout of a call, after an earlier call of the same sender has filled the connection.
TABLE = {
    "spawned process": ("pauses", "pauses", "pauses", "pauses", "pauses"),
    "its task": ("pauses", "pauses", "runs", "runs", "runs"),
    "block": ("pauses", "pauses", "pauses", "pauses", "runs"),
    "no process": ("runs", "runs", "runs", "runs", "runs"),
}
CELLS = [(sender, *cell) for sender, row in TABLE.items() for cell in zip(ADDRESSES, row, strict=True)]


@pytest.fixture(autouse=True)
def small_window(monkeypatch):
    monkeypatch.setattr(connection, "WINDOW", SIZE)


class Store(GenServer):
    async def init(self, key=None):
        pass

    @method
    async def put(self, data):
        pass


async def put(data):
    pass


class Scene:
    async def start(self, world):
        self.world = world
        self.caller, self.host = await world.cluster(2, send_high_water=SIZE)
        self.addresses = {
            "pid": await self.host.run(Store.start),
            "name": via("registry", "named"),
            "pool": via("pool", "pooled"),
            "entity": entity("store", 1),
        }
        for kind in ("name", "pool"):
            await self.host.run(Store.start, name=self.addresses[kind])
        await self.host.run(self.host.node.entities.register, "store", Store)
        self.host.node.export(put, module="store")
        await asyncio.sleep(10)
        for address in ADDRESSES:
            await self.caller.run(self.put, address, b"", 30)
        world.link(self.caller, self.host).bandwidth = RATE
        return self

    def put(self, address, data, timeout):
        if address == "rpc":
            return self.caller.node.rpc(self.host.name, "store", "put", [data], timeout=timeout)
        return Store.at(self.addresses[address], self.caller.node, timeout=timeout).put(data)

    async def fill_and_call(self, sender, address):
        """Return whether the second call is answered, and after how many seconds its sender goes on."""
        outcome = []

        async def program():
            for data in (bytes(BACKLOG), bytes(SIZE + 1)):  # The first fills the window, and the second the queue.
                with pytest.raises(CallTimeout):
                    await self.put("pid", data, 0.1)
            began = self.world.now
            calling = self.put(address, bytes(2 * SIZE), TIMEOUT_S)
            try:
                await (asyncio.create_task(calling) if sender == "its task" else calling)
            except CallTimeout:
                outcome.extend((False, self.world.now - began))
            else:
                outcome.extend((True, self.world.now - began))

        async def start():
            if sender == "block":
                await program()
            elif sender == "no process":
                await asyncio.create_task(program(), context=Context())
            else:
                spawn_monitor(program)
                assert (await receive())[-1] == "normal"

        await self.caller.run(start)
        return outcome


@pytest.mark.parametrize(("sender", "address", "timeout"), CELLS)
@story
async def test_whether_a_timeout_runs_behind_the_senders_own_call(world, sender, address, timeout):
    scene = await Scene().start(world)
    is_answered, seconds = await scene.fill_and_call(sender, address)
    assert is_answered == (timeout == "pauses")
    assert seconds > 2 * TIMEOUT_S if is_answered else seconds == pytest.approx(TIMEOUT_S, abs=0.05)
