"""The persistent maps that the program has deleted on this node. A backup must not take them for lost.

``delete`` removes only one copy. So each note names other nodes that have held the map, and may still have it.
"""

from __future__ import annotations

import logging
from contextlib import closing
from typing import Final

import msgspec

from barrel_p2p.copies.holders import Holders
from barrel_p2p.disk.disk import Disk
from barrel_p2p.disk.formats import Format
from barrel_p2p.disk.jobs import Background, DiskTask, Job
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import ConfigError, StoreError
from barrel_p2p.membership.service import Membership
from barrel_p2p.support.bounded import put_newest
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.maps")

FILE: Final = "deleted_maps.db"
FORMAT: Final = Format("deleted maps", version=1)  # One row has all notes as JSON, the oldest first.
MAX_NOTES: Final = 1000  # Beyond this, the oldest note ends.
MAX_HOLDERS: Final = 16  # In a larger cluster, a sample is enough.
_ROW: Final = b"notes"
_FAULTS: Final = (ConfigError, StoreError, OSError, msgspec.DecodeError)

Notes = dict[str, tuple[str, ...]]


def read_notes(disk: Disk) -> Notes:
    try:
        if not disk.exists(FILE):
            return {}
        with closing(disk.open(FILE, FORMAT)) as store:
            return msgspec.json.decode(store.get(_ROW) or b"{}", type=Notes)
    except _FAULTS as error:
        log.warning("can't read %s, so a backup may need --without for a deleted map: %s", FILE, error)
        return {}


class Deletions:
    """Remembers which maps the program has deleted on this node.

    The file is open only while it is used, because that is rare. Without a note, a backup only asks for a flag.
    """

    def __init__(self, context: ServiceContext, membership: Membership, holders: Holders, notes: Notes) -> None:
        self._context = context
        self._members = membership.table
        self._holders = holders
        self._notes = notes
        self._background = Background(context.runtime.loop, self._save)

    def add(self, name: Atom) -> None:
        """This blocks, as the deletion of the file does."""
        put_newest(self._notes, str(name), self._holders_of(name, ()), MAX_NOTES)
        DiskTask(self._background.end()).finish_now()
        DiskTask(self._save()).finish_now()

    def review(self) -> Notes:
        """Return the notes. Each first gets the present holders, because a map may have been opened again."""
        notes = {name: self._holders_of(Atom(name), earlier) for name, earlier in self._notes.items()}
        if notes != self._notes:
            self._notes = dict(notes)
            self._background.wake()
        return notes

    async def close(self) -> None:
        await DiskTask(self._background.end()).finish()

    def _holders_of(self, name: Atom, earlier: tuple[str, ...]) -> tuple[str, ...]:
        nodes = [*self._holders.of(name), *self._holders.lost(name)]
        members = [str(node) for node in nodes if not self._members[node].is_client]
        return tuple(dict.fromkeys([*members, *earlier]))[:MAX_HOLDERS]

    async def _save(self) -> None:
        try:
            with closing(self._context.disk.worker()) as worker:
                await Job(worker.run, self._write, msgspec.json.encode(self._notes))
        except _FAULTS as error:
            log.warning("can't write %s, so a backup may need --without for a deleted map: %s", FILE, error)

    def _write(self, notes: bytes) -> None:
        with closing(self._context.disk.open(FILE, FORMAT)) as store:
            store.write([(_ROW, notes)])
