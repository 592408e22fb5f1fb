"""The five rules of ``docs/reference/atomic.md``."""

import asyncio
import threading
from collections import namedtuple
from dataclasses import field, make_dataclass

import msgspec
import pydantic
import pytest

from barrel_p2p import (
    CallError,
    CallTimeout,
    Entity,
    NotInProcess,
    Overloaded,
    Refused,
    StateUnavailable,
    Stop,
    idempotency_key,
    method,
    sendable,
)
from barrel_p2p.entities.atomic import caller, replies, wire
from barrel_p2p.entities.atomic.arguments import normal_digest
from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.record.record import HOLD_S, decode
from barrel_p2p.servers.methods import methods_of
from harness.internals import service_behind
from harness.logs import logged
from harness.storage.records import remember_only
from harness.stories import story


class SoldOut(Refused):
    pass


class Stock(Entity):
    kind = "stock"

    async def init(self, key, state=None):
        self.count = state or 0

    @method(atomic=True)
    async def add(self, amount, note="", *, padding=0):
        if self.count + amount < 0:
            raise SoldOut("sold out")
        self.count += amount
        await self.save(self.count)
        return bytes(padding) or self.count


class Job(Entity):
    """Each test gives it a ``work``, which runs as an atomic method or as a reminder."""

    kind = "job"

    async def init(self, key, state=None):
        pass

    @method(atomic=True)
    async def now(self):
        return await self.work()

    @method(atomic=True)
    async def later(self):
        await self.remind_after("work", 0)

    async def handle_reminder(self, name):
        await self.work()


async def shop(world, work=None, size=1):
    job = type("Job", (Job,), {"work": work})
    hosts = await world.cluster(size, lambda node: [node.entities.register(kind) for kind in (Stock, job)])
    return hosts[0] if size == 1 else hosts


def tea(request_id=None, timeout=5):
    return Stock.ref("tea", request_id=request_id, timeout=timeout)


async def pinned(host, at_least_s=1):
    store = service_behind(host.node.entities).hosts["stock"].states.store
    record = decode(await host.run(store.read, "stock", Key("tea").row()))
    return sum(reply.pinned_s >= at_least_s for reply in record.replies.values())


@pytest.mark.parametrize("how", ["now", "later"])
@story
async def test_a_key_is_the_same_in_a_second_run_and_differs_otherwise(world, how):
    runs = []

    async def work(self):
        runs.append((idempotency_key(), idempotency_key("a", "b"), idempotency_key("ab")))
        if len(runs) % 2:
            raise Stop("shutdown") if how == "now" else Refused("not yet")

    host = await shop(world, work)
    for key, request_id in (1, "x"), (2, "x"), (1, "y"), (1, None), (1, None):
        await host.run(getattr(Job.ref(key, request_id=request_id), how))
        await asyncio.sleep(3)
    assert runs[::2] == runs[1::2] and len({key for run in runs for key in run}) == 15
    with pytest.raises(NotInProcess, match="only within"):
        await host.run(idempotency_key)


@story
async def test_a_key_has_no_scope(world):
    keys = []

    async def work(self):
        keys.append(idempotency_key())
        await tea(keys[-1]).add(1)

    host = await shop(world, work)
    for key in 1, 2:
        await host.run(Job.ref(key, request_id="same").later)
        await asyncio.sleep(60)
    assert [await host.run(tea(key).add, 1) for key in keys] == [1, 2]


@pytest.mark.parametrize("make_id", [idempotency_key, lambda: "own", lambda: None], ids=["key", "own id", "no id"])
@pytest.mark.parametrize("in_task", [False, True])
@story
async def test_an_atomic_method_cannot_call_one_of_another_entity(world, make_id, in_task):
    async def work(self):
        await self.save("placed")
        adding = tea(make_id()).add(1)
        await (asyncio.ensure_future(adding) if in_task else adding)

    host = await shop(world, work)
    with pytest.raises(CallError, match=r"TypeError.*Use an outbox.*remind_after"):
        await host.run(Job.ref(1).now)
    assert [await host.run(host.node.entities.state, *each) for each in [(Job, 1), (Stock, "tea")]] == [None, None]


