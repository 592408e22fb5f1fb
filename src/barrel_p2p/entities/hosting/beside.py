"""Runs a reminder beside the other messages of its entity, for the option ``concurrent_reminders``.

Its task counts among the concurrent calls of the server. So a drain waits for it, the entity isn't idle meanwhile, and
the end of the process cancels it.

The process calls ``start``. The ``work`` that it passes reaches the program's handler through ``call_handler``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import copy_context
from functools import partial
from typing import Any

from barrel_p2p.entities.request import Call
from barrel_p2p.process.call import reply_address
from barrel_p2p.process.process import RUNNING
from barrel_p2p.process.reasons import ungrouped
from barrel_p2p.process.steps import cancels_of, classify, log_system_exit
from barrel_p2p.servers.method_calls import MethodCalls, stop_soon
from barrel_p2p.servers.results import Stop
from barrel_p2p.servers.server_loop import ServerLoop
from barrel_p2p.support.tasks import start_task


def start(loop: ServerLoop, call: Call, work: Callable[[], Awaitable[Any]]) -> asyncio.Task[Any]:
    """Answer a call with the result of ``work``. If that raises ``Stop``, the server stops before its next message."""
    if loop.methods is None:
        loop.methods = MethodCalls({})
    task = start_task(_run(loop, call, work), loop.process.runtime.loop, context=copy_context())
    loop.methods.running[task] = call.from_
    task.add_done_callback(partial(_finish, loop, call))
    return task


async def _run(loop: ServerLoop, call: Call, work: Callable[[], Awaitable[Any]]) -> Any:
    try:
        return await work()
    except Stop as stop:
        return Stop(stop.reason)
    except Exception as error:  # The store may be the user's.
        return loop.crash("handle_reminder", loop.server.handle_reminder, call.request[1], error)


def _finish(loop: ServerLoop, call: Call, task: asyncio.Task[Any]) -> None:
    assert loop.methods is not None
    del loop.methods.running[task]
    # An interrupted run and an ending process answer nothing. Only the likes of ``SystemExit`` get past ``_run``.
    if task.cancelled() or task.exception() is not None or _is_ending(loop):
        return
    result = task.result()
    if isinstance(result, Stop):
        stop_soon(loop, result.reason)
    else:
        loop._answer(call.request, reply_address(*call.from_), call.from_[1], result)


async def call_handler(loop: ServerLoop, *arguments: Any) -> Any:
    """Call ``handle_reminder`` in the task of ``start``. Return a refusal or ``Stop``. A crash raises ``Stop``."""
    function = loop.server.handle_reminder
    cancels = cancels_of(loop.process)
    try:
        result = await function(*arguments)
    except Stop as stop:
        result = stop.with_traceback(None)
    except BaseException as raised:
        outcome = classify(raised, loop.process, cancels)
        if outcome == "refused":
            return ungrouped(raised)
        if outcome == "interrupted" and isinstance(raised, SystemExit):
            log_system_exit(loop.process, raised)
        if outcome == "interrupted" or (isinstance(raised, asyncio.CancelledError) and _is_ending(loop)):
            raise
        raise loop.crash("handle_reminder", function, arguments[0], raised) from None
    if _is_ending(loop):  # The handler has swallowed its cancellation, so its work may be incomplete.
        raise asyncio.CancelledError
    if isinstance(result, Stop):
        loop._log_stop("handle_reminder", arguments[0], result)
    return result


def _is_ending(loop: ServerLoop) -> bool:
    assert loop.methods is not None
    return loop.methods.is_closed or loop.process.status != RUNNING
