"""What an operator sees of the records of a host, and how a restore or a deletion changes one.

A record has a key's state and reminders, and what atomic calls need: *replies* for repeated calls, *chains* of segments
with more replies, and *holds* that keep replies at other entities.

A key with enums had another row up to 0.3.0. A record in that row is its *twin*, and the key *adopts* a copy while it
has no record of its own. A ``TOMBSTONE`` prevents that, see ``record/former.py``.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing

from msgspec.structs import replace

from barrel_p2p.entities.admin import wire
from barrel_p2p.entities.atomic.replies import restored
from barrel_p2p.entities.hosting.driver import HostDriver
from barrel_p2p.entities.keys import LAYOUT_ROW, Key, term_of
from barrel_p2p.entities.record import segments
from barrel_p2p.entities.record.former import read_adoptable
from barrel_p2p.entities.record.record import EMPTY, TOMBSTONE, Chain, Change, Record, decode, has_segments
from barrel_p2p.errors import DecodeError
from barrel_p2p.storage import listing


def _is_record(row: bytes) -> bool:
    return row != LAYOUT_ROW and not segments.is_segment(row)


def _items(host: HostDriver) -> aclosing[AsyncGenerator[tuple[bytes, bytes | None], None]]:
    return aclosing(listing.items(host.states.checked_store(), host.kind, _is_record))


async def rows_with_states(host: HostDriver) -> AsyncGenerator[bytes, None]:
    has_records = await host.states.layout.refresh()
    if has_records:  # A row may then have reminders or replies, but no state.
        async with _items(host) as items:
            async for row, data in items:
                if decode(data).state:
                    yield row
    else:
        async with aclosing(listing.keys(host.states.checked_store(), host.kind, _is_record)) as found:
            async for row in found:
                yield row


async def entries(host: HostDriver, *, whole: bool) -> AsyncGenerator[wire.Entry, None]:
    """Yield each row with its state, or the ``whole`` entries of a backup."""
    async with _items(host) as items:
        async for row, data in items:
            if not whole:
                if state := decode(data).state:
                    yield row, state
            elif data and has_segments(data):
                wall_ms = host.context.calendar.wall_ms()
                async with aclosing(
                    segments.for_backup(host.states.checked_store(), host.kind, row, data, wall_ms)
                ) as found:
                    async for entry in found:
                        yield entry
            elif data:
                yield row, data


async def reminders(host: HostDriver) -> AsyncGenerator[wire.Reminder, None]:
    """Yield the reminders that have not moved into records yet."""
    encode = host.context.codec.encode_stored
    async for key, name, at_ms in host.migration.all():
        yield wire.Reminder(Key(key).row(), encode(key), name, at_ms)


async def read(host: HostDriver, row: bytes) -> bytes:
    """The record of a row, even if its key has not adopted it yet."""
    store = host.states.checked_store()
    data = await store.read(host.kind, row)
    if data:
        return data
    try:
        key = Key(term_of(row))
    except (DecodeError, ValueError):  # The row belongs to no key.
        return b""
    return await read_adoptable(host.states, key)


async def times(host: HostDriver, key: Key) -> dict[str, int]:
    """The names of a key's reminders, with their times in milliseconds."""
    earlier = await host.migration.times(key)
    record = decode(await read(host, key.row()))
    return earlier | {name: reminder.at_ms for name, reminder in record.reminders.items()}


def deleting(*, removes_reminders: bool, has_twin: bool = False) -> Change:
    """The replies go with the state, because their effects do. The holds stay until they are released."""

    def delete(old: Record) -> Record:
        reminders = {} if removes_reminders else old.reminders
        new = Record(b"", old.key, reminders, {}, old.holds, old.origin)
        return TOMBSTONE if has_twin and new.is_bare else new

    return delete


def is_skipped(saved: Record, state: bytes) -> bool:
    """Whether a key with this state keeps a restore from storing a state or a reminder, unless that overwrites."""
    return bool(state) and state != saved.state and bool(saved.state or saved.reminders)


def restoring(saved: Record, wall_ms: int, *, overwrites: bool) -> Change:
    """Restore the record ``saved`` of a backup. There are three cases:

    - The key has another state. It has handled the old reminders since, so nothing changes, unless ``overwrites``.
    - The backup has no state, or the same one, as after a restore that failed halfway. The two records are merged.
    - Otherwise the backup's state, replies and holds replace those of the key. Its reminders are added.
    """

    def restore(old: Record) -> Record:
        if old.state and old.state != saved.state and not overwrites:
            return old
        if saved == old == EMPTY:
            return TOMBSTONE  # No other empty record gets into a backup.
        replies = dict(saved.replies)
        holds = dict(saved.holds)
        origin = saved.origin
        kept: tuple[Chain, ...] = ()
        if not saved.state or old.state == saved.state:  # What the key has done since the backup stays in effect.
            replies.update(old.replies)
            holds.update(old.holds)
            origin = max(origin, old.origin)
            kept = old.chains
        for id_, reply in saved.replies.items():
            if reply.is_held or not replies[id_].value:  # Its outbox runs again, though it may have finished since.
                replies[id_] = reply
            replies[id_] = restored(replies[id_], wall_ms)
        new = adding(saved, overwrites=overwrites)(old)
        chains = segments.restored_chains(saved, kept, wall_ms)
        return replace(new, state=saved.state or old.state, replies=replies, holds=holds, origin=origin, chains=chains)

    return restore


def adding(saved: Record, *, overwrites: bool) -> Change:
    """Take over only the reminders of a backup."""

    def add(old: Record) -> Record:
        both = {**old.reminders, **saved.reminders} if overwrites else {**saved.reminders, **old.reminders}
        return replace(old, key=old.key or saved.key, reminders=both)

    return add
