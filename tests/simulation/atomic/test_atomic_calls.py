"""An atomic call takes effect on its entity once, wherever that entity runs and whatever fails meanwhile."""

import asyncio
import logging
from dataclasses import dataclass

import pytest

from barrel_p2p import CallError, CallTimeout, Entity, Refused, Stop, call, entity, method, self_pid, send_after
from barrel_p2p.entities.atomic import caller, outgoing, replies
from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.record.record import decode
from barrel_p2p.errors import NodeDown, StaleEpoch
from barrel_p2p.process import bounded
from harness.internals import service_behind
from harness.storage.database import Database
from harness.storage.records import remember_only
from harness.stories import story

either_store = pytest.mark.parametrize("make_store", [lambda: None, Database], ids=["embedded", "database"])
either_place = pytest.mark.parametrize("is_local", [True, False], ids=["on the caller's node", "on another"])


@dataclass
class Receipt:
    balance: int


class Overdrawn(Refused):
    pass


class Account(Entity):
    kind = "account"
    events: list = None  # of all accounts of a test

    async def init(self, key: str, state: int | None = None):
        self.balance = state or 0
        self.events.append(("init", key))

    @method(atomic=True)
    async def add(self, amount: int, pause: float = 0) -> Receipt:
        self.events.append(("add", self.request_id))
        self.balance += amount
        await self.save(self.balance)
        await asyncio.sleep(pause)
        if self.balance < 0:
            raise Overdrawn("not so much")
        return Receipt(self.balance)

    @method(atomic=True)
    async def fail(self, how: str):
        if how == "untouched":
            raise Overdrawn("no")
        self.balance += 1000
        await self.save(self.balance)
        await self.remind_after("never", 1)
        match how:
            case "raise":
                raise ValueError("a fault")
            case "refuse":
                raise Overdrawn("no")
            case "stop":
                raise Stop("normal")
            case "unsendable":
                return lambda: None
            case "too large":
                return bytes(3 << 20)

    @method(atomic=True)
    async def statement(self, size: int):
        return bytes(size)

    @method(atomic=True)
    async def close(self):
        await self.save(None)
        return Stop("normal", "closed")

    @method(concurrent=True)
    async def save_later(self, seconds: float):
        await asyncio.sleep(seconds)
        await self.save(self.balance)

    @method
    async def read(self) -> int:
        return self.balance

    @method
    async def tick_in(self, seconds: float):
        send_after(seconds, self_pid(), "tick")

    async def handle_info(self, message):
        self.events.append((message, self.key))

    async def handle_reminder(self, name):
        self.events.append(("reminder", name))

    async def handoff(self):
        return self.balance


@pytest.fixture(autouse=True)
def events(monkeypatch):
    monkeypatch.setattr(Account, "events", [])
    return Account.events


def count(events, what):
    return sum(each[0] == what for each in events)


async def bank(world, store=None, size=3):
    return await world.cluster(size, lambda node: node.entities.register(Account, store=store))


def owner_and_other(hosts, key):
    name = hosts[0].node.entities.owner(Account, key)
    return next(host for host in hosts if host.name == name), next(host for host in hosts if host.name != name)


async def record_of(host, key):
    states = service_behind(host.node.entities).hosts["account"].states
    return decode(await host.run(states.store.read, "account", Key(key).row()))


@pytest.mark.slow
@either_store
@pytest.mark.parametrize("fault", ["kill", "power_off", "freeze"])
@pytest.mark.parametrize("is_stored", [False, True], ids=["in the method", "after its write"])
@story
async def test_a_call_takes_effect_once_although_its_host_dies(world, events, make_store, fault, is_stored):
    owner, caller = owner_and_other(await bank(world, make_store()), "ann")
    await caller.run(Account.ref("ann").add, 1)
    answer = caller.run(Account.ref("ann", timeout=60).add, 10, 1)
    await asyncio.sleep(0.5)
    if is_stored:
        world.cut(owner, caller, one_way=True)
        await asyncio.sleep(1)
    owner.freeze(30) if fault == "freeze" else getattr(owner, fault)()
    assert await answer == Receipt(11)
    world.heal()
    await asyncio.sleep(40)
    assert await caller.run(Account.ref("ann").read) == 11
    ids = [request_id for what, request_id in events if what == "add"][1:]
    assert len(ids) == (1 if is_stored else 2) and len(set(ids)) == 1


