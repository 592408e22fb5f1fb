"""What the program sees of a map with ``ttl_ms``, and the timer that frees its expired entries.

The timer fires at most once a second, and may be late. So reads don't rely on it, but compare each stamp with the time.
That time stands still from a read until the next turn of the event loop. Otherwise ``m[key]`` could fail right after
``key in m``. This also spares most reads the clock.
"""

from __future__ import annotations

from _thread import get_ident
from collections.abc import Hashable, Iterator, Mapping
from math import inf
from typing import Any, Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.replication.driver import ReplicaDriver
from barrel_p2p.replication.entry import Entry
from barrel_p2p.replication.expiry import Expire, ExpiringState
from barrel_p2p.support.clock import Timers

PAUSE_S: Final = 0.005  # between two slices of many entries that expire together


class Unexpired(Mapping[Hashable, Entry]):
    """The live entries of a map whose time isn't up. Any thread may read them."""

    def __init__(self, context: ServiceContext, state: ExpiringState, replica: ReplicaDriver) -> None:
        self._context = context
        self._state = state
        self._replica = replica
        self._entries = state.map.view
        self._held_for: int | None = None  # the thread of the event loop, while its time stands still
        self._held = 0  # ``expired_below`` at that time
        self._timers = Timers(context.calendar)
        self._due_ms = inf

    # --- reading ------------------------------------------------------------------------------------------------------

    def __getitem__(self, index: Hashable) -> Entry:
        """The three lookups repeat the test of ``_expired_below``, because a call would add half to their time."""
        entry = self._entries[index]
        if entry.stamp < (self._held if get_ident() == self._held_for else self._expired_below()):
            raise KeyError(index)
        return entry

    def get(self, index: Any, default: Any = None) -> Any:
        entry = self._entries.get(index)
        if entry is None or entry.stamp < (self._held if get_ident() == self._held_for else self._expired_below()):
            return default
        return entry

    def __contains__(self, index: object) -> bool:
        entry = self._entries.get(index)
        return entry is not None and entry.stamp >= (
            self._held if get_ident() == self._held_for else self._expired_below()
        )

    def has_expired(self, entry: Entry) -> bool:
        return entry.stamp < self._expired_below()

    def values(self) -> Any:
        below = self._expired_below()
        if not self._state.by_age.may_have_below(below):
            return self._entries.values()
        return [entry for entry in list(self._entries.values()) if entry.stamp >= below]

    def __iter__(self) -> Iterator[Hashable]:
        return (entry.index for entry in self.values())

    def __len__(self) -> int:
        if get_ident() != self._context.runtime.thread:  # The queue may change meanwhile.
            return len(self.values())
        return len(self._entries) - self._state.by_age.count_below(self._expired_below())

    def _expired_below(self) -> int:
        thread = get_ident()
        if thread != self._context.runtime.thread:
            return self._state.expired_below()
        if self._held_for is None:
            self._held, self._held_for = self._state.expired_below(), thread
            self._context.call_soon(self._end_turn)
        return self._held

    def _end_turn(self) -> None:
        self._held_for = None

    # --- freeing ------------------------------------------------------------------------------------------------------

    def set_timer(self) -> None:
        """Call this after each change of the entries or of their lifetime."""
        ttl_ms = self._state.ttl_ms
        due_ms = inf if ttl_ms is None else self._state.by_age.first_second_ends_ms() + ttl_ms
        if due_ms < self._due_ms:
            self._due_ms = due_ms
            self._timers.start("due", max((due_ms - self._context.calendar.wall_ms()) / 1000, PAUSE_S), self._expire)

    def _expire(self) -> None:
        self._due_ms = inf
        self._replica.write(Expire())
        self.set_timer()

    def close(self) -> None:
        self._timers.close()
