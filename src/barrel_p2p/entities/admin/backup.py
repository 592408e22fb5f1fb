"""Copies the states and reminders of a kind between its store and a file, a few rows at a time."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable, Iterator
from contextlib import aclosing
from functools import partial
from typing import IO, Final

from barrel_p2p.entities.admin import failover, files, wire
from barrel_p2p.entities.admin.backup_file import Reader, Writer, is_backup_of
from barrel_p2p.entities.admin.files import OpenFile, Place
from barrel_p2p.entities.admin.reports import Restored
from barrel_p2p.entities.admin.service import StateAdmin
from barrel_p2p.entities.admin.together import together
from barrel_p2p.entities.admin.wire import Entry
from barrel_p2p.entities.keys import describe
from barrel_p2p.entities.record import segments
from barrel_p2p.entities.record.record import Record, Reminder, decode
from barrel_p2p.errors import DecodeError, StateUnavailable
from barrel_p2p.support.slices import batched
from barrel_p2p.term.types import Atom

BATCHES_AT_ONCE: Final = 4  # The concurrent requests of a restore. One is stored while the next ones travel.


class Observer:
    """Follows a backup or a restore. An error that it raises ends the work."""

    def advanced(self, done: int, total: int | None) -> None:
        """This many entries of the present part are copied."""

    def skipped(self, key: bytes) -> None:
        """A restore has left a key out, because it has another state. ``key`` is its row, or its term in a table."""

    def unavailable(self, error: StateUnavailable) -> None:
        """A backup can't read the rest of a kind. If this returns, the file has the states that were read."""
        raise error


def in_batches(entries: Iterable[Entry]) -> Iterator[tuple[Entry, ...]]:
    """Yield as many entries at a time as one request may have."""
    batch: list[Entry] = []
    size = 0
    for entry in entries:
        length = wire.size_of(entry)
        if batch and (len(batch) == wire.PAGE_ROWS or size + length > wire.PAGE_BYTES):
            yield tuple(batch)
            batch = []
            size = 0
        batch.append(entry)
        size += length
    if batch:
        yield tuple(batch)


# --- backing up -------------------------------------------------------------------------------------------------------


async def batches(
    admin: StateAdmin, kind: str, host: Atom, *, whole: bool = False
) -> AsyncGenerator[Iterable[Entry], None]:
    """Yield all rows with their states, or their ``whole`` records. Reading takes no key, so processes go on."""
    cursor = None
    while cursor != 0:
        page = await admin.ask(kind, host, wire.Scan(cursor or 0, whole))
        cursor = page.cursor
        yield page.entries


async def back_up(admin: StateAdmin, kind: str, target: Place, through: str | None, *, overwrite: bool) -> int:
    """Return the number of states."""
    if await files.is_stream(admin.context.disk, target):  # It can't begin anew on another host.
        through = await admin.choose_host(kind, through)
    what = "this kind. To replace it, pass --overwrite or overwrite=True"
    is_earlier = partial(is_backup_of, kind)

    async def attempt(host: Atom) -> int:
        async with files.writing(admin.context, target, is_earlier, what, overwrite=overwrite) as out:
            return await write_kind(admin, kind, host, out, out.file, Observer())

    return await failover.read(admin, kind, through, attempt)


async def write_kind(admin: StateAdmin, kind: str, host: Atom, out: OpenFile, file: IO[bytes], seen: Observer) -> int:
    """Write a kind into ``file``, which is ``out`` or a part of it. Return the number of states.

    Reminders that are in no record are listed before and after the states, because they may move into their records.
    """
    count = 0
    reminders = {}
    writer = await out.run(Writer, file, kind)
    try:
        reminders = await _reminders(admin, kind, host)
        async with aclosing(batches(admin, kind, host, whole=True)) as found:
            async for entries in found:
                count += sum(
                    bool(_record(kind, row, data).state) for row, data in entries if not segments.is_segment(row)
                )
                await out.run(writer.add, entries)
                seen.advanced(count, None)
        reminders |= await _reminders(admin, kind, host)
    except StateUnavailable as error:
        seen.unavailable(error)
    await out.run(writer.finish, reminders.values())
    return count


