"""The log, the metrics and the list of problems say which entity is sick."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest

from barrel_p2p import CallError, Entity, Refused, cast, entity, exit, method, self_pid
from barrel_p2p.entities.hosting.problems import LISTED_S, MAX_LINES, MAX_LISTED
from barrel_p2p.entities.service import EntitiesService
from harness.internals import service_of
from harness.logs import warnings_of
from harness.stories import story


async def ask_the_bank():
    await asyncio.Event().wait()


class Account(Entity):
    kind = "account"

    async def init(self, key, state=None):
        self.total = state or 0
        if key == "hangs in init" and Account.bank_is_down:
            await ask_the_bank()
        if key == "fails in init":
            raise ValueError("no such customer")

    @method
    async def add(self, amount: int, seconds: float = 0) -> int:
        if amount < 0:
            raise Refused("no debts")
        await asyncio.sleep(seconds)
        self.total += amount
        return self.total

    @method
    async def store(self) -> None:
        await self.save(self.total)

    @method
    async def bill(self) -> None:
        raise KeyError("monthly")

    @method
    async def hang(self) -> None:
        await ask_the_bank()

    @method
    async def lines(self) -> AsyncIterator[int]:
        await ask_the_bank()
        yield 1

    @method(concurrent=True)
    async def watch(self, seconds: float) -> float:
        await asyncio.sleep(seconds)
        return 1 / seconds

    @method
    async def pid(self):
        return self_pid()

    @method
    async def remind(self) -> None:
        await self.remind_after("dun", 1)

    async def handle_reminder(self, name):
        if Account.bank_is_down:
            raise ConnectionError("the bank is down")

    async def handle_cast(self, request):
        pass

    async def handoff(self):
        return self.total


@pytest.fixture(autouse=True)
def bank_is_down():
    Account.bank_is_down = True


async def hosts_of(world, size=1):
    hosts = await world.cluster(size, lambda node: node.entities.register(Account))
    await world.until(lambda: all(host.node.ready for host in hosts))
    await asyncio.sleep(3)
    return hosts


async def ask(host, key, name, *arguments, timeout=5):
    async def work():
        with contextlib.suppress(CallError, Refused, TimeoutError):
            return await getattr(Account.ref(key, timeout=timeout), name)(*arguments)

    return await host.run(work)


def series(host, name):
    return dict(host.node.telemetry.metrics()[f"barrel_p2p.entity.{name}"].series)


def problems(host):
    health = service_of(host.node, EntitiesService).hosts["account"].health
    return {(each.what, each.key.term, each.method): each for each in health.problems()}


def lines(world):
    return [line.text for line in warnings_of(world)]


@story
async def test_calls_are_counted_by_method_and_outcome(world):
    (host,) = await hosts_of(world)
    await ask(host, "ann", "add", 1)
    await ask(host, "ann", "add", -1)
    await asyncio.gather(ask(host, "ann", "add", 1, 3), ask(host, "ann", "add", 1, timeout=1))
    await ask(host, "ann", "watch", 2)
    await ask(host, "ann", "store")
    await ask(host, "ann", "watch", 0)
    await ask(host, "bob", "bill")
    await ask(host, "fails in init", "store")

    async def tell():
        cast(entity("account", "bob"), "hello")

    await host.run(tell)
    await asyncio.sleep(1)
    assert {values[1:]: count for values, count in series(host, "calls").items() if count} == {
        ("add", "ok"): 2,
        ("add", "refused"): 1,
        ("add", "dropped"): 1,
        ("init", "crashed"): 1,
        ("watch", "ok"): 1,
        ("watch", "crashed"): 1,
        ("store", "ok"): 1,
        ("bill", "crashed"): 1,
        ("handle_cast", "ok"): 1,
    }
    durations = series(host, "call.duration")
    assert durations["account", "add"].total == pytest.approx(3, abs=0.1)
    assert durations["account", "watch"].total == pytest.approx(2, abs=0.1), "a concurrent call lasts until its end"
    assert series(host, "save.duration")["account", "ok"].count == 1
    assert series(host, "starts") == {("account", "ok"): 3, ("account", "failed"): 1}
    assert series(host, "crashes") == {("account",): 2}


@pytest.mark.slow
@story
async def test_repeated_crashes_are_counted_and_then_forgotten(world):
    (host,) = await hosts_of(world)
    for _ in range(30):
        await ask(host, "ann", "bill")
        await asyncio.sleep(1)
    (first,) = lines(world)
    assert first.startswith("account 'ann' crashed in Account.bill: KeyError('monthly')")
    assert problems(host)["crashing", "ann", "bill"].count == 30
    await asyncio.sleep(LISTED_S)
    assert lines(world) == [first, f"29 more times within 60 s: {first}"]
    assert not problems(host)


@pytest.mark.slow
@story
async def test_many_sick_keys_fill_neither_the_log_nor_the_list(world):
    (host,) = await hosts_of(world)
    await asyncio.gather(*(ask(host, key, "bill") for key in range(MAX_LISTED + 20)))
    assert (len(lines(world)), len(problems(host))) == (MAX_LINES, MAX_LISTED)
    await asyncio.sleep(61)
    assert f"{MAX_LISTED + 20 - MAX_LINES} more reports of 'crashing' in bill" in lines(world)[-1]


@story
async def test_an_exit_signal_is_a_crash(world):
    (host,) = await hosts_of(world)
    pid = await ask(host, "ann", "pid")

    async def end():
        exit(pid, "gone_wrong")

    await host.run(end)
    await asyncio.sleep(1)
    assert lines(world) == ["account 'ann' has ended in or after pid: gone_wrong"]
    assert series(host, "crashes") == {("account",): 1}


@story
async def test_a_stuck_method_is_reported_once_with_its_stack(world):
    (host,) = await hosts_of(world)

    async def read():
        async for _ in Account.ref("streams", timeout=None).lines():
            pass

    reading = asyncio.ensure_future(host.run(read))
    await asyncio.gather(
        ask(host, "ann", "hang"),
        ask(host, "hangs in init", "store"),
        ask(host, "concurrent", "watch", 40, timeout=60),
        ask(host, "slow", "add", 1, 8, timeout=60),
    )
    stuck = {("stuck", "ann", "hang"), ("stuck", "hangs in init", "init"), ("stuck", "streams", "lines")}
    assert set(problems(host)) == stuck
    assert series(host, "stuck") == {("account",): 3}
    assert len(lines(world)) == 3
    for _, key, name in stuck:
        (line,) = [line for line in lines(world) if line.startswith(f"account {key!r} is stuck in {name} ")]
        assert f"in Account.{name}\n" in line
        assert line.endswith("in ask_the_bank")
        assert "`barrel entities restart` ends it" in line
    reading.cancel()


@pytest.mark.slow
@story
async def test_a_method_that_waits_for_the_store_is_not_to_be_restarted(world):
    hosts = await hosts_of(world, 3)
    await ask(hosts[0], "ann", "store")
    (owner,) = [host for host in hosts if ("account", "store", "ok") in series(host, "calls")]
    for host in hosts:
        if host is not owner:
            host.power_off()
    await ask(owner, "ann", "store", timeout=15)
    (line,) = [line for line in lines(world) if "is stuck in store" in line]
    assert "Its store doesn't answer, so a restart wouldn't help" in line


@story
async def test_an_overloaded_entity_is_listed(world):
    (host,) = await hosts_of(world)
    calls = []
    for _ in range(100):
        calls.append(asyncio.ensure_future(ask(host, "hot", "add", 1, 0.2, timeout=1)))
        await asyncio.sleep(0.05)
    await asyncio.gather(*calls)
    assert set(problems(host)) == {("overloaded", "hot", "add")}
    assert series(host, "calls")["account", "add", "shed"] > 0


@story
async def test_a_failing_reminder_stays_listed_after_it_has_returned(world):
    (host,) = await hosts_of(world)
    await ask(host, "ann", "remind")
    await world.until(lambda: series(host, "reminder.failures").get(("account",), 0) >= 2)
    assert set(problems(host)) == {("reminder fails", "ann", "handle_reminder")}
    await world.until(lambda: series(host, "call.failures")["account", "crashed"] == 2)
    assert "account 'ann' failed in handle_reminder('dun'): ConnectionError('the bank is down')" in lines(world)
    Account.bank_is_down = False
    await world.until(lambda: all(each.is_over for each in problems(host).values()))
    assert series(host, "reminder.delay")["account",].count >= 3
    await asyncio.sleep(300)
    assert set(problems(host)) == {("reminder fails", "ann", "handle_reminder")}
    await asyncio.sleep(LISTED_S - 300)
    assert not problems(host)


@story
async def test_each_call_that_fails_in_init_is_counted_once(world):
    hosts = await hosts_of(world, 2)
    await asyncio.gather(*(ask(host, "fails in init", "store") for host in hosts for _ in range(5)))
    assert sum(series(host, "calls").get(("account", "init", "crashed"), 0) for host in hosts) == 10


@pytest.mark.slow
@pytest.mark.parametrize("asked", range(2))
@story
async def test_a_failing_reminder_is_not_listed_after_its_key_was_deleted(world, asked):
    hosts = await hosts_of(world, 2)
    await ask(hosts[0], "ann", "remind")
    await asyncio.sleep(100)
    assert any(map(problems, hosts))
    await hosts[asked].run(lambda: hosts[asked].node.entities.delete(Account, "ann", reminders=True))
    await world.until(lambda: not any(map(problems, hosts)), within=1)


@pytest.mark.slow
@story
async def test_a_restart_ends_a_stuck_method_and_keeps_the_state(world):
    hosts = await hosts_of(world, 3)
    first = hosts[0]
    for host in hosts:
        key = next(key for key in range(99) if first.node.entities.owner(Account, key) == host.name)
        await ask(first, key, "add", 5)
        await ask(first, key, "store")
        hung = asyncio.ensure_future(ask(first, key, "hang", timeout=600))
        await asyncio.sleep(1)
        waiting = asyncio.ensure_future(ask(first, key, "add", 1, timeout=600))
        await asyncio.sleep(15)
        assert set(problems(host)) == {("stuck", key, "hang")}
        assert await first.run(first.node.entities.restart, Account, key) is True
        assert (await hung, await waiting) == (None, 6)
        assert not problems(host)
    assert await first.run(first.node.entities.restart, Account, "nobody") is False


@story
async def test_a_restart_ends_a_stuck_init(world):
    (host,) = await hosts_of(world)
    waiting = asyncio.ensure_future(ask(host, "hangs in init", "add", 1, timeout=600))
    await asyncio.sleep(15)
    Account.bank_is_down = False
    assert await host.run(host.node.entities.restart, Account, "hangs in init") is True
    assert await waiting == 1