@pytest.mark.slow
@either_place
@pytest.mark.parametrize("how", ["raise", "refuse", "stop", "unsendable", "too large"])
@story
async def test_a_method_that_fails_leaves_nothing_in_the_record_or_in_memory(world, events, is_local, how):
    owner, other = owner_and_other(await bank(world), "ann")
    caller, ann = owner if is_local else other, Account.ref("ann")
    await caller.run(ann.add, 5)
    for _ in range(2):
        with pytest.raises(Overdrawn if how == "refuse" else CallError) as raised:
            await caller.run(ann.fail, how)
        assert not isinstance(raised.value, CallTimeout)
        assert await caller.run(ann.read) == 5
    await asyncio.sleep(20)
    assert not count(events, "reminder")


@pytest.mark.slow
@story
async def test_refusals_cost_neither_the_calls_behind_them_nor_the_timers(world, events):
    _, caller = owner_and_other(await bank(world), "ann")
    ann = Account.ref("ann", timeout=60)
    await caller.run(ann.tick_in, 20)

    async def rush(how):
        return await asyncio.gather(*(ann.fail(how) for _ in range(40)), ann.read(), return_exceptions=True)

    *refusals, balance = await caller.run(rush, "refuse")
    assert {type(each) for each in refusals} == {Overdrawn} and balance == 0
    starts = count(events, "init")
    await caller.run(rush, "untouched")
    with pytest.raises(Refused, match="wrong arguments"):
        await caller.run(ann.add)
    assert count(events, "init") == starts
    await asyncio.sleep(30)
    assert count(events, "tick") == 1
    assert not [line for line in world.log if line.level >= logging.WARNING]


@pytest.mark.slow
@either_store
@story
async def test_an_outside_id_survives_its_caller_and_a_restart_of_all_hosts(world, events, make_store):
    hosts = await bank(world, make_store())
    first = Account.ref("ann", request_id="key 1", timeout=60)
    assert await hosts[0].run(first.add, 7) == Receipt(7)
    await hosts[0].run(Account.ref("ann").add, 1)
    for host in hosts:
        host.power_off()
    for host in hosts:
        host.jump_clock(23 * 3600)
        await host.start()
    await hosts[1].run(Account.ref("ann", timeout=60).add, 1)
    assert await hosts[1].run(first.add, amount=7) == Receipt(7)
    with pytest.raises(Refused, match="'key 1' with other arguments"):
        await hosts[1].run(first.add, 8)
    assert await hosts[1].run(Account.ref("bob", request_id="key 1").add, 8) == Receipt(8)
    assert await hosts[2].run(Account.ref("ann").read) == 9 and ("add", "key 1") in events


@pytest.mark.slow
@story
async def test_the_record_of_a_hot_key_follows_its_callers_and_not_their_calls(world):
    hosts = await bank(world)

    async def add_often():
        for _ in range(30):
            await Account.ref("ann", timeout=5).add(1)
            await Account.ref("bob").add(1)

    await asyncio.gather(*(host.run(add_often) for host in hosts for _ in range(2)))
    assert len((await record_of(hosts[0], "ann")).replies) <= 12
    await asyncio.sleep(40)
    assert await hosts[0].run(Account.ref("ann").add, 1) == Receipt(181)
    assert len((await record_of(hosts[0], "ann")).replies) == 1


@story
async def test_a_rush_waits_for_room(world, monkeypatch):
    monkeypatch.setattr(replies, "MAX_PINNED", 8)
    (host,) = await bank(world, size=1)

    async def rush():
        return await asyncio.gather(*(Account.ref("ann", timeout=60).add(1) for _ in range(50)))

    assert sorted(receipt.balance for receipt in await host.run(rush)) == list(range(1, 51))


