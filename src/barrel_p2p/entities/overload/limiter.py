"""Limits the calls that one node has in flight. A call that waits here is not encoded, monitored or looked up yet.

A call passes two lanes: that of its key, and then that of its host. So a hot key takes few places of its host.

A call needs its place only while it may be in a queue. The caller can't tell a queue from slow work, so a lane with a
line sends a *probe* through the queues of its target. The calls that the probe overtakes give up their places. Thus
long polls don't fill a lane, and a nested call never waits for the call that has made it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from contextvars import Context
from math import inf
from typing import Any, Final, Protocol

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.overload.lane import Call, Lane
from barrel_p2p.errors import CallTimeout, Refused
from barrel_p2p.process.deadlines import EXPIRED, Deadlines
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.tasks import start_task

FREE_CALLS: Final = 64  # A node with fewer open calls overloads nobody, so they need no lanes.
KEY_LIMIT: Final = 32  # The first limit of the lane of a key.
HOST_LIMIT: Final = 256  # The same for a host. It fills the batches of a store.
REJECTION_S: Final = 0.002  # A rejection takes so long, or a caller that retries at once would block the event loop.
PROBES: Final = Backoff(0.01, 0.5)  # The pause before a probe grows while probes free no place.


class Targets(Protocol):
    """What the limiter needs of the router. A probe returns whether it has passed the queues of its target."""

    def host_of(self, key: Any, name: Any) -> Hashable: ...
    def probe_key(self, key: Any) -> Awaitable[bool]: ...
    def probe_host(self, host: Any) -> Awaitable[bool]: ...
    def rejection(self, name: Any, expired_after: float | None = None) -> CallTimeout: ...


class _Call(Call):
    __slots__ = ("woken",)

    woken: asyncio.Future[object]

    def set_result(self, outcome: object) -> None:
        if not self.woken.done():
            self.woken.set_result(outcome)


class Limiter:
    """The lanes of one node. A lane exists only while it has calls.

    Attributes:
        unsent: For each key with calls that wait, their host and their number. Further calls must follow them.
    """

    def __init__(self, context: ServiceContext, targets: Targets) -> None:
        self._context = context
        self._loop = context.runtime.loop
        self._targets = targets
        self._lanes: dict[Hashable, Lane[_Call]] = {}
        self._probes: dict[Lane[_Call], asyncio.Task[None]] = {}
        self._deadlines: Any = Deadlines(self._loop)  # It needs only the ``set_result`` of a waiter.
        self.unsent: dict[Hashable, tuple[Hashable, int]] = {}

    async def call(self, key: Hashable, name: Any, timeout: float, send: Callable[[float], Awaitable[Any]]) -> Any:
        """Make a call as soon as it has its places. ``send`` gets the seconds that it has waited."""
        call = _Call(timeout, self._context.now())
        host = self.unsent[key][0] if key in self.unsent else self._targets.host_of(key, name)
        for target in key, host:
            if (lane := self._lanes.get(target)) is not None and lane.rejects(timeout, call.since):
                await self._sleep(call, REJECTION_S)
                raise self._targets.rejection(name)
        entered: dict[Hashable, Lane[_Call]] = {}
        is_answered = is_late = False
        try:
            for target in key, host:
                if (lane := self._lanes.get(target)) is None:
                    lane = self._lanes[target] = Lane(KEY_LIMIT if target is key else HOST_LIMIT, self._context.now())
                entered[target] = lane
                if not lane.enter(call) and (outcome := await self._wait(call, lane, target, key, host)) is not True:
                    raise self._targets.rejection(name, timeout if outcome is EXPIRED else None)
            call.sent_at = self._context.now()
            answer = await send(call.sent_at - call.since)
            is_answered = True
            return answer
        except (Refused, CallTimeout) as error:
            is_answered, is_late = isinstance(error, Refused), isinstance(error, CallTimeout)
            raise
        finally:
            now = self._context.now()
            for target, lane in entered.items():
                lane.leave(call, now, is_answered=is_answered, is_late=is_late)
                self._advance(target, lane, now)

    async def _wait(self, call: _Call, lane: Lane[_Call], target: Hashable, key: Hashable, host: Hashable) -> object:
        """Return True for a place, False for a rejection, or ``EXPIRED``."""
        if lane not in self._probes:
            probing = self._keep_probing(target, lane, is_key=target is key)
            self._probes[lane] = start_task(probing, self._loop, context=Context())
        self.unsent[key] = host, self.unsent.get(key, (host, 0))[1] + 1
        deadline = call.since + call.timeout
        try:
            outcome = await self._sleep(call, round(deadline - self._context.now(), 2))  # Equal times share a timer.
        finally:
            if others := self.unsent.pop(key)[1] - 1:
                self.unsent[key] = host, others
            lane.woke(call)
            self._advance(target, lane, now := self._context.now())
        return outcome if now < deadline else EXPIRED

    async def _sleep(self, call: _Call, seconds: float) -> object:
        call.woken = self._loop.create_future()
        if seconds == inf:
            return await call.woken
        entry = self._deadlines.add(call, seconds)
        try:
            return await call.woken
        finally:
            self._deadlines.remove(call, entry)

    def _advance(self, target: Hashable, lane: Lane[_Call], now: float) -> None:
        for call, has_place in lane.advance(now) if lane.line else ():
            call.set_result(has_place)
        if lane.is_empty() and self._lanes.get(target) is lane:
            del self._lanes[target]
            if lane in self._probes:
                self._probes.pop(lane).cancel()

    async def _keep_probing(self, target: Hashable, lane: Lane[_Call], *, is_key: bool) -> None:
        probe, now = self._targets.probe_key if is_key else self._targets.probe_host, self._context.now
        await self._context.sleep(pause := PROBES.first)
        while lane.line:
            calls, began = lane.sent(), now()
            has_freed = bool(calls) and await probe(target) and lane.release(calls, began, now())
            self._advance(target, lane, now())
            await self._context.sleep(pause := PROBES.first if has_freed else PROBES.after(pause))
        del self._probes[lane]

    def stop(self) -> None:
        for task in self._probes.values():
            task.cancel()
