"""The version vector in the notes of a map's file.

The note ``testimony`` has only the recent rows, because it is written every few seconds. The archived rows have a note
for each day, such as ``vector past 20833``, which is written when that day changes.

Those notes count only if ``testimony`` has the key ``split``. Otherwise it has the whole vector.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping
from typing import Any, Final

from barrel_p2p.disk.store import Notes, Store
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import DecodeError
from barrel_p2p.replication.archive import Archive
from barrel_p2p.replication.map_state import MapState
from barrel_p2p.replication.vector_wire import write_vector
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.maps")

VECTOR_NOTE: Final = "testimony"
DAY_NOTES: Final = "vector "  # begins their names
SPLIT: Final = Atom("split")  # no node has a name without @


class VectorNotes:
    """Makes the notes for one ``store``. Its owner writes them, and calls ``written`` if that has succeeded."""

    def __init__(self, context: ServiceContext, state: MapState, store: Store) -> None:
        self._context = context
        self._codec = context.codec
        self._state = state
        self._store = store
        self._archives = {"past": state.seen.past, "unshared": state.seen.unshared}
        # The checksum of each day's note in the file, and of each archive. None: it is from an earlier incarnation.
        self._day_sums: Mapping[str, int | None] = {}
        self._checksums: list[int] | None = None
        self._after_write: tuple[list[int] | None, Mapping[str, int | None]] = None, {}

    def read(self) -> Any:
        """Return the vector in the file, or None. This comes before the first ``changes``.

        Raises:
            StoreError: The file can't be read.
        """
        with self._store.database(writes=False):
            self._day_sums = dict.fromkeys(self._store.record_names(DAY_NOTES))
            try:
                return self._read_rows()
            except DecodeError as error:
                log.error("%s: what the map has seen is damaged: %s", self._store.path, error)
                return None

    def _read_rows(self) -> Any:
        vector = self._decode(VECTOR_NOTE)
        if not isinstance(vector, Mapping) or SPLIT not in vector:
            return vector
        rows: dict[Atom, Any] = {}
        for part in [*map(self._decode, self._day_sums), vector]:
            if isinstance(part, Mapping):
                rows.update({node: row for node, row in part.items() if type(node) is Atom and node != SPLIT})
        return rows

    def _decode(self, name: str) -> Any:
        data = self._store.note(name)
        return None if data is None else self._codec.decode(data)

    def whole(self) -> Notes:
        """The notes with the whole vector, for a migration."""
        vector = self._state.testimony(self._context.wall_ms())
        return [(VECTOR_NOTE, self._codec.encode(vector)), *((name, None) for name in self._day_sums)]

    def changes(self) -> Notes:
        """The notes of an open file that differ from those written last."""
        vector: dict[Atom, Any] = self._state.recent_vector(self._context.wall_ms())
        if any(archive.sums for archive in self._archives.values()):
            vector[SPLIT] = True
        return [(VECTOR_NOTE, self._codec.encode(vector)), *self._changed_days()]

    def _changed_days(self) -> Iterator[tuple[str, bytes | None]]:
        checksums = self._present_checksums()
        if self._checksums == checksums:
            self._after_write = checksums, self._day_sums
            return
        days = self._present_days()
        self._after_write = checksums, {name: archive.sums[day] for name, (archive, day) in days.items()}
        for name, (archive, day) in days.items():
            if self._day_sums.get(name) != archive.sums[day]:
                yield name, self._codec.encode(write_vector(self._state.seen.rows(archive.of_days([day]))))
        yield from ((name, None) for name in self._day_sums if name not in days)

    def written(self) -> None:
        """The result of ``changes`` is in the file now."""
        self._checksums, self._day_sums = self._after_write

    def _present_checksums(self) -> list[int]:
        return [archive.checksum for archive in self._archives.values()]

    def _present_days(self) -> dict[str, tuple[Archive, int]]:
        """By the names of their notes."""
        archives = self._archives.items()
        return {f"{DAY_NOTES}{kind} {day}": (archive, day) for kind, archive in archives for day in archive.sums}