@pytest.mark.slow
@story
async def test_a_record_that_has_only_replies_is_forgotten_without_waking_its_entity(world, events):
    (host,) = await bank(world, size=1)
    await host.run(Account.ref("ann").add, 1)
    assert await host.run(Account.ref("ann").close) == "closed"
    assert await host.run(host.node.entities.state, Account, "ann") is None

    async def keys():
        return [key async for key in host.node.entities.keys(Account)]

    assert await host.run(keys) == [] and (await record_of(host, "ann")).replies
    host.jump_clock(3700)
    await asyncio.sleep(40)
    assert not (await record_of(host, "ann")).encode() and count(events, "init") == 1


@pytest.mark.parametrize("amount", [1, -100])
@story
async def test_another_task_that_saves_meanwhile_shares_the_fate_of_the_method(world, amount):
    (host,) = await bank(world, size=1)
    ann = Account.ref("ann")
    await host.run(ann.add, 5)
    saving, adding = host.run(ann.save_later, 0.5), host.run(ann.add, amount, 1)
    await asyncio.sleep(0.8)
    assert await host.run(host.node.entities.state, Account, "ann") == 5
    outcomes = await asyncio.gather(saving, adding, return_exceptions=True)
    assert [isinstance(each, CallError) for each in outcomes] == [amount < 0] * 2
    assert await host.run(ann.read) == (5 if amount < 0 else 6)


@story
async def test_a_plain_call_as_from_erlang_is_staged_too_and_leaves_no_reply(world):
    (host,) = await bank(world, size=1)
    assert await host.run(call, entity("account", "ann"), ("add", 2)) == Receipt(2)
    with pytest.raises(Overdrawn):
        await host.run(call, entity("account", "ann"), ("add", -5))
    assert await host.run(Account.ref("ann").read) == 2 and (await record_of(host, "ann")).is_bare


@story
async def test_a_host_whose_method_is_not_atomic_yet_gets_the_call_once(world):
    class Earlier(Entity):
        kind = "account"

        async def init(self, key):
            pass

        @method
        async def add(self, amount):
            return Receipt(amount)

    host = await world.start("alone", lambda node: node.entities.register(Earlier))
    assert await host.run(Account.ref("ann").add, 2) == Receipt(2)
    with pytest.raises(CallError, match="not atomic"):
        await host.run(Account.ref("ann", request_id=1).add, 2)


@story
async def test_a_call_ends_at_its_timeout_if_the_store_stays_away(world):
    store = Database()
    (host,) = await bank(world, store, size=1)
    await host.run(Account.ref("ann").add, 1)
    store.is_down, began = True, world.now
    with pytest.raises(CallTimeout, match="within 20 s, and the call may have taken effect") as raised:
        await host.run(Account.ref("ann", timeout=20).add, 1)
    assert "not sent" not in str(raised.value)
    assert 19 < world.now - began < 20.1
    answer = host.run(Account.ref("ann", timeout=None).add, 1)
    await asyncio.sleep(30)
    store.is_down = False
    assert await answer == Receipt(2)


@pytest.mark.slow
@pytest.mark.parametrize("when_full", ["wait", "drop"])
@story
async def test_a_call_is_repeated_if_a_full_mailbox_turns_it_away(world, monkeypatch, when_full):
    monkeypatch.setattr(bounded, "MAX_BYTES", 100)
    monkeypatch.setattr(Account, "max_mailbox", 2)
    monkeypatch.setattr(Account, "when_full", when_full)
    hosts = owner_and_other(await bank(world), "ann")
    ann = Account.ref("ann", timeout=60)
    await hosts[0].run(ann.add, 0)
    slow = hosts[0].run(ann.add, 0, 10)
    await asyncio.sleep(0.1)
    calls = [host.run(ann.add, 1) for host in hosts for _ in range(5)]
    await asyncio.sleep(8)
    calls += [host.run(ann.add, 1) for host in hosts for _ in range(5)]
    _, *receipts = await asyncio.gather(slow, *calls)
    assert sorted(receipt.balance for receipt in receipts) == list(range(1, 21))