@pytest.mark.slow
@story
async def test_a_retry_is_refused_only_if_its_arguments_differ(world):
    host = await shop(world)
    assert await host.run(tea("id").add, 1, "") == 1
    await host.run(tea().add, 1)
    await host.restart()
    assert await host.run(tea("id").add, 1) == await host.run(tea("id").add, padding=0, amount=1) == 1
    with pytest.raises(Refused) as raised:
        await host.run(tea("id").add, 1, "a note")
    assert raised.value.reason == "request_id_reused"
    host.disk.full = True
    with pytest.raises(StateUnavailable):
        await host.run(tea("new").add, 1)
    with pytest.raises(StateUnavailable):
        await host.run(tea("id").add, 1)


@pytest.mark.parametrize("library", ["dataclasses", "msgspec", "pydantic"])
def test_a_new_field_counts_only_if_it_differs_from_its_default(library):
    def digest_with(size, **values):
        factory = {"dataclasses": field, "msgspec": msgspec.field, "pydantic": pydantic.Field}[library]
        fields = [("amount", int, 0), ("unit", str, "kg"), ("tags", list, factory(default_factory=list))][:size]
        if library == "pydantic":
            kind = pydantic.create_model("Line", **{name: (hint, default) for name, hint, default in fields})
        else:
            kind = (msgspec.defstruct if library == "msgspec" else make_dataclass)("Line", fields)
        line = sendable(f"Rules.Line.{library}")(kind)(**values)
        return normal_digest(methods_of(Stock)["add"], ("add", {"lines": [line]}))

    assert digest_with(1, amount=5) == digest_with(2, amount=5, unit="kg") == digest_with(3, amount=5)
    assert len({digest_with(3, amount=5), digest_with(3, amount=6), digest_with(3, amount=5, tags=[1])}) == 3


@pytest.mark.parametrize("is_registered", [False, True])
def test_a_new_field_of_a_named_tuple_counts_only_if_it_differs_from_its_default(is_registered):
    def digest_with(size, *values):
        kind = namedtuple("Line", ["amount", "unit", "note"][:size], defaults=["kg", ""][: size - 1])

        class Order(Entity):
            @method(atomic=True)
            async def add(self, lines: list[kind]): ...

        line = sendable("Rules.Row")(kind)(*values) if is_registered else tuple(kind(*values))
        return normal_digest(methods_of(Order)["add"], ("add", [line]))

    assert digest_with(1, 5) == digest_with(2, 5) == digest_with(3, 5, "kg")
    assert len({digest_with(3, 5), digest_with(3, 5, "g"), digest_with(3, 5, "kg", "g")}) == 3


@pytest.mark.slow
@story
async def test_a_reply_is_held_until_its_reminder_has_finished_and_blocks_no_other_caller(world, monkeypatch):
    remember_only(monkeypatch, 2)
    for limit in "MAX_PINNED", "MAX_HELD":
        monkeypatch.setattr(replies, limit, 2)
    may_finish = False

    async def work(self):
        await tea(idempotency_key()).add(1)
        if not may_finish:
            raise Refused("not yet")

    host = await shop(world, work)
    for key in 1, 2, 3:
        await host.run(Job.ref(key).later)
    await asyncio.sleep(20)
    host.jump_clock(23 * 3600)
    await host.restart()
    assert [await host.run(tea(number).add, 0) for number in range(5)] == [2] * 5
    may_finish = True
    await asyncio.sleep(90)
    assert await pinned(host, HOLD_S) == 0 and await host.run(tea().add, 0) == 3


@story
async def test_one_run_may_make_more_calls_with_its_own_ids_than_a_key_can_hold(world, monkeypatch):
    monkeypatch.setattr(replies, "MAX_HELD", 2)

    async def work(self):
        counts.extend([await tea(f"line {number}").add(1) for number in range(4)])

    counts = []
    await (await shop(world, work)).run(Job.ref(1).later)
    await world.until(lambda: counts, 30)
    assert counts == [1, 2, 3, 4]


