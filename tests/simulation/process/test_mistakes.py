"""A mistake in a server gets a message with its remedy, and an observer sees a server that hangs or can't start."""

import abc
import asyncio
import time
from typing import Protocol, runtime_checkable

import pytest

from barrel_p2p import Atom, ChildSpec, GenServer, NoProc, Pid, Supervisor, cast, cast_method, method, stop, via
from barrel_p2p.observe import health, tables
from barrel_p2p.observe.crawl import Source, crawl
from harness.logs import BLOCKED_LOOP, logged, warnings_of
from harness.stories import story


class Rates(GenServer):
    async def init(self, faults=()):
        if faults:
            raise OSError(*faults)

    @method
    async def today(self):
        await asyncio.sleep(10_000)


class Constructed(GenServer):
    def __init__(self, size):
        self.size = size


class WithDefault(GenServer):
    def __init__(self, size=1):
        self.size = size


@story
async def test_each_mistake_names_its_remedy(world):
    async def program():
        with pytest.raises(TypeError, match="async def init"):
            await Constructed.start(5)
        await WithDefault.start()
        with pytest.raises(TypeError, match=r"WithDefault would ignore .*async def init"):
            await WithDefault.start(5)

        pid = await Rates.start(name=via("pool", "rates"))
        with pytest.raises(AttributeError, match=r"at\(pid\)\.today"):
            await pid.today()
        assert "today" not in dir(pid)

        with pytest.raises(TypeError, match="cast_method"):
            cast(Rates.at(pid).today, ())
        cast(pid, "today")
        with pytest.raises(NoProc, match="Did you mean 'rates'"):
            await Rates.at(via("pool", "rate")).today()
        await asyncio.sleep(1)
        assert warnings_of(world, "write cast_method(Rates.at")

    (host,) = await world.cluster(1)
    await host.run(program)


def test_a_pid_fits_no_protocol_of_a_server():
    @runtime_checkable
    class HasRates(Protocol):
        async def today(self): ...

    assert isinstance(Rates.at("rates"), HasRates)
    assert not isinstance(Pid(Atom("shop@host"), 1, 0, 1), HasRates)


async def test_an_abstract_server_gets_no_advice_about_arguments():
    class Feed(GenServer, abc.ABC):
        @abc.abstractmethod
        def fetch(self): ...

    with pytest.raises(TypeError, match="abstract") as refusal:
        await Feed.start()
    assert "async def init" not in str(refusal.value)


@story
async def test_an_observer_sees_where_a_server_waits(world):
    async def program():
        cast_method(Rates.at(await Rates.start(name="rates")).today)
        await asyncio.sleep(1)
        return await crawl(Source.within(host.node), 1)

    (host,) = await world.cluster(1)
    cluster = await host.run(program)
    rows = tables.processes([(cluster.seen[host.name], {})], "name", ours=False)
    (state,) = [row[-1] for row in rows if row[1] == "rates"]
    assert state.startswith("working at test_mistakes.py:") and state.endswith("in Rates.today")


@pytest.mark.slow
@pytest.mark.parametrize("max_backoff", [5, 600])
@story
async def test_a_child_is_a_problem_while_its_restarts_fail(world, max_backoff):
    async def is_listed():
        return "the bank is closed" in str(health.problems(await crawl(Source.within(host.node), 1)))

    async def program():
        faults = []
        await Supervisor.start_link([ChildSpec("rates", (Rates, (faults,)), name="rates", max_backoff=max_backoff)])
        faults.append("the bank is closed")
        await stop("rates")
        for _ in range(15):
            await asyncio.sleep(100)
            assert await is_listed()
        faults.clear()
        await asyncio.sleep(max_backoff + 301)
        assert not await is_listed()

    (host,) = await world.cluster(1)
    await host.run(program)


@story
async def test_real_time_blocks_no_simulated_node(world):
    class Sleeper(GenServer):
        @method
        async def nap(self):
            time.sleep(0.25)  # noqa: ASYNC251

    async def program():
        await Sleeper.at(await Sleeper.start()).nap()
        await asyncio.sleep(1)

    (host,) = await world.cluster(1)
    await host.run(program)
    assert not logged(world, BLOCKED_LOOP)
