"""Concurrent calls keep their order with all else, whether or not Python can start their tasks eagerly."""

import asyncio
import sys
from contextvars import ContextVar

import pytest

from barrel_p2p import CallError, GenServer, method
from barrel_p2p.process.process import REDUCTIONS
from barrel_p2p.servers.call_tasks import HAS_EAGER_TASKS
from barrel_p2p.testing import LocalCluster

pytestmark = pytest.mark.newest_python

variable = ContextVar("variable", default=None)


class Runner(GenServer):
    @method(concurrent=True)
    async def beside(self, function, *arguments):
        return await function(*arguments)

    @method(max_concurrency=2)
    async def limited(self, function, *arguments):
        return await function(*arguments)

    @method
    async def alone(self, function, *arguments):
        return await function(*arguments)

    @method(concurrent=True)
    async def continues(self, log, number):
        log.append(number)
        self.continue_((log, -number))

    async def handle_continue(self, argument):
        log, number = argument
        log.append(number)


class Log(list):
    async def note(self, what):
        self.append(what)


async def start(cluster):
    await cluster.node("alice")
    return Runner.at(await Runner.start(), timeout=None), Log()


async def test_calls_begin_and_are_answered_in_their_order(cluster):
    async def ask(number):
        await runner.beside(log.note, number)
        answered.append(number)

    runner, log = await start(cluster)
    answered = []
    await asyncio.gather(*map(ask, range(20)))
    assert log == answered == list(range(20))
    log.clear()
    methods = [runner.beside] * 2 + [runner.limited] * 4 + [runner.alone]
    await asyncio.gather(*(methods[number % 7](log.note, number) for number in range(30)))
    assert log == list(range(30))


async def test_a_continuation_runs_before_the_next_call(cluster):
    runner, log = await start(cluster)
    await asyncio.gather(*(runner.continues(log, number) for number in (1, 2, 3)))
    assert log == [1, -1, 2, -2, 3, -3]


@pytest.mark.parametrize("crashing", [0, 3])
async def test_at_most_one_call_begins_after_a_crash(cluster, crashing):
    async def work(number):
        log.append(number)
        return 1 / (number - crashing)

    runner, log = await start(cluster)
    results = await asyncio.gather(*(runner.beside(work, number) for number in range(20)), return_exceptions=True)
    assert [type(each) for each in results[: crashing + 1]] == [float] * crashing + [CallError]
    assert max(log) <= crashing + 1


async def test_a_call_that_another_has_cancelled_learns_that_before_the_next_begins(cluster):
    tasks = []

    async def search():
        tasks.append(asyncio.current_task())
        try:
            await asyncio.Event().wait()
        finally:
            log.append("cancelled")

    async def abort():
        tasks.pop().cancel()

    runner, log = await start(cluster)
    await asyncio.gather(
        runner.beside(search), runner.beside(abort), runner.beside(log.note, "next"), return_exceptions=True
    )
    assert log == ["cancelled", "next"]


async def test_a_call_that_a_handler_has_woken_goes_on_before_the_next_begins(cluster):
    opened = asyncio.Event()

    async def enter():
        await opened.wait()
        log.append("entered")

    async def open_gate():
        opened.set()

    runner, log = await start(cluster)
    await asyncio.gather(runner.beside(enter), runner.alone(open_gate), runner.beside(log.note, "next"))
    assert log == ["entered", "next"]


async def test_queued_calls_share_turns_of_the_event_loop_but_leave_some_to_others(cluster):
    async def tick():
        while True:
            log.append(" ")
            await asyncio.sleep(0)

    runner, log = await start(cluster)
    ticking = asyncio.create_task(tick())
    await asyncio.gather(*(runner.beside(log.note, "x") for _ in range(REDUCTIONS + 50)))
    ticking.cancel()
    most_in_a_turn = max(map(len, "".join(log).split()))
    assert (most_in_a_turn > 1) == HAS_EAGER_TASKS
    assert most_in_a_turn <= REDUCTIONS + 2


async def test_each_call_has_its_own_task_variables_and_timeouts(cluster):
    async def work(number):
        assert variable.get() is None
        variable.set(number)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0), asyncio.TaskGroup() as group:
                group.create_task(asyncio.Event().wait())
        assert variable.get() == number
        return asyncio.current_task()

    runner, _ = await start(cluster)
    assert len(set(await asyncio.gather(*(runner.beside(work, number) for number in range(4))))) == 4


def test_sys_exit_in_a_first_step_ends_the_program_and_is_logged_once(caplog):
    async def leave():
        sys.exit(3)

    async def program():
        async with LocalCluster(1):
            runner = Runner.at(await Runner.start(), timeout=None)
            await asyncio.gather(runner.beside(asyncio.sleep, 0), runner.beside(leave))

    with pytest.raises(SystemExit, match="3"):
        asyncio.run(program())
    assert caplog.text.count("ends the program") == 1
