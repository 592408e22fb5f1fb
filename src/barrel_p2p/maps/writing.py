"""The way of the program's writes to one map: to the disk, into the map, to its watchers, and to other nodes."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.maps.disk import MapFile
from barrel_p2p.maps.expiry import Unexpired
from barrel_p2p.maps.flushing import Flushing
from barrel_p2p.maps.former import FormerEntries
from barrel_p2p.maps.views import FIXED, Views
from barrel_p2p.replication.driver import ReplicaDriver
from barrel_p2p.replication.entry import Entry, Packed
from barrel_p2p.replication.map_state import MapState, Remove
from barrel_p2p.replication.ormap import Change
from barrel_p2p.replication.wire import PART_ENTRIES, delta_parts


class Writer:
    """Writes to a map that is open, and not in the middle of a merge.

    Keys are the map's own copies, and values are encoded.

    Args:
        notify: Gets the changes, once they are in the map.

    Attributes:
        prepare_put: ``MapState.prepare_put``, for a write that ``commit`` finishes.
        wall_ms: The time by which the map stamps.
    """

    def __init__(
        self,
        context: ServiceContext,
        state: MapState,
        replica: ReplicaDriver,
        file: MapFile | None,
        flushing: Flushing,
        former: FormerEntries,
        views: Views,
        notify: Callable[[Sequence[Change]], None],
    ) -> None:
        self._context = context
        self._state = state
        self._replica = replica
        self._file = file
        self._flushing = flushing
        self._former = former
        self._views = views
        self._notify = notify
        self.prepare_put: Callable[[Any, bytes, int], Entry] = state.prepare_put
        self.wall_ms: Callable[[], int] = context.wall_ms
        self._unsent: dict[Hashable, Entry] = {}  # written, and not broadcast yet
        self._inherited: list[Entry] = []

    def begin_to_expire(self, unexpired: Unexpired) -> None:
        self.prepare_put = unexpired.prepare_put
        self.wall_ms = self._context.calendar.wall_ms

    def batch(self) -> AbstractContextManager[None]:
        """The disk gets the writes of the block together."""
        return nullcontext() if self._file is None else self._file.batch()

    def put(self, key: Any, data: bytes) -> None:
        self.commit(self._prepare(key, data, self.wall_ms()))

    def put_all(self, pairs: Iterable[tuple[Any, bytes]]) -> None:
        """``put`` some keys at one time, and report them together. After an error, the earlier ones are set."""
        wall_ms = self.wall_ms()
        entries, changes = [], []
        try:
            for key, data in pairs:
                entry = self._prepare(key, data, wall_ms)
                changes.append(self._store(entry))
                entries.append(entry)
        finally:
            if entries:
                self._publish(entries, changes)

    def remove(self, key: Any) -> None:
        self.commit(self._state.prepare(Remove(key), self.wall_ms()))

    def commit(self, entry: Entry) -> None:
        self._publish((entry,), (self._store(entry),))

    def _prepare(self, key: Any, data: bytes, wall_ms: int) -> Entry:
        if type(key) not in FIXED:
            self._former.mark_next_put(key, wall_ms)
        return self.prepare_put(key, data, wall_ms)

    def _store(self, entry: Entry) -> Change:
        if self._file is not None:
            self._file.save(entry)
        change = self._state.map.store(entry)
        old = change.old
        if type(old) is Packed and old.unknown_fields and type(entry) is Packed:
            self._views.warn_of_dropped_fields(old, entry)
        return change

    def _publish(self, entries: Sequence[Entry], changes: Sequence[Change]) -> None:
        self._flushing.record(entries)
        self._notify(changes)
        may_leave = not self._unsent and (self._file is None or not self._file.is_in_batch)
        for joined, entry in enumerate(entries):
            if not (may_leave and self._replica.joiner.join(entry)):
                return self._announce_soon(entries[joined:])

    def _announce_soon(self, entries: Sequence[Entry]) -> None:
        """No delta that waits anyway has taken the entries. So they leave at the end of the turn."""
        if not self._unsent:
            self._replica.joiner.keep_place()
            self._context.call_soon(self.announce)
        for entry in entries:
            self._unsent[entry.index] = entry
        if len(self._unsent) >= PART_ENTRIES:
            self.announce()

    def announce(self) -> None:
        """Broadcast the writes of this turn of the event loop. Many entries cost little more than one."""
        if self._file is not None:
            self._file.flush()  # what other nodes have must be on disk here
        unsent, self._unsent = self._unsent, {}
        self._replica.joiner.add_entries(unsent.values())

    # --- a map that is opened again -----------------------------------------------------------------------------------

    def writes_since(self, stamp: int) -> list[Entry]:
        entries = self._state.map.entries()
        return [entry for entry in entries if entry.stamp >= stamp and entry.node in (None, self._state.node)]

    def inherit(self, writes: list[Entry]) -> None:
        """Take over the undelivered writes of an earlier opening. Like those of other nodes, they arrive later."""
        self._inherited = writes
        self._context.call_soon(self._merge_inherited)

    def _merge_inherited(self) -> None:
        writes, self._inherited = self._inherited, []
        if writes:
            for delta in delta_parts(writes):
                self._replica.learn(delta)
            self._flushing.record(writes)
            self._replica.joiner.add_entries(writes)

    def close(self) -> None:
        """Broadcast all that still waits."""
        self._merge_inherited()
        self.announce()
