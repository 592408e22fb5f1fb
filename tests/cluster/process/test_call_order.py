"""Concurrent calls keep their order with all else, although their replies share packets."""

import asyncio
import sys
import threading
from contextvars import Context, ContextVar
from math import inf

import pytest

from barrel_p2p import CallError, GenServer, Node, method
from barrel_p2p.process.current import current_process
from barrel_p2p.support import cork
from barrel_p2p.testing import LocalCluster

pytestmark = pytest.mark.newest_python

variable = ContextVar("variable", default=None)


class Runner(GenServer):
    @method(concurrent=True)
    async def beside(self, function, *arguments):
        return await function(*arguments)

    @method(concurrent=True)
    async def echo(self, number: int) -> int:
        return number

    @method
    async def block(self) -> bool:
        return self.released.wait(30)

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


async def test_a_task_that_a_call_has_started_runs_before_the_next_call(cluster):
    tasks = []

    async def begin(number):
        log.append(number)
        tasks.append(asyncio.create_task(log.note(-number)))

    runner, log = await start(cluster)
    await asyncio.gather(*(runner.beside(begin, number) for number in (1, 2, 3)), runner.beside(log.note, "last"))
    assert log == [1, -1, 2, -2, 3, -3, "last"]


async def test_each_queued_call_has_its_own_turn_of_the_event_loop(cluster):
    async def tick():
        while True:
            log.append(" ")
            await asyncio.sleep(0)

    runner, log = await start(cluster)
    ticking = asyncio.create_task(tick())
    await asyncio.gather(*(runner.beside(log.note, "x") for _ in range(50)))
    ticking.cancel()
    assert "".join(log).split() == ["x"] * 50


async def turns_with_replies(cluster, calls):
    """In how many turns of the event loop the replies to a burst of remote calls arrive."""
    turn = 0
    turns = set()

    async def tick():
        nonlocal turn
        while True:
            turn += 1
            await asyncio.sleep(0)

    async def ask(number):
        assert await runner.echo(number) == number
        turns.add(turn)

    worker = await cluster.node("worker")
    pid = await Runner.start()
    web = await cluster.node("web")
    await web.connect(worker.name)
    runner = Runner.at(pid, timeout=None)
    ticking = asyncio.create_task(tick())
    await asyncio.gather(*map(ask, range(calls)))
    ticking.cancel()
    return len(turns)


async def test_the_replies_to_queued_calls_share_packets(cluster, monkeypatch):
    monkeypatch.setattr(cork, "MAX_HOLD_S", inf)
    assert await turns_with_replies(cluster, 30) < 10


async def test_slow_calls_hold_no_reply_back(cluster, monkeypatch):
    monkeypatch.setattr(cork, "MAX_HOLD_S", 0)
    assert await turns_with_replies(cluster, 30) > 10


@pytest.mark.usefixtures("carrier")
async def test_a_handler_that_blocks_the_event_loop_holds_no_earlier_reply_back(cluster):
    class Blocking(Runner):
        released = threading.Event()

    async def ask():
        async with Node("web@127.0.0.1", **cluster.options("web")) as web:
            await web.connect(worker.name)
            runner = Runner.at(pid, timeout=None)
            replies = [asyncio.create_task(runner.echo(number)) for number in range(6)]
            blocking = asyncio.create_task(runner.block())
            await replies[0]
            Blocking.released.set()
            await asyncio.gather(*replies)
            return await blocking

    worker = await cluster.node("worker")
    pid = await Blocking.start()
    assert await asyncio.to_thread(Context().run, asyncio.run, ask())


async def test_local_calls_hold_no_message_back(cluster):
    runner, _ = await start(cluster)
    await asyncio.gather(*map(runner.echo, range(5)))
    assert not current_process().runtime.cork.holds


async def test_a_hold_that_is_not_renewed_postpones_no_flush():
    log = []
    held = cork.Cork(asyncio.get_running_loop())
    held.hold()
    held.flush_soon(lambda: log.append("flush"))
    await asyncio.sleep(0)
    assert log == ["flush"]
    assert not held.holds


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


async def test_the_requests_during_a_hold_share_one_flush():
    def flush():
        flushes.append(None)

    flushes = []
    held = cork.Cork(asyncio.get_running_loop())
    for count in (1, 2):
        held.hold()
        for _ in range(10):
            held.flush_soon(flush)
        await asyncio.sleep(0)
        assert len(flushes) == count