@pytest.mark.slow
@story
async def test_a_hot_key_goes_on_when_all_its_calls_have_been_repeated(world, monkeypatch):
    monkeypatch.setattr(replies, "MAX_PINNED", 8)
    owner, caller = owner_and_other(await bank(world), "ann")
    await caller.run(Account.ref("ann").add, 0)
    adding = asyncio.gather(*(caller.run(Account.ref("ann", timeout=60).add, 1, 0.1) for _ in range(30)))
    await asyncio.sleep(0.05)
    owner.kill()
    assert sorted(receipt.balance for receipt in await adding) == list(range(1, 31))


@pytest.mark.slow
@story
async def test_an_early_copy_does_not_run_after_its_reply_was_forgotten(world, events):
    class Stateless(Entity):
        kind = "account"

        async def init(self, key):
            pass

        @method(atomic=True)
        async def note(self, what):
            events.append(what)

    rows, stores = {}, {}
    hosts = await world.cluster(
        3, lambda node: node.entities.register(Stateless, store=stores.setdefault(node.name, Database(rows)))
    )
    owner, caller = owner_and_other(hosts, "ann")
    await caller.run(Stateless.ref("bob").note, "begins with records")
    await asyncio.sleep(1)
    ann, stores[owner.name].is_cut = Stateless.ref("ann", timeout=60), True
    noting = caller.run(ann.note, "first")
    await asyncio.sleep(0.1)
    for host in hosts:
        if host is not owner:
            world.cut(owner, host)
    await noting
    await caller.run(ann.note, "second")
    stores[owner.name].is_cut = False
    await asyncio.sleep(10)
    assert events[1:] == ["first", "second"]


@pytest.mark.slow
@story
async def test_a_full_record_keeps_its_replies_on_a_host_whose_clock_is_ahead(world, monkeypatch):
    monkeypatch.setattr(replies, "MAX_PINNED", 4)
    hosts = await bank(world, size=5)
    owner, caller = owner_and_other(hosts, "ann")
    other = next(host for host in hosts if host not in (owner, caller))
    await caller.run(Account.ref("ann").add, 0)
    for host in set(hosts) - {owner}:
        host.jump_clock(1800)
    adding = asyncio.gather(*(caller.run(Account.ref("ann", timeout=60).add, 1, 0.2) for _ in range(4)))
    await asyncio.sleep(0.1)
    world.cut(owner, caller, one_way=True)
    await asyncio.sleep(1)
    caller.freeze(8)
    owner.kill()
    await other.run(Account.ref("ann", timeout=200).add, 10)
    await adding
    assert await caller.run(Account.ref("ann").read) == 14


@pytest.mark.parametrize("how", ["raise", "refuse"])
@story
async def test_a_method_that_fails_runs_once_although_terminate_tries_to_save(world, events, monkeypatch, how):
    async def terminate(self, reason):
        try:
            await self.save(self.balance)
        except StaleEpoch as error:
            await asyncio.sleep(0.1)
            events.append(("cleaned up", str(error)))

    monkeypatch.setattr(Account, "terminate", terminate)
    (host,) = await bank(world, size=1)
    with pytest.raises(CallError, match="a fault" if how == "raise" else "no$"):
        await host.run(Account.ref("ann").fail, how)
    assert events[1:] == [("cleaned up", "entity('account', 'ann') can't save here, because an atomic call has failed")]
    assert await host.run(Account.ref("ann").read) == 0


@pytest.mark.slow
@pytest.mark.parametrize("pause", [1, 8], ids=["finishes", "is interrupted"])
@story
async def test_a_call_takes_effect_once_while_its_host_stops(world, pause):
    hosts = await world.cluster(3, lambda node: node.entities.register(Account, drain_timeout=5))
    owner, caller = owner_and_other(hosts, "ann")
    adding = [caller.run(Account.ref("ann", timeout=60).add, 1, pause) for _ in range(2)]
    await asyncio.sleep(0.5)
    await owner.stop()
    assert await asyncio.gather(*adding) in ([Receipt(1), Receipt(2)], [Receipt(2), Receipt(1)])
    assert await caller.run(Account.ref("ann").read) == 2