@pytest.mark.parametrize("amount", [1, -1], ids=["answered", "refused"])
@story
async def test_a_late_call_of_a_replaced_process_has_no_effect(world, monkeypatch, amount):
    remember_only(monkeypatch, 1)
    send, delayed = caller.gen_call, []

    async def delay_first(kind, to, request, *rest):
        if to.name[0] == "stock" and not delayed:
            delayed.append((kind, to, request, *rest))
            await asyncio.Future()
        return await send(kind, to, request, *rest)

    async def work(self):
        await asyncio.gather(tea(idempotency_key()).add(amount), return_exceptions=True)

    monkeypatch.setattr(caller, "gen_call", delay_first)
    host = await shop(world, work)
    await host.run(Job.ref(1).later)
    await world.until(lambda: delayed)
    await host.run(host.node.entities.restart, Job, 1)
    await asyncio.sleep(5)
    *_, count = [await host.run(tea(number).add, 10) for number in range(3)]
    await asyncio.gather(host.run(send, *delayed[0]), return_exceptions=True)
    assert await host.run(tea().add, 0) == count == 30 + max(amount, 0)


@pytest.mark.slow
@story
async def test_a_caller_knows_the_refusals_of_a_host_by_their_codes(world, monkeypatch):
    monkeypatch.setattr(wire, "_code_in_0_14", lambda _: None)
    host = await shop(world)
    client = await world.client(contact_nodes=[host.name], max_message=1 << 18)
    await client.run(tea("once").add, 1)
    for member in host, client:
        with pytest.raises(Refused) as raised:
            await member.run(tea("once").add, 2)
        assert (type(raised.value), raised.value.reason) == (Refused, "request_id_reused")
    with pytest.raises(CallError, match="the reply was not sent") as raised:
        await client.run(tea(timeout=60).add, 1, padding=600_000)
    assert type(raised.value) is CallError
    client.kill()
    client = await world.client(contact_nodes=[host.name])
    for member in host, client:
        with pytest.raises(Overloaded, match="has no room for another reply"):
            await member.run(tea().add, 1)


@pytest.mark.parametrize("end", ["waits", "stops", "dies"])
@story
async def test_a_caller_acknowledges_without_a_further_call(world, end):
    host = await shop(world)
    client = await world.client(contact_nodes=[host.name])
    await client.run(tea(timeout=60).add, 1, padding=600_000)
    if end == "dies":
        client.kill()
        with pytest.raises(Overloaded, match="too many of its calls"):
            await host.run(tea().add, 1)
    else:
        await (client.stop() if end == "stops" else asyncio.sleep(2))
        assert await pinned(host) == 0


@pytest.mark.slow
@story
async def test_a_paused_caller_sends_nothing_after_its_deadline(world):
    runs = []

    async def work(self):
        runs.append(world.now)
        raise Stop("shutdown")

    host = await shop(world, work)
    client = await world.client(contact_nodes=[host.name])
    for delay in 0.01, 0.03, 0.1, 0.5, 2:
        call, began = client.run(Job.ref(1, timeout=5).now), world.now
        await asyncio.sleep(delay)
        client.block(6)
        with pytest.raises(CallTimeout):
            await call
        await asyncio.sleep(1)
        assert all(at < began + 5 for at in runs)
    assert runs


@pytest.mark.parametrize("reason", ["normal", "shutdown"])
@story
async def test_returning_stop_without_a_reply_commits(world, reason):
    runs = []

    async def work(self):
        runs.append(self.key)
        await self.save("closed")
        return Stop(reason)

    host = await shop(world, work)
    for _ in range(2):
        with pytest.raises(CallError) as raised:
            await host.run(Job.ref(1, request_id="close").now)
        assert type(raised.value) is CallError and str(raised.value.reason) == reason
    assert runs == [1] and await host.run(host.node.entities.state, Job, 1) == "closed"


@pytest.mark.slow
@story
async def test_an_attribute_that_makes_refusals_slow_is_named_once(world, monkeypatch):
    async def init(self, key, state=None):
        self.count, self.lock = 0, threading.Lock()

    monkeypatch.setattr(Stock, "init", init)
    host = await shop(world)
    for _ in range(4):
        with pytest.raises(SoldOut):
            await host.run(tea().add, -1)
    assert len(logged(world, "because self.lock can")) == 1
