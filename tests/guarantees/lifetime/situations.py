"""The columns of the table. Each function puts an operation into one situation, and checks the contract.

An operation ends promptly, with its result or an error of the library. It neither invents nor swallows a cancellation.
Once cancelled, it leaves nothing behind and works again.
"""

import asyncio
import contextvars
import inspect
import itertools
import types
from contextlib import suppress
from functools import partial

import anyio

import barrel_p2p as bp
from guarantees.lifetime.bench import MOMENT_S
from guarantees.lifetime.operations import lock, result_of, within
from guarantees.promises import holds
from harness.internals import AWAITS_PER_SLICE, shorten_time_slice

MAX_POINTS = 50  # of an operation at which it is cancelled, and of a stop at which operations begin
MAX_ROUNDS = 2 * AWAITS_PER_SLICE + 1  # in one turn of the event loop, which may take two time slices
INVITE_RETRIES = (TimeoutError, bp.LockLost, bp.NodeDown)
FOR_ANY_THREAD = ("send", "cast, entity", "cast_method", "PubSub.broadcast")
SETTLE_S = 0.05  # for the signals of a cancelled operation
CLEANUP_S = 30  # A peer may keep its part of an operation until a timeout.


@types.coroutine
def stepped(coroutine, at_point):
    """Await a coroutine, and call ``at_point()`` before and after each of its waits.

    If that returns true, it has asked for a cancellation, which then arrives before the result of the wait.
    """
    error = None
    while True:
        try:
            awaited = coroutine.send(None) if error is None else coroutine.throw(error)
        except StopIteration as end:
            return end.value
        error = None
        try:
            at_point()
            yield awaited
            if at_point():
                yield from [None] * 5  # turns of the event loop
        except BaseException as caught:
            error = caught


async def attempt(operation, bench, at_point=lambda: False):
    return await stepped(result_of(operation.run(bench)), at_point)


def begin(operation, bench, at_point=lambda: False):
    return bench.start_task(attempt(operation, bench, at_point), in_process=operation.in_process)


async def undo(operation, bench, result):
    with suppress(bp.CallError):  # A linked server has ended with its caller.
        await within(bench.node.process(), lambda _: operation.undo(bench, result))


async def error_of(task, bench):
    """Wait for a task that nobody has cancelled. Return the error of the library that it raises, or None."""
    await asyncio.wait([task], timeout=bench.timeout_s)
    holds(not task.cancel(), "it hangs")
    holds(not task.cancelled(), "it raises CancelledError, although nobody has cancelled it")
    error = task.exception()
    if error is not None and not isinstance(error, bp.BarrelError):
        raise error
    return error