async def _reminders(admin: StateAdmin, kind: str, host: str) -> dict[tuple[bytes, str], wire.Reminder]:
    listed = admin.pages(kind, host, of_reminders=True)
    return {(each.row, each.name): each async for page in listed for each in page.reminders}


def _record(kind: str, row: bytes, data: bytes) -> Record:
    try:
        return decode(data)
    except DecodeError as error:
        raise DecodeError(f"{describe(kind, row)} can't be read: {error}") from None


# --- restoring --------------------------------------------------------------------------------------------------------


async def restore(
    admin: StateAdmin, kind: str, source: Place, through: str | None, *, overwrite: bool, seen: Observer | None = None
) -> Restored:
    host = await admin.choose_host(kind, through)
    async with files.reading(admin.context.disk, source) as found:
        reader = await found.run(Reader, found.file, found.name, kind)
        work = KindRestore(admin, host, found, reader, overwrite=bool(overwrite))
        restored = await work.store(seen or Observer())
        await work.release(Observer())
    return restored


class KindRestore:
    """Stores all records with their reminders held, and then releases the reminders.

    A reminder may call any other key, so none may run earlier. The hold is in the records. So it outlasts a restore
    that fails, and an entity can cancel or replace a held reminder.
    """

    def __init__(self, admin: StateAdmin, host: Atom, source: OpenFile, reader: Reader, *, overwrite: bool) -> None:
        self._admin = admin
        self._host = host
        self._source = source
        self._reader = reader
        self._overwrite = overwrite
        self.kind = reader.kind
        self._states = 0  # of the backup
        self._held = 0  # The number of records with reminders.

    async def store(self, seen: Observer) -> Restored:
        await self._ask(wire.Hosts())  # A wrong host is an error even if the backup is empty.
        done = skipped = 0
        async for entries in self._chunks(self._held_entries()):
            await together(
                map(self._store_batch, in_batches(entry for entry in entries if segments.is_segment(entry[0])))
            )
            records = [entry for entry in entries if not segments.is_segment(entry[0])]
            for result in await together(map(self._store_batch, in_batches(records))):
                skipped += result.count
                for row in result.rows:
                    seen.skipped(row)
            done += len(entries)
            seen.advanced(done, max(done, self._reader.size))
        return Restored(self._states - skipped, skipped)

    async def release(self, seen: Observer) -> None:
        """The file is read again, so that memory needn't hold the keys."""
        if not self._held:
            return
        done = 0
        held = ((row, b"") for row, record, _ in self._records() if record is not None and record.reminders)
        async for entries in self._chunks(held):
            await together(self._ask(wire.ReleaseAll(tuple(row for row, _ in batch))) for batch in in_batches(entries))
            done += len(entries)
            seen.advanced(done, self._held)

    async def _chunks(self, entries: Iterator[Entry]) -> AsyncGenerator[list[Entry], None]:
        """Run an iterator over the file on its worker."""
        some = batched(in_batches(entries), BATCHES_AT_ONCE)
        while chunk := await self._source.run(next, some, None):
            yield [entry for batch in chunk for entry in batch]

    def _held_entries(self) -> Iterator[Entry]:
        for row, record, data in self._records():
            if record is not None:
                self._states += bool(record.state)
            if record is not None and record.reminders:
                self._held += 1
                yield row, record.map_reminders(Reminder.held).encode()
            else:
                yield row, data

    def _records(self) -> Iterator[tuple[bytes, Record | None, bytes]]:
        """Yield each entry with its record, which has all reminders of its key. A segment of replies has no record."""
        apart = dict(self._reader.reminders)
        for row, data in self._reader.entries():
            record = None if segments.is_segment(row) else _with(_record(self.kind, row, data), apart.pop(row, ()))
            yield row, record, data
        for row, reminders in apart.items():
            yield row, _with(decode(b""), reminders), b""

    async def _store_batch(self, entries: tuple[Entry, ...]) -> wire.Result:
        return await self._ask(wire.RestoreAll(entries, self._overwrite))

    async def _ask(self, request: wire.Request) -> wire.Result:
        return await self._admin.ask(self.kind, self._host, request)


def _with(record: Record, reminders: Iterable[wire.Reminder]) -> Record:
    for each in reminders:
        record = record.with_reminder(each.key, each.name, record.reminders.get(each.name, Reminder(each.at_ms)))
    return record
