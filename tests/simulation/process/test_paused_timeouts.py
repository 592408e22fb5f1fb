"""When the timeout of a call runs while the call waits for a busy connection: docs/concepts/backpressure.md."""

import asyncio
from contextvars import Context

import pytest

from barrel_p2p import CallTimeout, GenServer, cast_method, entity, method, receive, spawn_monitor, via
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
        self.firsts = []

    @method
    async def put(self, data):
        self.firsts += data[:1]

    @method
    async def first_bytes(self):
        return self.firsts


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

        await self.run_as(sender, program)
        return outcome

    async def run_as(self, sender, program):
        async def start():
            if sender == "block":
                await program()
            elif sender == "no process":
                await asyncio.create_task(program(), context=Context())
            else:
                spawn_monitor(program)
                assert (await receive())[-1] == "normal"

        await self.caller.run(start)


@pytest.mark.slow
@pytest.mark.parametrize(("sender", "address", "timeout"), CELLS)
@story
async def test_whether_a_timeout_runs_behind_the_senders_own_call(world, sender, address, timeout):
    scene = await Scene().start(world)
    is_answered, seconds = await scene.fill_and_call(sender, address)
    assert is_answered == (timeout == "pauses")
    assert seconds > 2 * TIMEOUT_S if is_answered else seconds == pytest.approx(TIMEOUT_S, abs=0.05)


@pytest.mark.slow
@pytest.mark.parametrize("address", ADDRESSES)
@pytest.mark.parametrize("sender", TABLE)
@story
async def test_each_call_times_out_at_a_peer_that_takes_nothing(world, sender, address):
    scene = await Scene().start(world)
    world.link(scene.caller, scene.host).bandwidth = None
    scene.host.block(30)
    is_answered, seconds = await scene.fill_and_call(sender, address)
    assert not is_answered
    assert seconds == pytest.approx(TIMEOUT_S, abs=TIMEOUT_S / 10)


@pytest.mark.slow
@pytest.mark.parametrize("address", ADDRESSES)
@pytest.mark.parametrize("sender", ["spawned process", "block", "no process"])
@story
async def test_a_gather_ends_with_its_timeouts_at_a_peer_that_takes_nothing(world, sender, address):
    async def program():
        for _ in range(2):
            began = world.now
            calls = [scene.put(address, bytes(2 * SIZE), TIMEOUT_S) for _ in range(6)]
            errors = await asyncio.gather(*calls, return_exceptions=True)
            assert all(isinstance(error, CallTimeout) for error in errors)
            assert world.now - began < 1.5 * TIMEOUT_S

    scene = await Scene().start(world)
    scene.host.block(30)
    await scene.run_as(sender, program)


@pytest.mark.slow
@pytest.mark.parametrize("address", ADDRESSES)
@story
async def test_a_pool_that_gives_up_on_a_hung_node_prolongs_no_wait_for_it(world, address):
    """The pool suspects its instance when the path falls silent, and again when the lease ends."""
    timeout_s = 12

    async def program():
        for data in (bytes(BACKLOG), bytes(SIZE + 1)):
            with pytest.raises(CallTimeout):
                await scene.put("pid", data, 0.1)
        began = world.now
        with pytest.raises(CallTimeout):
            await scene.put(address, bytes(2 * SIZE), timeout_s)
        assert timeout_s - 0.01 <= world.now - began <= 1.1 * timeout_s

    scene = await Scene().start(world)
    world.link(scene.caller, scene.host).bandwidth = None
    scene.host.block(100)
    await scene.run_as("spawned process", program)


@story
async def test_short_stalls_do_not_add_up(world):
    async def program():
        await asyncio.gather(*(scene.put("pid", bytes(2 * SIZE), TIMEOUT_S) for _ in range(40)))

    async def stall_often():
        while True:
            await asyncio.sleep(1)
            scene.host.block(TIMEOUT_S / 3)

    scene = await Scene().start(world)
    world.link(scene.caller, scene.host).bandwidth = 10 * SIZE
    stalling = asyncio.create_task(stall_often())
    await scene.run_as("block", program)
    stalling.cancel()


@story
async def test_a_process_that_a_timeout_has_resumed_does_not_run_ahead_of_its_tasks(world):
    async def program():
        hasty = [scene.put("pid", bytes(2 * SIZE), TIMEOUT_S) for _ in range(6)]
        await asyncio.gather(*hasty, return_exceptions=True)
        buffer = bytearray(2 * SIZE)
        tasks = []
        for number in (1, 3, 5):
            buffer[0] = number
            tasks.append(asyncio.create_task(store.put(buffer)))
            await asyncio.sleep(0)
            cast_method(store.put, bytes([number + 1]))
        await asyncio.gather(*tasks)
        assert list(filter(None, await store.first_bytes())) == [1, 2, 3, 4, 5, 6]

    scene = await Scene().start(world)
    store = Store.at(scene.addresses["pid"], timeout=60)
    scene.host.block(3 * TIMEOUT_S)
    await scene.run_as("spawned process", program)
