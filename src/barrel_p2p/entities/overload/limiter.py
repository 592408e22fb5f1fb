"""Limits the calls that one node has in flight. A call that waits here is not encoded, monitored or looked up yet.

A call passes two lanes: that of its host, and then that of its key. It holds no place while it waits, so a hot key
takes few places of its host.

A call needs its place only while it may be in a queue. The caller can't tell a queue from slow work, so a lane with a
line sends a *probe* through the queues of its target. The calls that the probe overtakes give up their places. Thus
long polls don't fill a lane, and a nested call never waits for the call that has made it.

A slow call lowers the limit of the lane that is to blame, or of both if nothing tells which:

- The host, if it is congested and no probe has overtaken the call. So a busy host, or a busy event loop here, doesn't
  lower the limits of all keys. One long line would turn into many short ones that reject nothing.
- Otherwise the key, if it is congested. So hot keys don't lower the limit that other keys of their host need.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Awaitable, Hashable
from contextvars import Context
from math import inf
from typing import Any, Final, Protocol

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.overload.lane import Lane, LimitedCall
from barrel_p2p.errors import CallTimeout, Refused
from barrel_p2p.process.call import GEN_CALL, gen_call
from barrel_p2p.process.deadlines import EXPIRED, Deadlines
from barrel_p2p.process.names import ServerName
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.tasks import start_task
from barrel_p2p.support.waiting import wait_until

FREE_CALLS: Final = 64  # A node with fewer open calls overloads nobody, so they need no lanes.
PROBES: Final = Backoff(0.01, 0.5)  # The pause before a probe grows while a line lasts, and probes free no place.


class Targets(Protocol):
    """What the limiter needs of the router. A probe returns whether it has passed the queues of its target."""

    def host_of(self, key: Any, to: ServerName) -> Hashable: ...
    def probe_key(self, key: Any) -> Awaitable[bool]: ...
    def probe_host(self, host: Any) -> Awaitable[bool]: ...
    def rejection(self, key: Any, to: ServerName, /, expired_after: float | None = None) -> CallTimeout: ...


class Limiter:
    """The lanes of one node. A lane exists only while it has calls, or is congested.

    Attributes:
        congested: The targets whose lanes have a line or an overload, each with the task that probes it, and an event
            that wakes this task.
        unsent: For each key with calls that wait, their host and their number. Further calls must follow them.
    """

    def __init__(self, context: ServiceContext, targets: Targets) -> None:
        self._context = context
        self._loop = context.runtime.loop
        self._targets = targets
        self._lanes: dict[Hashable, Lane] = {}
        self.congested: dict[Hashable, tuple[asyncio.Task[None], asyncio.Event]] = {}
        self._deadlines: Any = Deadlines(self._loop)  # It needs only the ``set_result`` of a waiter.
        self._last_rejected: object = None  # a weak reference to a task
        self.unsent: dict[Hashable, tuple[Hashable, int]] = {}

    def call(self, key: Hashable, to: ServerName, request: Any, timeout: float | None, names: Any) -> Awaitable[Any]:
        """Make a call as soon as it has its places. Most rejections are raised at once, and cost no coroutine."""
        now, seconds = self._context.now(), inf if timeout is None else timeout
        host = self.unsent[key][0] if key in self.unsent else self._targets.host_of(key, to)
        for target in key, host:
            if (lane := self._lanes.get(target)) is not None and lane.rejects(seconds, now):
                previous, self._last_rejected = self._last_rejected, weakref.ref(asyncio.current_task(self._loop))
                if previous is self._last_rejected:
                    return self._reject_later(key, to)
                raise self._targets.rejection(key, to)
        return self._call(LimitedCall(key, host, seconds, now, self._loop.create_future()), to, request, timeout, names)

    async def _reject_later(self, key: Hashable, to: ServerName) -> None:
        """A task that retries at once would otherwise block the event loop."""
        await self._context.sleep(PROBES.first)
        raise self._targets.rejection(key, to)

    async def _call(self, call: LimitedCall, to: ServerName, request: Any, timeout: float | None, names: Any) -> Any:
        key, host, now = call.key, call.host, call.since
        is_answered = is_late = False
        try:
            self._join(call, host, now)
            if (key in self.unsent or not call.turn.done()) and (outcome := await self._wait(call)) is not True:
                raise self._targets.rejection(key, to, timeout if outcome is EXPIRED else None)
            call.sent_at = self._context.now()
            answer = await gen_call(
                GEN_CALL, to, request, timeout, self._context.runtime, names, (), call.sent_at - now
            )
            is_answered = True
            return answer
        except (Refused, CallTimeout) as error:
            is_answered, is_late = isinstance(error, Refused), isinstance(error, CallTimeout)
            raise
        finally:
            now = self._context.now()
            is_held_by_host = host in self.congested and call in self._lanes[host].in_flight
            for target, is_blamed in (key, not is_held_by_host), (host, is_held_by_host or key not in self.congested):
                if (lane := self._lanes.get(target)) is not None:
                    lane.leave(call, now, is_answered=is_answered, is_late=is_late, is_blamed=is_blamed)
                    self._advance(target, lane, now)

    async def _wait(self, call: LimitedCall) -> object:
        """Return True for a place, False for a rejection, or ``EXPIRED``."""
        self.unsent[call.key] = call.host, self.unsent.get(call.key, (None, 0))[1] + 1
        entry = self._deadlines.add(call, call.timeout) if call.timeout < inf else None
        try:
            if call.turn.done():
                await asyncio.sleep(0)  # Earlier calls have their places too, but their tasks have not run yet.
            outcome = await call.turn
        finally:
            if others := self.unsent.pop(call.key)[1] - 1:
                self.unsent[call.key] = call.host, others
            if entry is not None:
                self._deadlines.remove(call, entry)
        return outcome if self._context.now() < call.since + call.timeout else EXPIRED

    def _lane(self, call: LimitedCall, target: Hashable, now: float) -> Lane:
        if (lane := self._lanes.get(target)) is None:
            lane = self._lanes[target] = Lane(now, is_key=target is call.key)
        return lane

    def _join(self, call: LimitedCall, target: Hashable, now: float) -> None:
        lane = self._lane(call, target, now)
        if lane.join(call):
            self._pass(call, target, lane, now)
        elif target in self.congested:
            self.congested[target][1].set()
        else:
            probing = self._probe(target, lane, joined := asyncio.Event(), now, is_key=target is call.key)
            self.congested[target] = start_task(probing, self._loop, context=Context()), joined

    def _pass(self, call: LimitedCall, target: Hashable, lane: Lane, now: float) -> None:
        if target == call.host:
            self._join(call, call.key, now)
        else:
            lane.occupy(call)
            self._lane(call, call.host, now).occupy(call)
            call.set_result(True)

    def _advance(self, target: Hashable, lane: Lane, now: float) -> None:
        while (call := lane.take()) is not None:
            if call.turn.done() or lane.is_late(call, now):
                call.set_result(False)
            else:
                self._pass(call, target, lane, now)
        if lane.is_empty() and target not in self.congested:
            del self._lanes[target]

    async def _probe(self, target: Hashable, lane: Lane, joined: asyncio.Event, began: float, *, is_key: bool) -> None:
        probe, now = self._targets.probe_key if is_key else self._targets.probe_host, self._context.now
        await self._context.sleep(pause := PROBES.first)
        while lane.is_congested(began, now()):
            calls, began = lane.sent(), now()
            has_freed = bool(lane.line and calls) and await probe(target) and lane.release(calls, began, now())
            self._advance(target, lane, now())
            pause = PROBES.first if has_freed or not lane.line else PROBES.after(pause)
            await wait_until(lambda: lane.line, joined, PROBES.longest)
            await self._context.sleep(pause)
        del self.congested[target]
        self._advance(target, lane, now())

    def stop(self) -> None:
        for task, _ in self.congested.values():
            task.cancel()
