"""Limits the calls that one node has in flight. A call that waits here is not encoded, monitored or looked up yet.

A *throttle* has a limited number of *permits* for one target, and a queue for the calls that have none.
A call passes two throttles: that of its host, and then that of its key. It holds no permit while it waits, so a hot key
takes few permits of its host.

A call needs its permit only while it may be in a queue. The caller can't tell a queue from slow work, so a throttle
with a queue sends a *probe* through the queues of its target. The calls that the probe overtakes give up their
permits. Thus long polls don't fill a throttle, and a nested call never waits for the call that has made it.

A slow call lowers the limit of the throttle that is to blame, or of both if nothing tells which:

- The host, if it is congested and no probe has overtaken the call. So a busy host, or a busy event loop here, doesn't
  lower the limits of all keys. One long queue would turn into many short ones that reject nothing.
- Otherwise the key, if it is congested. So hot keys don't lower the limit that other keys of their host need.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Awaitable, Hashable
from contextvars import Context
from math import inf
from typing import Any, Final, Protocol

from msgspec import Struct

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.overload.throttle import LimitedCall, Outcome, Throttle, Turn
from barrel_p2p.entities.request import read_call
from barrel_p2p.errors import CallTimeout, Refused
from barrel_p2p.process.call import NamedCall
from barrel_p2p.process.deadlines import Deadlines
from barrel_p2p.process.names import ServerName
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.tasks import start_task
from barrel_p2p.support.waiting import wait_until

FREE_CALLS: Final = 64  # A node with fewer open calls overloads nobody, so they need no throttles.
PROBES: Final = Backoff(0.01, 0.5)  # The pause before a probe grows while a queue lasts, and probes free no permit.


class Targets(Protocol):
    """The part of the router that the limiter uses. A probe returns whether it has passed the queues of its target."""

    def call_now(self, key: Any, call: NamedCall) -> Awaitable[Any]: ...
    def host_of(self, key: Any, to: ServerName) -> Hashable: ...
    def probe_key(self, key: Any) -> Awaitable[bool]: ...
    def probe_host(self, host: Any) -> Awaitable[bool]: ...
    def rejection(self, key: Any, to: ServerName, /, expired_after: float | None = None) -> CallTimeout: ...


class _Prober(Struct):
    """The task that probes a congested target. A call that joins the queue wakes it."""

    task: asyncio.Task[None]
    joined: asyncio.Event


class _Unsent(Struct, gc=False):
    """The waiting calls of one key."""

    host: Hashable
    count: int = 0


class Limiter:
    """The throttles of one node. A throttle exists only while it has calls, or is congested.

    Attributes:
        congested: The targets whose throttles have a queue or an overload.
        unsent: The keys with calls that wait. Further calls must follow them.
    """

    def __init__(self, context: ServiceContext, targets: Targets) -> None:
        self._context = context
        self._loop = context.runtime.loop
        self._targets = targets
        self._throttles: dict[Hashable, Throttle] = {}
        self.congested: dict[Hashable, _Prober] = {}
        self._deadlines: Any = Deadlines(self._loop)  # It needs only the ``set_result`` of a waiter.
        self._last_rejected: object = None  # a weak reference to a task
        self.unsent: dict[Hashable, _Unsent] = {}

    def call(self, key: Hashable, named: NamedCall) -> Awaitable[Any] | None:
        """Make a call as soon as it has its permits. Return None to reject it at once, which costs no coroutine."""
        now = self._context.now()
        to = named.to
        seconds = inf if named.timeout is None else named.timeout
        host = self.unsent[key].host if key in self.unsent else self._targets.host_of(key, to)
        method = read_call(named.request).method
        for target in key, host:
            throttle = self._throttles.get(target)
            if throttle is not None and throttle.rejects(seconds, now, method):
                previous = self._last_rejected
                self._last_rejected = weakref.ref(asyncio.current_task(self._loop))
                if previous is self._last_rejected:
                    return self._reject_later(key, to)
                return None
        call = LimitedCall(key, host, seconds, now, self._loop.create_future(), method=method)
        return self._call(call, named)

    async def _reject_later(self, key: Hashable, to: ServerName) -> None:
        """A task that retries at once would otherwise block the event loop."""
        await self._context.sleep(PROBES.first)
        raise self._targets.rejection(key, to)

    async def _call(self, call: LimitedCall, named: NamedCall) -> Any:
        outcome = Outcome.UNKNOWN
        try:
            self._join(call, call.host, call.since)
            if call.key in self.unsent or not call.turn.done():
                turn = await self._wait(call)
                if turn is Turn.EXPIRED:
                    raise self._targets.rejection(call.key, named.to, named.timeout)
                if turn is Turn.REJECTED:
                    raise self._targets.rejection(call.key, named.to)
            call.sent_at = self._context.now()
            answer = await self._targets.call_now(call.key, named)
            outcome = Outcome.ANSWERED
            return answer
        except Refused:
            outcome = Outcome.ANSWERED
            raise
        except CallTimeout:
            outcome = Outcome.LATE
            raise
        finally:
            is_held_by_host = call.host in self.congested and call in self._throttles[call.host].in_flight
            is_host_blamed = is_held_by_host or call.key not in self.congested
            self._leave(call, call.key, outcome, is_blamed=not is_held_by_host)
            self._leave(call, call.host, outcome, is_blamed=is_host_blamed)

    def _leave(self, call: LimitedCall, target: Hashable, outcome: Outcome, *, is_blamed: bool) -> None:
        throttle = self._throttles.get(target)
        if throttle is not None:
            now = self._context.now()
            throttle.leave(call, outcome, now, is_blamed=is_blamed)
            self._advance(target, throttle, now)

    async def _wait(self, call: LimitedCall) -> Turn:
        unsent = self.unsent.setdefault(call.key, _Unsent(call.host))
        unsent.count += 1
        deadline = None
        if call.timeout < inf:
            deadline = self._deadlines.add(call, call.timeout)
        try:
            if call.turn.done():
                await asyncio.sleep(0)  # Earlier calls have their permits too, but their tasks have not run yet.
            turn = await call.turn
        finally:
            unsent.count -= 1
            if not unsent.count:
                del self.unsent[call.key]
            if deadline is not None:
                self._deadlines.remove(call, deadline)
        if self._context.now() >= call.since + call.timeout:
            return Turn.EXPIRED
        return turn

    def _throttle(self, call: LimitedCall, target: Hashable, now: float) -> Throttle:
        throttle = self._throttles.get(target)
        if throttle is None:
            throttle = Throttle(now, is_key=target is call.key)
            self._throttles[target] = throttle
        return throttle

    def _join(self, call: LimitedCall, target: Hashable, now: float) -> None:
        throttle = self._throttle(call, target, now)
        if throttle.join(call, now):
            self._pass(call, target, throttle, now)
        elif target in self.congested:
            self.congested[target].joined.set()
        else:
            joined = asyncio.Event()
            probing = self._probe(target, throttle, joined, now, is_key=target is call.key)
            task = start_task(probing, self._loop, context=Context())
            self.congested[target] = _Prober(task, joined)

    def _pass(self, call: LimitedCall, target: Hashable, throttle: Throttle, now: float) -> None:
        if target == call.host:
            self._join(call, call.key, now)
        else:
            throttle.occupy(call)
            self._throttle(call, call.host, now).occupy(call)
            call.end_wait(Turn.PERMITTED)

    def _advance(self, target: Hashable, throttle: Throttle, now: float) -> None:
        while (call := throttle.take()) is not None:
            if call.turn.done() or throttle.is_late(call, now):
                call.end_wait(Turn.REJECTED)
            else:
                self._pass(call, target, throttle, now)
        if throttle.is_empty() and target not in self.congested:
            del self._throttles[target]

    async def _probe(
        self, target: Hashable, throttle: Throttle, joined: asyncio.Event, began: float, *, is_key: bool
    ) -> None:
        probe = self._targets.probe_key if is_key else self._targets.probe_host
        now = self._context.now
        pause = PROBES.first
        await self._context.sleep(pause)
        while throttle.is_congested(began, now()):
            calls = throttle.sent()
            began = now()
            has_freed = False
            if throttle.queue and calls:
                has_passed = await probe(target)
                if has_passed:
                    has_freed = throttle.release(calls, began, now())
            self._advance(target, throttle, now())
            pause = PROBES.first if has_freed or not throttle.queue else PROBES.after(pause)
            await wait_until(lambda: throttle.queue, joined, PROBES.longest)
            await self._context.sleep(pause)
        del self.congested[target]
        self._advance(target, throttle, now())

    def stop(self) -> None:
        self._deadlines.cancel_unused()
        for prober in self.congested.values():
            prober.task.cancel()