async def eventually_none(find, seconds=CLEANUP_S):
    """Return what ``find()`` still finds after that time."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            while find():  # noqa: ASYNC110
                await asyncio.sleep(0.1)
    return find()


async def leaves_nothing(bench, before):
    left = await eventually_none(lambda: bench.census() - before)
    holds(not left, f"it leaves {dict(left)}")


# --- a running node ---------------------------------------------------------------------------------------------------


async def before_start(operation, bench):
    """The node has not started."""
    await error_of(begin(operation, bench), bench)


async def twice(operation, bench):
    """Two tasks do it at once."""
    tasks = [begin(operation, bench) for _ in range(2)]
    succeeded = [task for task in tasks if await error_of(task, bench) is None]
    holds(succeeded, f"both attempts fail: {tasks}")
    for task in succeeded:
        await undo(operation, bench, task.result())


async def orphaned(operation, bench):
    """A task goes on after its process, such as a web handler, has ended."""
    before = bench.census()
    async with bench.node.process():
        task = asyncio.create_task(attempt(operation, bench))
    if await error_of(task, bench) is not None:
        return
    if bench.world:
        await asyncio.sleep(2)  # A candidate would lead by now.
    if operation.in_process and not (operation.has_effect and bench.has_warned("has ended")):
        await leaves_nothing(bench, before)
    await undo(operation, bench, task.result())


async def in_a_loop(operation, bench):
    """A task repeats it, whatever its outcome is. The event loop must turn."""

    async def repeat():
        turned = asyncio.Event()
        asyncio.get_running_loop().call_soon(turned.set)
        for _ in range(MAX_ROUNDS):
            outcome = operation.run(bench)
            if not inspect.isawaitable(outcome):
                return await undo(operation, bench, outcome)
            with suppress(bp.BarrelError, TimeoutError):
                result = await outcome
                if turned.is_set():
                    await undo(operation, bench, result)
            if turned.is_set():
                return
        holds(False, f"{MAX_ROUNDS} rounds hold the event loop")

    if operation.gives_way:
        shorten_time_slice(bench.node)
        await error_of(bench.start_task(repeat(), in_process=operation.in_process), bench)


async def in_thread(operation, bench):
    """A worker thread does it, in an event loop of its own."""
    work = asyncio.to_thread(asyncio.run, attempt(operation, bench))
    error = await error_of(bench.start_task(work, in_process=operation.in_process), bench)
    if operation.name not in FOR_ANY_THREAD:
        holds(isinstance(error, bp.NotInProcess), f"it doesn't refuse the thread: {error!r}")


# --- cancellations ----------------------------------------------------------------------------------------------------


async def by_cancel(victim, _):
    task = asyncio.create_task(victim(lambda: task.cancel()))
    with suppress(asyncio.CancelledError):
        await task
    await asyncio.sleep(SETTLE_S)


async def by_timeout(victim, _):
    with suppress(TimeoutError):
        async with asyncio.timeout(None) as limit:
            await victim(partial(limit.reschedule, 0))


async def by_cancel_scope(victim, _):
    """A scope of anyio also cancels each later ``await``, as in Starlette."""
    with anyio.CancelScope() as scope:
        await victim(scope.cancel)


async def by_kill(victim, bench):
    async with bench.node.process():
        soon = partial(asyncio.get_running_loop().call_soon, context=contextvars.copy_context())
        pid, _ = bp.spawn_monitor(victim, lambda: soon(bp.exit, pid, "kill"))
        await bp.receive()
    await asyncio.sleep(SETTLE_S)


async def cancel_at(point, how, operation, bench):
    """Cancel the operation at one point, and try it again. Return whether it has such a point."""
    points = itertools.count()
    results = []
    was_cancelled = False

    async def victim(cancel):
        def at_point():
            nonlocal was_cancelled
            if next(points) != point:
                return False
            was_cancelled = True
            cancel()
            return True

        results.append(await attempt(operation, bench, at_point))

    await how(victim, bench)
    if not results:
        await undo(operation, bench, await attempt(operation, bench))
        return True
    await undo(operation, bench, results[0])
    is_in_time = how is by_cancel or point % 2 == 1  # Otherwise the operation may have been faster.
    holds(not (was_cancelled and is_in_time), "it swallows its cancellation")
    return was_cancelled


async def cancel_everywhere(how, operation, bench):
    """It is cancelled in each of its waits, both when the wait begins and when it has just ended."""
    await asyncio.sleep(2 * SETTLE_S)
    before = bench.census()
    for point in range(MAX_POINTS):
        task = bench.start_task(cancel_at(point, how, operation, bench), in_process=operation.in_process)
        error = await error_of(task, bench)
        holds(error is None, f"after a cancellation at point {point}, it raises {error!r}")
        if not task.result():
            break
        await asyncio.sleep(SETTLE_S)
    if point > 0:
        await leaves_nothing(bench, before)


# --- stops ------------------------------------------------------------------------------------------------------------


async def stop_beside(operation, bench, *, begins_at_each_step):
    tasks = []

    def begin_one():
        if len(tasks) < MAX_POINTS:
            tasks.append(begin(operation, bench))

    for seconds in (0.2, MOMENT_S, MOMENT_S, MOMENT_S):
        begin_one()
        await asyncio.sleep(seconds)
    await stepped(bench.node.__aexit__(None, None, None), begin_one if begins_at_each_step else lambda: False)
    await asyncio.gather(*(error_of(task, bench) for task in tasks))


async def during_stop(operation, bench):
    """Plain tasks begin it just before their node stops, and at each step of the stop."""
    await stop_beside(operation, bench, begins_at_each_step=True)
    if "voters" in operation.needs:
        successor = bench.start_task(lock(bench.nodes[1]), in_process=False)
        holds(await error_of(successor, bench) is None, "no other node gets the lock")
    if bench.promised:
        lost = await eventually_none(lambda: bench.promised - bench.peer_map.keys())
        holds(not lost, f"{len(lost)} of {len(bench.promised)} writes that have returned are lost")


async def stalled(operation, bench):
    """A plain task waits for peers that are out of reach, and its node stops."""
    bench.cut_off()
    await stop_beside(operation, bench, begins_at_each_step=False)


async def after_stop(operation, bench):
    """The node has stopped."""
    waits = []
    error = await error_of(begin(operation, bench, lambda: waits.append(None)), bench)
    if error is None:
        is_silent = not bench.has_warned(f"{bench.node.name} ha[sd] stopped")
        holds(not (operation.has_effect and is_silent), "it returns without its effect, and without a warning")
    else:
        holds(isinstance(error, operation.raises), f"released programs don't expect {error!r}")
        holds(waits or not isinstance(error, INVITE_RETRIES), f"a loop of retries would block all tasks: {error!r}")


#: In the order in which they can follow each other on one running node.
IN_SEQUENCE = {
    "twice": twice,
    "in_a_loop": in_a_loop,
    "cancelled": partial(cancel_everywhere, by_cancel),
    "timed_out": partial(cancel_everywhere, by_timeout),
    "in_cancel_scope": partial(cancel_everywhere, by_cancel_scope),
    "killed": partial(cancel_everywhere, by_kill),
    "orphaned": orphaned,
    "during_stop": during_stop,
    "after_stop": after_stop,
    "in_a_loop_after_stop": in_a_loop,
}
