"""The helpers for backoff, waiting, slices, cancellation and warnings."""

import asyncio
import logging

import pytest

from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.clock import LoopClock, Timers
from barrel_p2p.support.repeat_log import OnceLog
from barrel_p2p.support.slices import batched, in_slices
from barrel_p2p.support.tasks import Tasks, cancel_and_wait, start_task
from barrel_p2p.support.waiting import wait_until


def test_a_backoff_doubles_within_its_bounds() -> None:
    backoff = Backoff(0.5, 3.0)
    assert [backoff.after(delay) for delay in (0, 0.5, 1, 2, 3)] == [0.5, 1, 2, 3, 3]
    assert [backoff.nth(n) for n in (-1, 0, 1, 2, 3, 10**9)] == [0.5, 0.5, 1, 2, 3, 3]


def test_a_warning_is_logged_once_for_each_text_and_cause(caplog: pytest.LogCaptureFixture) -> None:
    once = OnceLog(logging.getLogger("test"))
    for attempt in range(2):
        once.warning("slow in attempt %d", attempt)
        for kind in ("cart", "order"):
            once.warning("%s is large", kind, cause=kind)
    assert caplog.messages == ["slow in attempt 0", "cart is large", "order is large"]
    assert {record.pathname for record in caplog.records} == {__file__}, "the log's limit counts by the caller's line"


async def test_the_event_loop_turns_after_each_slice() -> None:
    seen: list[object] = []
    async for batch in in_slices(range(5), 2):
        seen.append(batch)
        asyncio.get_running_loop().call_soon(seen.append, "turn")
    assert seen == [[0, 1], "turn", [2, 3], "turn", [4], "turn"]
    assert list(batched([], 2)) == []


async def test_waiters_share_an_event() -> None:
    changed, items = asyncio.Event(), []
    second, first = (start_task(wait_until(lambda n=n: len(items) >= n, changed)) for n in (2, 1))
    await asyncio.sleep(0)
    for waiter in (first, second):
        assert not waiter.done()
        items.append(None)
        changed.set()
        assert await waiter


@pytest.mark.parametrize("polls", [False, True])
async def test_a_wait_checks_its_condition_once_more_at_the_timeout(polls: bool) -> None:
    wake = 3600.0 if polls else asyncio.Event()
    assert not await wait_until(lambda: False, wake, 0.01)
    assert await wait_until([True, False].pop, wake, 0.01)


async def test_a_cancelled_task_cleans_up_before_the_wait_ends() -> None:
    cleaned = []

    async def work() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.01)
            cleaned.append(True)

    task = start_task(work())
    await asyncio.sleep(0)
    await cancel_and_wait(None, task)
    assert cleaned and task.cancelled()
    await cancel_and_wait(task)


async def test_tasks_leave_their_owner_when_they_end() -> None:
    tasks = Tasks(asyncio.get_running_loop())
    quick, slow = tasks.start(asyncio.sleep(0)), tasks.start(asyncio.Event().wait())
    await asyncio.wait([quick])
    assert list(tasks) == [slow]
    tasks.cancel()
    await asyncio.wait([slow])
    assert slow.cancelled() and not tasks


async def test_the_end_of_tasks_includes_a_successor_and_one_that_has_just_ended() -> None:
    tasks = Tasks(asyncio.get_running_loop())
    successors = []

    async def hand_over() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            successors.append(tasks.start(asyncio.Event().wait()))

    async def nothing() -> None:
        pass

    ended = tasks.start(nothing())
    await asyncio.sleep(0)
    assert ended.done() and ended in tasks
    await tasks.end()

    first = tasks.start(hand_over())
    await asyncio.sleep(0)
    await tasks.end()
    assert first.cancelled() and successors[0].cancelled()


async def test_ensure_keeps_a_timer_that_runs() -> None:
    timers, fired = Timers(LoopClock(asyncio.get_running_loop())), asyncio.Queue[str]()
    for text in "first", "second":
        timers.ensure("timer", 0, fired.put_nowait, text)
    assert await fired.get() == "first"
    timers.ensure("timer", 0, fired.put_nowait, "third")
    assert await fired.get() == "third"
