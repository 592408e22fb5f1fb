"""Tracks the keys that are waiting for their store, so that their callers learn why.

Each such wait is a ``with`` block from ``StoreWaits.watch``. If it lasts, its reason is reported regularly. A call that
times out can then name that reason.
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from msgspec import Struct

from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.overload.estimator import InFlight
from barrel_p2p.entities.record.store import RETRY_S, StateStore
from barrel_p2p.errors import StateUnavailable
from barrel_p2p.storage.contract import unavailable
from barrel_p2p.support.clock import Timers

REPORT_INTERVAL_S: Final = 0.5  # A working store answers within milliseconds.


class Wait(Struct, eq=False):
    """A ``with`` block in which a key waits. ``reason`` is the last error of the store."""

    _waits: StoreWaits
    key: Key
    since: float
    is_measured: bool = True
    reason: str | None = None

    def __enter__(self) -> Wait:
        return self

    def __exit__(self, _class: object, error: BaseException | None, _traceback: object) -> None:
        self._waits.remove(self, is_served=self.is_measured and error is None and self.reason is None)
        if isinstance(error, StateUnavailable) and self._waits.states.has_only_reminders:
            raise unavailable(self._waits.states.with_advice(str(error))) from None


class StoreWaits:
    """The keys of one kind that wait.

    Args:
        stalled: Called twice a second while keys wait, with the reason for each of their partitions.
        failed: Called with a key and the reason, when the store has given up on a request.
    """

    def __init__(
        self, states: StateStore, stalled: Callable[[dict[int, str]], None], failed: Callable[[Key, str], None]
    ) -> None:
        self._context = states.context
        self.states = states
        self._stalled = stalled
        self._failed = failed
        # The waits are grouped by partition, because its keys have the same replicas.
        self._waiting: dict[int, OrderedDict[Wait, None]] = defaultdict(OrderedDict)
        self.in_flight = InFlight()
        self._timers = Timers(states.context)

    def watch(self, key: Key) -> Wait:
        self._timers.ensure("report", REPORT_INTERVAL_S, self._report)
        wait = Wait(self, key, self._context.now())
        self._waiting[key.part][wait] = None
        self.in_flight.enter(wait.since)
        return wait

    def remove(self, wait: Wait, *, is_served: bool) -> None:
        waits = self._waiting[part := wait.key.part]
        del waits[wait]
        if not waits:
            del self._waiting[part]
        self.in_flight.leave(wait.since, self._context.now(), is_served=is_served)

    def is_slow(self) -> bool:
        """Whether the store still serves requests, but so slowly that they count as stalled."""
        latency = self.in_flight.latency_s
        is_moving = self.in_flight.estimator.has_moved(max(4 * REPORT_INTERVAL_S, 2 * latency), self._context.now())
        return is_moving and latency > REPORT_INTERVAL_S / 4

    async def back_off(self, wait: Wait, error: StateUnavailable) -> None:
        """Pause after the store has given up on a request."""
        wait.reason = str(error)
        self._failed(wait.key, wait.reason)
        await self._context.sleep(RETRY_S)

    def stalled_keys(self) -> Iterator[Key]:
        """Yield the keys that wait for longer than a working store takes."""
        for waits in self._waiting.values():
            yield from (wait.key for wait in self._stalled_among(waits))

    def is_stalled(self, key: Key) -> bool:
        return any(wait.key.id == key.id for wait in self._stalled_among(self._waiting.get(key.part, ())))

    def _stalled_among(self, waits: Iterable[Wait]) -> Iterator[Wait]:
        late = self._context.now() - REPORT_INTERVAL_S / 2
        return (wait for wait in waits if wait.reason is not None or wait.since <= late)

    def _report(self) -> None:
        oldest = [next(iter(waits)) for waits in self._waiting.values()]
        reasons = {
            wait.key.part: wait.reason or self.states.unavailable_reason(wait.key.row())
            for wait in self._stalled_among(oldest)
        }
        if self._waiting:
            self._timers.start("report", REPORT_INTERVAL_S, self._report)
        if reasons:
            self._stalled(reasons)

    def stop(self) -> None:
        self._timers.close()
