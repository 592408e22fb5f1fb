"""``reminders.db``: the file of a map, with a note of the nodes that have other copies.

The file is made for the first reminder, because most clusters never have one. The event loop never waits for it.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Sequence
from typing import Final

import msgspec
from msgspec import Struct

from barrel_p2p.disk.formats import Format
from barrel_p2p.disk.jobs import Job
from barrel_p2p.disk.store import Rows
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import ConfigError, StoreError
from barrel_p2p.maps.disk import ROWS_PER_WRITE, MapFile
from barrel_p2p.replication.entry import Entry
from barrel_p2p.replication.map_state import MapFull, MapState
from barrel_p2p.support.futures import set_exception, set_result
from barrel_p2p.support.slices import batched
from barrel_p2p.term.node_name import validate_node_name
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.reminders")

FILE: Final = "reminders.db"
REMINDER_FORMAT: Final = Format("reminders", version=1)
MEMBERS_NOTE: Final = "members"  # JSON; a file may lack it
# A quicker flush shares the job of its write, because a second job would cost a fifth more CPU time. A slower one must
# not hold up the broadcast and the next pass.
QUICK_S: Final = 0.02


class _Staged(Struct, frozen=True):
    """A write that isn't in the map yet."""

    entry: Entry
    is_flushed: asyncio.Future[bool]  # It is done when the entry is in the map.


class ReminderFile(MapFile):
    """The file of the reminders.

    ``commit`` puts an entry of ``write`` into the map.

    Attributes:
        members: The nodes that the file has named when it was loaded. None if it doesn't tell.
    """

    def __init__(self, context: ServiceContext, state: MapState, commit: Callable[[Entry], None]) -> None:
        super().__init__(context, FILE, REMINDER_FORMAT, state)
        self._commit = commit
        self._staged: list[_Staged] = []
        self._is_quick = False  # The last flush took less than ``QUICK_S``.
        self.members: list[Atom] | None = None

    def record_members(self, members: Sequence[Atom]) -> None:
        """This alone doesn't make the file."""
        self._notes[MEMBERS_NOTE] = msgspec.json.encode([str(member) for member in members])
        if self.is_open:
            self._write_soon()

    async def write(self, entry: Entry) -> None:
        """Write an entry to the file, then to the map, and wait for the flush. A cancellation stops only that wait.

        Raises:
            StoreError: Nothing has changed, unless only the flush has failed.
            MapFull: Nothing has changed.
        """
        staged = _Staged(entry, self._context.runtime.loop.create_future())
        self._staged.append(staged)
        self._state.uncommitted[entry.stamp] = None
        self._background.wake()
        if not await staged.is_flushed:
            began = self._context.now()
            await self.sync()
            self._is_quick = self._context.now() - began < QUICK_S

    async def settled(self) -> None:
        """Wait until each entry of ``write`` is in the map, or was refused."""
        if self._state.uncommitted:
            await self._after_next_pass()

    def _read_notes(self) -> tuple[bytes | None, bytes | None]:
        with contextlib.suppress(ConfigError, msgspec.DecodeError):
            names = msgspec.json.decode(self._store.note(MEMBERS_NOTE) or b"", type=list[str])
            self.members = [validate_node_name(name) for name in names]
        return super()._read_notes()

    async def _catch_up(self) -> None:
        staged, self._staged = self._staged, []
        try:
            await self._catch_up_with(staged)
        except Exception as error:  # No caller may wait for ever.
            self._refuse(staged, error)
            raise

    async def _catch_up_with(self, staged: Sequence[_Staged]) -> None:
        if staged and not self.is_open:
            try:
                await self._open()
            except (ConfigError, StoreError) as error:
                self._refuse(staged, error)
                staged = []
        await super()._catch_up()
        for is_live in (False, True):  # A full disk still takes removals.
            for some in batched([each for each in staged if each.entry.live is is_live], ROWS_PER_WRITE):
                await self._write_staged(some, adds=is_live)

    async def _write_staged(self, staged: Sequence[_Staged], *, adds: bool) -> None:
        entries = [self._state.rebased(each.entry) for each in staged]
        rows = [self._row(entry) for entry in entries if entry is not None]
        is_written = is_flushed = False
        if self._is_quick:
            began = self._context.now()
            is_written, is_flushed = await Job(self._worker.run, self._try_with_flush, rows, adds)
            self._is_quick = is_flushed and self._context.now() - began < QUICK_S
        try:
            if not is_written:
                await self._write(rows, adds=adds)
        except (ConfigError, StoreError) as error:
            self._refuse(staged, error)
            return
        for each in staged:
            self._state.uncommitted.pop(each.entry.stamp, None)
            self._take_in(each, is_flushed=is_flushed)

    def _try_with_flush(self, rows: Rows, adds: bool) -> tuple[bool, bool]:
        """Return whether the write and the flush have succeeded. The slow way repeats what has failed."""
        is_written = False
        with contextlib.suppress(ConfigError, StoreError, OSError):
            self._store.write(rows, adds=adds)
            is_written = True
            self._store.sync()
            return True, True
        return is_written, False

    def _take_in(self, staged: _Staged, *, is_flushed: bool) -> None:
        """The map may have changed while the disk was at work."""
        entry = self._state.rebased(staged.entry)
        if entry is not staged.entry:
            self.update([staged.entry.key])
        if entry is not None:
            entries = self._state.map
            if entry.live and (reason := entries.lacks_room(entries.find(entry.index), entry.key, entry.size)):
                self.update([entry.key])
                set_exception(staged.is_flushed, MapFull(reason))
                return
            self._commit(entry)
        set_result(staged.is_flushed, is_flushed)

    def _refuse(self, staged: Sequence[_Staged], error: Exception) -> None:
        for each in staged:
            self._state.uncommitted.pop(each.entry.stamp, None)
            set_exception(each.is_flushed, StoreError(str(error)))

    def _report(self, error: Exception) -> None:
        text = "%s; until the disk works again, a restart may lose reminders, or repeat those that have fired"
        log.error(text, error)
