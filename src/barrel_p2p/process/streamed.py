"""Streamed replies: both ends of the call of a method that is an async generator.

A stream is one long call, so whatever waits for calls also waits for streams, and the death of the server is a
``CallError``. Each stream has a relay, which is a process on the node of the reader.

    relay -> server    the call ``{'$stream', Relay, Request}``
    server -> relay    ``{'$item', Value, Receipt}`` for each item. ``Receipt`` is an alias or ``undefined``
    reader -> Receipt  ``{'$item', taken}`` when it has got that far
    server -> relay    the reply ``{'$stream', Count}``

The server monitors the relay. The reader cancels the stream by ending the relay.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.errors import CallError, CallTimeout, EncodeError, MessageTooLarge, Refused
from barrel_p2p.process.api import monitor, receive
from barrel_p2p.process.call import GEN_CALL, address_text, gen_call
from barrel_p2p.process.current import caller_in, current_process, runtime_of
from barrel_p2p.process.names import ServerName
from barrel_p2p.process.process import RUNNING, Process
from barrel_p2p.process.reasons import DOWN, SHUTDOWN, TIMEOUT, is_signal
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.support.reason_text import reason_text
from barrel_p2p.support.shown import shown
from barrel_p2p.support.tasks import start_task
from barrel_p2p.term.types import Atom, Pid, Reference

STREAM: Final = Atom("$stream")
ITEM: Final = Atom("$item")
TAKEN: Final = (ITEM, Atom("taken"))

#: Items that a generator may be ahead of its reader. That allows 160 items a second at a round trip of 100 ms.
WINDOW: Final = 16


class _End(Struct):
    """The outcome of the call."""

    reply: Any = None
    error: Exception | None = None


# --- the reader -------------------------------------------------------------------------------------------------------


async def read_stream(to: Any, request: Any, timeout: float | None, node: Any) -> AsyncGenerator[Any, None]:
    """Yield the items of a stream. ``timeout`` limits the wait for each one."""
    runtime = runtime_of(node)
    if isinstance(to, ServerName) and to.resolver(runtime).starts_processes:
        await to.whereis(runtime, (), timeout)  # its error says why the process doesn't start
    arrived: asyncio.Queue[Any] = asyncio.Queue()
    relay = runtime.spawn(_relay, (to, request, caller_in(runtime), arrived))
    relay.label = "stream reader"

    def lost(reason: Any) -> None:
        text = f"the stream of {address_text(to)} is cut, because its reader's process or node ended"
        arrived.put_nowait(_End(error=CallError(reason, f"{text}: {reason_text(reason)}")))

    watch = runtime.monitor(runtime.pid, lost, relay.pid, runtime.reference())
    try:
        count = 0
        while True:
            message = await _next(arrived, to, timeout, runtime) if arrived.empty() else arrived.get_nowait()
            if type(message) is _End:
                break
            _, item, receipt = message
            if type(receipt) is Reference and relay.status == RUNNING:
                runtime.send_here(None, receipt, TAKEN)
            count += 1
            yield item
    finally:
        runtime.end_monitor(watch)
        runtime.terminate(relay, SHUTDOWN)
    if message.error is not None:
        raise message.error
    if not (is_signal(message.reply, STREAM, 2) and message.reply[1] == count):
        text = f"{address_text(to)} sent {count} items, and then answered {shown(message.reply)}"
        raise CallError(Atom("bad_stream"), f"{text}: check that its class has this method")


async def _next(arrived: asyncio.Queue[Any], to: Any, timeout: float | None, runtime: Runtime) -> Any:
    try:
        async with asyncio.timeout(timeout):
            return await arrived.get()
    except TimeoutError:
        for _ in range(2):  # if the event loop was blocked, what has come meanwhile must still pass the relay
            await asyncio.sleep(0)
        if not arrived.empty():
            return arrived.get_nowait()
        text = f"no item from {address_text(to)} within {timeout} s"
        error = to.resolver(runtime).timed_out(to.name, text) if isinstance(to, ServerName) else None
        raise error or CallTimeout(TIMEOUT, text) from None


async def _relay(to: Any, request: Any, reader: Process | None, arrived: asyncio.Queue[Any]) -> None:
    """Make the call, and pass on what it brings. The outcome takes the way of the items, to stay behind them."""
    process = current_process()

    async def call() -> None:
        try:
            end = _End(await gen_call(GEN_CALL, to, (STREAM, process.pid, request), None, process.runtime))
        except Exception as error:
            end = _End(error=error)
        process.put_signal(end)

    if reader is not None and reader.status == RUNNING:
        monitor(reader.pid)
    calling = start_task(call())
    try:
        while type(message := await receive()) is not _End:
            if is_signal(message, DOWN, 5):
                return
            if is_signal(message, ITEM, 3):
                arrived.put_nowait(message)
        arrived.put_nowait(message)
    finally:
        calling.cancel()


# --- the server -------------------------------------------------------------------------------------------------------


async def write_stream(process: Process, relay: Pid, items: AsyncGenerator[Any, None]) -> Any:
    """Send the items to a relay, and return the reply to its call. The end of the relay cancels the current task."""
    runtime, task = process.runtime, asyncio.current_task()
    assert task is not None
    is_left = False

    def cancel(reason: Any) -> None:
        nonlocal is_left
        is_left = True
        task.cancel()

    watch = runtime.monitor(runtime.pid, cancel, relay, runtime.reference())
    receipts: dict[bytes, asyncio.Future[Any]] = {}  # two are under way, so the generator needn't wait for a round trip
    count = 0
    try:
        async with aclosing(items):
            async for item in items:
                if is_left:  # the generator has swallowed its cancellation
                    raise asyncio.CancelledError
                count += 1
                receipt = None if count % (WINDOW // 2) else runtime.reference()
                if receipt is not None:
                    runtime.aliases[receipt._etf] = receipts[receipt._etf] = runtime.loop.create_future()
                _send(process, relay, (ITEM, item, receipt))
                if len(receipts) == 2:
                    older = next(iter(receipts))
                    await receipts[older]
                    del receipts[older], runtime.aliases[older]
    finally:
        runtime.end_monitor(watch)
        for alias in receipts:
            del runtime.aliases[alias]
    return (STREAM, count)


def _send(process: Process, relay: Pid, message: Any) -> None:
    try:
        process.runtime.send_here(process, relay, message)
    except MessageTooLarge as error:  # a reader with a low limit must not end the server
        raise Refused(f"the stream is cut, because an item was not sent: {error.in_content()}") from None
    except EncodeError as error:
        raise error.in_content() from None
