"""What the program sees of a map with ``ttl_ms``, and the timer that frees its expired entries.

The timer fires at most once a second, and may be late. So reads don't rely on it, but compare each stamp with the time.
That time stands still from a read until the next turn of the event loop. Otherwise ``m[key]`` could fail right after
``key in m``. This also spares most reads the clock.
"""

from __future__ import annotations

from _thread import get_ident
from collections.abc import Hashable, Iterator, Mapping
from functools import partial
from math import inf
from typing import Any, Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.replication.driver import ReplicaDriver
from barrel_p2p.replication.entry import Entry
from barrel_p2p.replication.expiry import Expire, ExpiringState
from barrel_p2p.replication.map_state import MapFull
from barrel_p2p.support.clock import Timers

PAUSE_S: Final = 0.005  # between two slices of many entries that expire together


class Unexpired(Mapping[Hashable, Entry]):
    """The live entries of a map whose time isn't up. Any thread may read them.

    Attributes:
        held_for: The thread of the event loop, while its time stands still.
        held: ``expired_below`` at that time.
    """

    def __init__(self, context: ServiceContext, state: ExpiringState, replica: ReplicaDriver) -> None:
        self._context = context
        self._runtime = context.runtime
        self._state = state
        self._replica = replica
        self._entries = state.map.view
        self.held_for: int | None = None
        self.held = 0
        self._end_turn = partial(setattr, self, "held_for", None)
        self._timers = Timers(context.calendar)
        self._due_ms = inf

    # --- reading ------------------------------------------------------------------------------------------------------

    def __getitem__(self, index: Hashable) -> Entry:
        entry = self._entries[index]
        if self.has_expired(entry):
            raise KeyError(index)
        return entry

    def get(self, index: Any, default: Any = None) -> Any:
        entry = self._entries.get(index)
        if entry is None or entry.stamp < (self.held if get_ident() == self.held_for else self.expired_below()):
            return default
        return entry

    def __contains__(self, index: object) -> bool:
        return self.get(index) is not None

    def has_expired(self, entry: Entry) -> bool:
        return entry.stamp < self.expired_below()

    def values(self) -> Any:
        below = self.expired_below()
        if not self._state.by_age.may_have_below(below):
            return self._entries.values()
        return [entry for entry in list(self._entries.values()) if entry.stamp >= below]

    def __iter__(self) -> Iterator[Hashable]:
        return (entry.index for entry in self.values())

    def __len__(self) -> int:
        if get_ident() != self._runtime.thread:  # The queue may change meanwhile.
            return len(self.values())
        return len(self._entries) - self._state.by_age.count_below(self.expired_below())

    def expired_below(self) -> int:
        """Values with smaller stamps have expired. Lookups read ``held`` first, to save this call."""
        thread = get_ident()
        if thread != self._runtime.thread:
            return self._state.expired_below()
        if self.held_for is None:
            self.held = self._state.expired_below()
            self.held_for = thread
            self._context.call_soon(self._end_turn)
        return self.held

    # --- freeing ------------------------------------------------------------------------------------------------------

    def prepare_put(self, key: Any, value: Any, wall_ms: int) -> Entry:
        """``MapState.prepare_put``. If the map is full, it doesn't wait for the timer to free expired entries."""
        while True:
            try:
                return self._state.prepare_put(key, value, wall_ms)
            except MapFull:
                count = len(self._entries)
                self._replica.write(Expire(self.expired_below()))
                if len(self._entries) == count:
                    raise

    def set_timer(self) -> None:
        """Call this after each change of the entries or of their lifetime."""
        ttl_ms = self._state.ttl_ms
        due_ms = inf if ttl_ms is None else self._state.by_age.first_second_ends_ms() + ttl_ms
        if due_ms < self._due_ms:
            self._due_ms = due_ms
            self._timers.start("due", max((due_ms - self._context.calendar.wall_ms()) / 1000, PAUSE_S), self._expire)

    def _expire(self) -> None:
        self._due_ms = inf
        self._replica.write(Expire(self._state.expired_below()))
        self.set_timer()

    def close(self) -> None:
        self._timers.close()
