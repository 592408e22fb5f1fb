"""The copy of a replicated map on disk: a row for each key, live or removed, and the map's version vector.

A write of the user is on disk before it is in memory or sent to anybody (``save``). Writes of other nodes are written
as they are merged. If the disk refuses one, the map goes on in memory and tries again later. It confirms no ``flush``
meanwhile, see ``file_checks``.

The version vector keeps removed values from coming back, see ``replication.version_vector``. It is
true only if all rows are there. So it is written after the rows that it covers. It is thrown away if a row may be
missing: after a power failure, if a row is damaged, or if a row could not be written. ``vector_notes`` has its layout.

A file has the note ``behind`` until its map has caught up for the first time. A file that has lost rows gets it again.

The note ``downtime`` is ``{Written, Periods}``, see ``replication.downtime``. It is written with the vector, so it also
tells when the file was last open. For a file of 0.13.0 or earlier, the node's own row of the vector tells that.

The id of a row is the ``key_bytes`` of its key. The first build of 0.1.0 made other ids under the same version, and
its second build wrote its rows beside those. So a key may have two rows, and the removal of the key would
delete only one. ``load`` merges all rows of a key, and then replaces them by one row with the right id. The result is
the layout of the second build, so the version stays, and that build can still open the file.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Collection, Generator, Hashable, Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import Any, Final

from barrel_p2p.disk.formats import Format
from barrel_p2p.disk.store import Notes, Rows, Step
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import ConfigError, DecodeError, StoreError
from barrel_p2p.maps.vector_notes import VECTOR_NOTE, VectorNotes
from barrel_p2p.replication.entry import Entry
from barrel_p2p.replication.hlc import MAX_WALL_MS, wall_ms
from barrel_p2p.replication.map_state import MapState
from barrel_p2p.replication.vector_wire import read_vector
from barrel_p2p.replication.wire import delta_term
from barrel_p2p.support.clock import Timer
from barrel_p2p.support.slices import batched
from barrel_p2p.term.keys import key_bytes, term_key
from barrel_p2p.term.tolerance import passing_on

log = logging.getLogger("barrel_p2p.maps")

MAP_FORMAT: Final = Format("maps", version=1)
BEHIND_NOTE: Final = "behind"
DOWNTIME_NOTE: Final = "downtime"
ROWS_AT_ONCE: Final = 100  # that are read in one step; takes one to three milliseconds
TICK_S: Final = 30.0  # between two writes of the version vector, and two attempts at rows that the disk refused


class MapFile:
    """The file of one map. ``load`` puts what it holds into ``state``, and must come first.

    A damaged file is set aside, and what could be read is kept.

    Attributes:
        is_behind: The rows have never been those of a copy that has caught up.

    Raises:
        ConfigError: The file can't be read, written or migrated, or a later release made it.
    """

    def __init__(self, context: ServiceContext, name: str, kind: Format, state: MapState) -> None:
        self._context = context
        self._state = state
        self._codec = context.codec
        self._store = context.disk.open(name, kind)
        context.disk.keep_reserve(self._store)
        self._vector = VectorNotes(context, state, self._store)
        self._unwritten: dict[bytes, Any] = {}  # keys by row, of what the disk refused
        self._batch: dict[bytes, Any] | None = None  # likewise, of what ``batch`` will write
        self._timer: Timer | None = None
        self._is_closed = False
        self._has_resumed = False  # The state has the downtime of the file, so the note may be replaced.
        self.is_behind = True

    # --- reading ------------------------------------------------------------------------------------------------------

    def load(self) -> Generator[None]:
        """Read the file in steps. The file is closed if that fails, or if the steps are given up."""
        try:
            yield from self._load()
        except BaseException:
            self.close()
            raise

    def _load(self) -> Iterator[None]:
        store, now = self._store, self._context.wall_ms()
        trustworthy = store.trustworthy
        undecodable = 0
        misplaced: dict[bytes, Hashable] = {}  # the ``term_key`` of each row that has another id than ``_row`` gives

        def deltas() -> Iterator[Any]:
            nonlocal undecodable
            for row, data in store.rows():
                try:
                    delta = self._codec.decode(data)
                    (index,) = map(term_key, delta)
                except (TypeError, ValueError):  # no term, or no map of one key
                    undecodable += 1
                    continue
                if row != key_bytes(index):
                    misplaced[row] = index
                yield delta

        refused, rest, vector = 0, deltas(), None
        try:
            for first in rest:
                refused += sum(self._state.restore(chain([first], islice(rest, ROWS_AT_ONCE)), None, now).values())
                yield
            vector = self._vector.read()
            is_new = vector is None and not self._state.map
            with store.database(writes=False):
                self.is_behind = is_new or store.note(BEHIND_NOTE) is not None
                self._resume(store.note(DOWNTIME_NOTE), vector, now)
        except StoreError as error:
            self._begin_anew(error)
            self._resume(None, vector, now)
            misplaced.clear()
            trustworthy = False
        lost = len(store.damaged) + undecodable + refused
        if lost:
            self.is_behind = True
            log.error("%s: %d rows are damaged, the map gets them back from other nodes", store.path, lost)
        if not trustworthy:
            log.warning("%s: the last writes may be missing, the map gets them back from other nodes", store.path)
        elif vector is not None and not lost:
            self._state.restore((), vector, now)
        if misplaced:
            yield from self._migrate(misplaced)
        self._tick()

    def _resume(self, note: bytes | None, vector: Any, now: int) -> None:
        """Count the time since the file was last open as downtime."""
        open_at = [wall_ms(heard) for node, _, heard in read_vector(vector, MAX_WALL_MS) if node == self._state.node]
        periods = None
        with contextlib.suppress(DecodeError):  # A damaged note costs only the earlier periods.
            match note and self._codec.decode(note):
                case (int() as written_ms, periods):
                    open_at.append(written_ms)
        self._state.downtime.resume(periods, max(open_at, default=now), now)
        self._has_resumed = True

    def _downtime_notes(self) -> Notes:
        note = self._codec.encode((self._context.wall_ms(), self._state.downtime.periods))
        return [(DOWNTIME_NOTE, note)] if self._has_resumed else []

    def _migrate(self, misplaced: Mapping[bytes, Hashable]) -> Iterator[None]:
        log.info("%s: migrating %d rows of an earlier release", self._store.path, len(misplaced))
        try:
            yield from self._store.migrate(self._moves(misplaced))
        except StoreError as error:
            if not error.corrupt:
                raise ConfigError(str(error)) from None
            self._begin_anew(error)

    def _moves(self, misplaced: Mapping[bytes, Hashable]) -> Iterator[Step]:
        """Replace rows by the entries of their keys, which have been merged from all rows."""
        # No write would ever replace a damaged row with an old id. The new vector doesn't cover what it held.
        yield Step(delete=self._store.damaged, notes=self._vector.whole())
        find = self._state.map.find
        # All deletions come first, so that none hits a row that has just moved.
        for rows in batched(misplaced, ROWS_AT_ONCE):
            yield Step(delete=[row for row in rows if find(misplaced[row]) is not None])
        for indices in batched(misplaced.values(), ROWS_AT_ONCE):
            yield Step([self._row(entry) for entry in map(find, indices) if entry is not None])

    def _begin_anew(self, error: StoreError) -> None:
        """Set the damaged file aside and write what is in memory to a new one."""
        self._store = self._store.begin_anew(error)
        self._vector = VectorNotes(self._context, self._state, self._store)
        self._unwritten.clear()
        self._store.write([self._row(entry) for entry in self._state.map.entries()], notes=[self._behind_note()])

    def _behind_note(self) -> tuple[str, bytes | None]:
        return BEHIND_NOTE, b"true" if self.is_behind else None

    def _write(self, rows: Rows, *, delete: Collection[bytes] = (), notes: Notes = (), adds: bool = True) -> None:
        """Write to the store. A file that turns out to be damaged is replaced."""
        try:
            self._store.write(rows, delete=delete, notes=notes, adds=adds)
        except StoreError as error:
            if not error.corrupt:
                raise
            self._begin_anew(error)
            self._store.write(rows, delete=delete, notes=notes)

    # --- writing ------------------------------------------------------------------------------------------------------

    def save(self, entry: Entry) -> None:
        """Write an entry that is not in the map yet.

        Raises:
            StoreError: The entry isn't on disk.
        """
        if self._batch is not None:
            self._batch[key_bytes(entry.index)] = entry.key
            return
        row = self._row(entry)
        self._write([row], adds=entry.live)
        self._unwritten.pop(row[0], None)

    @property
    def is_in_batch(self) -> bool:
        """Whether ``save`` leaves the writing to ``batch``."""
        return self._batch is not None

    @contextlib.contextmanager
    def batch(self) -> Iterator[None]:
        """Write all that is saved in the block at its end, in one transaction. Thousands of entries are much faster so.

        Raises:
            StoreError: The entries are not on disk yet. They are in the map, and are tried again.
        """
        self._batch = {}
        try:
            yield
        finally:
            try:
                self.flush()
            finally:
                self._batch = None

    def flush(self) -> None:
        """Write what the present batch has so far. Raises what ``batch`` raises."""
        if self._batch:
            rows, self._batch = self._batch, {}
            try:
                self._update(rows)
            except StoreError:
                self._unwritten.update(rows)
                raise

    def update(self, keys: Iterable[Any]) -> None:
        """Bring the rows of some keys up to date with the map. Its replica may outlast the file."""
        if self._is_closed:
            return
        rows = {key_bytes(term_key(key)): key for key in keys}
        try:
            self._update(rows)
        except StoreError as error:
            if not self._unwritten:
                log.error("%s; the map goes on in memory, and this is tried again", error)
            self._unwritten.update(rows)

    def _update(self, keys: Mapping[bytes, Any]) -> None:
        entries = {row: self._state.map.entry(key) for row, key in keys.items()}
        rows = [self._row(entry) for entry in entries.values() if entry is not None]
        gone = [row for row, entry in entries.items() if entry is None]
        if gone:
            self._write_with_vector(rows, delete=gone)
        else:
            self._write(rows, adds=any(entry is not None and entry.live for entry in entries.values()))

    def _write_with_vector(self, rows: Rows, *, delete: Collection[bytes] = ()) -> None:
        if self._unwritten:
            self._write(rows, delete=delete, notes=[(VECTOR_NOTE, None), *self._downtime_notes()])
            return
        vector = self._vector  # If the write replaces the file, the new one still needs all archived rows.
        self._write(rows, delete=delete, notes=[*vector.changes(), self._behind_note(), *self._downtime_notes()])
        vector.written()

    def note_caught_up(self) -> None:
        if self.is_behind:
            self.is_behind = False
            self._catch_up()

    def _tick(self) -> None:
        self._timer = self._context.call_at(self._context.now() + TICK_S, self._tick)
        self._catch_up()

    def _catch_up(self) -> None:
        """Write what could not be written before, and the version vector."""
        try:
            self.complete()
        except StoreError as error:
            log.debug("still %d entries unwritten: %s", len(self._unwritten), error)
            return
        try:
            self._write_with_vector(())
        except StoreError as error:
            log.debug("what the map has seen could not be written: %s", error)

    def complete(self) -> None:
        """Write what the disk has refused, so that the file has the whole map. Raises StoreError."""
        if self._unwritten:
            self._update(self._unwritten)
            log.info("%s: %d entries that had to wait are written", self._store.path, len(self._unwritten))
            self._unwritten.clear()

    async def sync(self) -> None:
        """Wait until the writes so far survive a power failure.

        Raises:
            StoreError: They may not.
        """
        try:
            await self._context.disk.flush(self._store)
        except OSError as error:
            raise StoreError(
                f"could not flush {self._store.path}: {error}. The change is in effect, but a power failure may undo "
                "it: fix the disk, and repeat the change"
            ) from None

    def _row(self, entry: Entry) -> tuple[bytes, bytes]:
        return key_bytes(entry.index), passing_on(self._codec.encode, delta_term([entry]))

    def close(self) -> None:
        """Write the rest and close the file."""
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()
        if self._timer is not None or not self._store.trustworthy:  # else it is half read, and the file knows more
            self._catch_up()
        if self._unwritten:
            log.error("%s: %d entries could not be written", self._store.path, len(self._unwritten))
        try:
            self._store.close()
        except StoreError as error:
            if not error.corrupt:
                log.error("%s", error)
                return
            self._begin_anew(error)
            self._store.close()
