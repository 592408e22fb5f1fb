"""No caller on another node gets a wrong result, even if its server reuses a buffer or misuses a batch."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest

from barrel_p2p import CallError, GenServer, Refused, Reply, Stop, batched, entity, method, receive, self_pid, send, via
from barrel_p2p.term.types import Atom
from harness.logs import warnings_of
from harness.stories import story

POOL = via("pool", "engine")


async def directly(work):
    return await work


async def in_task(work):
    return await asyncio.create_task(work)


async def gathered(work):
    return (await asyncio.gather(work))[0]


async def in_group(work):
    async with asyncio.TaskGroup() as group:
        task = group.create_task(work)
    return task.result()


async def nested(work):
    return await gathered(in_group(gathered(work)))


WAYS = {way.__name__: way for way in (directly, in_task, gathered, in_group, nested)}


class Frame(list):
    columns = shape = ()


@dataclass
class Page:
    number: int


class Blurred(Refused):
    def __init__(self, page):
        super().__init__(["blurred", page])
        self.page = page


class Engine(GenServer):
    async def init(self, key=None):
        self.lock = asyncio.Lock()
        self.prefetches = []
        self.outputs = [bytearray(1) for _ in range(4)]

    async def _render(self, page):
        async with self.lock:
            self.outputs[0][0] = page
            await asyncio.sleep(0.01)
            if page == 19:  # No further call would overwrite it.
                asyncio.get_running_loop().call_soon(self.outputs[0].__setitem__, 0, 255)
            return self.outputs[0]

    @method(concurrent=True)
    async def concurrent(self, page):
        return await self._render(page)

    @method(max_concurrency=8, cancellable=True)
    async def limited(self, page):
        return Reply(await self._render(page))

    @method(cancellable=True)
    async def cancellable(self, page):
        return await self._render(page)

    @method
    async def plain(self, page):
        return await self._render(page)

    @method(concurrent=True)
    async def end_with(self, kind, raises):
        page = await self._render(19)
        ending = Stop(reply=page) if kind == "stop" else Blurred(page)
        if raises:
            raise ending
        return ending

    @method(concurrent=True)
    async def tell_soon(self, pid):
        asyncio.get_running_loop().call_soon(send, pid, "told")
        return ["reply"]

    @method(concurrent=True)
    async def large(self):
        return bytearray(100_000)

    @method(max_concurrency=12)
    async def row(self, way, page):
        return await WAYS[way](self._rows(page))

    @method(max_concurrency=12)
    async def prefetching_row(self, page):
        row = asyncio.create_task(nested(self._rows(page)))
        self.prefetches.append(asyncio.create_task(self._prefetch()))
        return await row

    @method(max_concurrency=12)
    async def row_with_a_spare(self, page):
        async with asyncio.TaskGroup() as group:
            spare = group.create_task(self._prefetch())
            row = await self._rows(page)
            spare.cancel()
        return row

    async def _prefetch(self):
        await asyncio.sleep(0.005)  # while the batch of its call runs
        await self._rows(255)

    @batched(4)
    async def _rows(self, pages):
        for output, page in zip(self.outputs, pages, strict=False):
            output[0] = page
        await asyncio.sleep(0.01)
        return self.outputs[: len(pages)]

    @method(concurrent=True)
    async def odd(self, what):
        return await self._odd(what)

    @method(concurrent=True)
    async def later(self):
        return await self.background

    @batched(4)
    async def _odd(self, items):
        (what,) = items
        if what in WAYS:
            return [await WAYS[what](self._odd("list"))]
        if what == "background":
            self.background = asyncio.create_task(self._odd("list"))
            await asyncio.sleep(0.01)
        return {"dict": dict.fromkeys, "set": set, "frame": Frame}.get(what, list)(items)


@asynccontextmanager
async def committing(call):
    yield
    await asyncio.sleep(0.005)


async def serve(world, role="pool", **options):
    caller, host = await world.cluster(2, **options)
    if role == "middleware":
        await host.run(host.node.around_calls, committing)
    if role == "entity":
        await host.run(host.node.entities.register, "engine", Engine)
        return caller, Engine.at(entity("engine", 1), timeout=60), None
    pid = await host.run(lambda: Engine.start(name=POOL))
    return caller, Engine.at(pid), pid


@pytest.mark.parametrize("role", ["pool", "entity", "middleware"])
@story
async def test_a_reply_is_fixed_when_its_method_returns(world, role):
    caller, engine, _ = await serve(world, role)
    for render in (engine.concurrent, engine.limited, engine.cancellable, engine.plain):
        pages = await asyncio.gather(*(caller.run(render, page) for page in range(20)))
        assert b"".join(pages) == bytes(range(20))


@pytest.mark.parametrize("role", ["pool", "entity"])
@pytest.mark.parametrize("raises", [False, True])
@story
async def test_a_refusal_and_a_last_reply_are_fixed_too(world, role, raises):
    caller, engine, _ = await serve(world, role)
    with pytest.raises(Blurred) as refused:
        await caller.run(engine.end_with, "refusal", raises)
    assert refused.value.reason == ["blurred", bytes([19])]
    assert refused.value.page == bytes([19])
    assert await caller.run(engine.end_with, "stop", raises) == bytes([19])


@pytest.mark.slow
@story
async def test_a_local_entity_may_refuse_with_a_reason_that_cannot_be_sent(world):
    class Unsure(GenServer):
        async def init(self, key):
            pass

        @method(concurrent=True)
        async def refuse(self):
            refusal = Blurred(Page(7))
            refusal.reason = float("nan")
            raise refusal

    (host,) = await world.cluster(1)
    await host.run(host.node.entities.register, "unsure", Unsure)
    with pytest.raises(Refused) as refused:
        await host.run(Unsure.at(entity("unsure", 1), timeout=60).refuse)
    assert refused.value.page == Page(7)


@pytest.mark.parametrize("options", [{}, {"concurrent": True}, {"cancellable": True}])
@story
async def test_middleware_may_complete_a_reply(world, options):
    row = {"id": None}

    class Orders(GenServer):
        @method(**options)
        async def add(self):
            return row

    @asynccontextmanager
    async def numbering(call):
        yield
        await asyncio.sleep(0.005)
        row["id"] = 7

    caller, host = await world.cluster(2)
    await host.run(host.node.around_calls, numbering)
    assert await caller.run(Orders.at(await host.run(Orders.start)).add) == {"id": 7}


@story
async def test_a_fixed_reply_keeps_its_place_among_messages_in_erlangs_form_too(world):
    async def ask():
        for request in [(Atom("tell_soon"), self_pid()), (Atom("concurrent"), 19)]:
            send(pid, (Atom("$gen_call"), (self_pid(), "tag"), request))
        return [await receive() for _ in range(3)]

    caller, _, pid = await serve(world)
    assert await caller.run(ask) == ["told", ("tag", ["reply"]), ("tag", bytes([19]))]


@story
async def test_a_fixed_reply_obeys_the_size_limit(world):
    caller, engine, _ = await serve(world, max_message=1 << 16)
    with pytest.raises(Refused, match="max_message"):
        await caller.run(engine.large)


@story
async def test_the_next_batch_overwrites_no_reply(world):
    caller, engine, _ = await serve(world)
    for way in WAYS:
        rows = await asyncio.gather(*(caller.run(engine.row, way, page) for page in range(30)))
        assert b"".join(rows) == bytes(range(30)), way


@story
async def test_an_item_of_a_background_task_overwrites_no_reply(world):
    caller, engine, _ = await serve(world)
    assert await caller.run(engine.prefetching_row, 7) == bytes([7])


@story
async def test_an_item_that_a_task_group_cancels_overwrites_no_reply(world):
    caller, engine, _ = await serve(world)
    rows = await caller.run(lambda: asyncio.gather(*map(engine.row_with_a_spare, range(12))))
    assert b"".join(rows) == bytes(range(12))


@pytest.mark.parametrize("way", ["directly", "gathered"])
@story
async def test_a_batch_does_not_wait_for_calls_that_await_it(world, way):
    """The measure is the same work in ``init``, which has no reply."""

    class Model(GenServer):
        async def init(self):
            await self.generate()

        @method(concurrent=True)
        async def generate(self):
            counting = asyncio.create_task(count_turns())
            for token in range(10):
                await WAYS[way](self._next(token))
            counting.cancel()

        @batched(4)
        async def _next(self, tokens):
            return tokens

    async def count_turns():
        turns.append(0)
        while True:
            turns[-1] += 1
            await asyncio.sleep(0)

    turns = []
    (host,) = await world.cluster(1)
    await host.run(Model.at(await host.run(Model.start)).generate)
    in_init, in_call = turns
    assert in_call == in_init


@story
async def test_a_batch_must_return_rows(world):
    caller, engine, _ = await serve(world)
    for what in ("dict", "set", "frame"):
        with pytest.raises(CallError, match=r"TypeError.*return a list"):
            await caller.run(engine.odd, what)


@story
async def test_a_batch_may_submit_items_but_not_await_them(world):
    caller, engine, _ = await serve(world)
    for way in ("directly", "in_task", "gathered", "in_group"):
        with pytest.raises(CallError, match=r"its own batch|ExceptionGroup"):
            await caller.run(engine.odd, way)
    assert await caller.run(engine.odd, "background") == "background"
    assert await caller.run(engine.later) == "list"


@story
async def test_only_calls_that_submit_one_by_one_get_a_warning(world):
    class Serial(GenServer):
        async def init(self):
            await self._same("warm-up")

        @method
        async def one(self, item):
            return await self._same(item)

        @method
        async def many(self, items):
            return await asyncio.gather(*map(self._same, items))

        @batched(4)
        async def _same(self, items):
            return items

    (host,) = await world.cluster(1)
    serial = Serial.at(await host.run(Serial.start))
    await host.run(serial.many, [1, 2])
    assert not warnings_of(world)
    assert [await host.run(serial.one, item) for item in (1, 2)] == [1, 2]
    (warning,) = warnings_of(world)
    assert "@method(max_concurrency=8)" in warning.text