def test_mistakes_are_named():
    with pytest.raises(TypeError, match="neither concurrent nor a stream"):
        method(atomic=True, concurrent=True)(Account.handle_info)
    with pytest.raises(TypeError, match=r"Account\.read would ignore the request_id"):
        Account.ref("ann", request_id=1).read()
    for request_id in object(), "":
        with pytest.raises(ValueError, match="request_id"):
            Account.ref("ann", request_id=request_id)
    with pytest.raises(AttributeError, match="only within"):
        _ = Account().request_id


@pytest.mark.slow
@pytest.mark.parametrize("has_run", [True, False], ids=["it has run the method", "it has met the stored reply"])
@pytest.mark.parametrize("restarts", [False, True], ids=["in one process", "in two"])
@story
async def test_a_caller_keeps_its_reply_when_another_one_with_its_id_is_done(world, monkeypatch, has_run, restarts):
    remember_only(monkeypatch, 2)
    owner, other = owner_and_other(await bank(world), "ann")
    send, may_repeat = caller.gen_call, False

    async def lose_replies(kind, to, request, timeout, runtime, names):
        reply = await send(kind, to, request, timeout, runtime, names)
        if runtime.name != other.name or may_repeat:
            return reply
        while not may_repeat:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        raise NodeDown("noconnection")

    monkeypatch.setattr(caller, "gen_call", lose_replies)
    add = Account.ref("ann", request_id="order", timeout=60).add
    if not has_run:
        await owner.run(add, 1)
    waiting = other.run(add, 1)
    await asyncio.sleep(1)
    if restarts:
        await owner.run(owner.node.entities.restart, Account, "ann")
    assert await owner.run(add, 1) == Receipt(1)
    for number in range(5):
        await owner.run(Account.ref("ann", request_id=number).add, 0)
    may_repeat = True
    assert await waiting == Receipt(1)
    if restarts:  # An acknowledgement that no write has followed ends with its process.
        await asyncio.sleep(60 + outgoing.MARGIN_S)
    await other.run(Account.ref("ann", request_id="next").add, 0)
    assert len((await record_of(owner, "ann")).replies) == 2


@story
async def test_an_id_with_very_many_callers_is_pinned_until_their_timeouts(world, monkeypatch):
    remember_only(monkeypatch, 1)
    (host,) = await bank(world, size=1)
    add = Account.ref("ann", timeout=5, request_id="order").add
    await asyncio.gather(*(host.run(add, 1) for _ in range(5 * replies.MAX_CALLERS)))
    (reply,) = (await record_of(host, "ann")).replies.values()
    assert len(reply.callers) <= replies.MAX_CALLERS
    for number, (pause, kept) in enumerate([(0, 2), (20, 1)]):
        await asyncio.sleep(pause)
        await host.run(Account.ref("ann", request_id=number).add, 0)
        assert len((await record_of(host, "ann")).replies) == kept


@story
async def test_an_atomic_call_that_took_effect_does_not_say_not_sent(world):
    store, paid = Database(), []

    class Account(Entity):
        kind = "account"

        async def init(self, key, state=None):
            if state:
                raise ConnectionError("a service that init needs is away")

        @method
        async def ping(self) -> None: ...

        @method(atomic=True)
        async def pay(self) -> None:
            await self.save(1)
            paid.append(1)

    first, second, caller = await world.cluster(3)
    for each in first, second:
        await each.run(each.node.entities.register, Account, Account, store=store)
    await asyncio.sleep(5)  # The key must not move after the ping, or the caller would have to look for it.
    await caller.run(Account.ref(1, timeout=60).ping)
    host = first if await first.run(first.node.entities.running, "account") else second
    world.cut(host, caller, one_way=True)  # The reply is lost.
    call = caller.run(Account.ref(1, timeout=60).pay)
    await asyncio.sleep(0.3)
    host.kill()
    world.heal()
    with pytest.raises(CallError) as error:
        await call
    assert paid == [1]
    assert "not sent" not in str(error.value)
    assert "may have taken effect" in str(error.value)
