"""Copies the states and reminders of a kind between its store and a file, a few at a time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable
from contextlib import aclosing, closing
from itertools import islice
from pathlib import Path
from typing import Any, BinaryIO, TypeVar

from barrel_p2p.entities.admin import wire
from barrel_p2p.entities.admin.backup_file import Entry, Reader, Writer
from barrel_p2p.entities.admin.reports import Restored
from barrel_p2p.entities.admin.service import AT_ONCE, StateAdmin
from barrel_p2p.entities.keys import LAYOUT_ROW
from barrel_p2p.entities.record.record import Reminder, decode
from barrel_p2p.errors import ConfigError
from barrel_p2p.support.blocks import asynccontextmanager
from barrel_p2p.support.slices import batched

Result = TypeVar("Result")


async def batches(
    admin: StateAdmin, kind: str, through: str | None, *, whole: bool = False
) -> AsyncGenerator[list[Entry], None]:
    """Yield all rows with their states, or their ``whole`` records. Reading takes no key, so processes go on."""
    host = await admin.choose_host(kind, through)
    async with aclosing(admin.pages(kind, host, whole=True)) as pages:
        async for page in pages:
            for rows in batched(page.rows, AT_ONCE):
                results = await _all(admin.ask(kind, host, wire.Read(row, whole)) for row in rows)
                yield [(row, result.state) for row, result in zip(rows, results, strict=True) if result.state]


async def back_up(admin: StateAdmin, kind: str, writer: Writer, through: str | None) -> int:
    """Return the number of states.

    Reminders that are in no record are listed before and after the states. A state needs a reminder that fires
    after it was read, and also one that was set just before.
    """
    host, count = await admin.choose_host(kind, through), 0
    whole = bool((await admin.ask(kind, host, wire.Read(LAYOUT_ROW))).state)
    states = batches(admin, kind, host, whole=whole)
    async with _opened(admin, writer, f"write {writer.name}") as run, aclosing(states):
        reminders = await _reminders(admin, kind, host, whole=whole)
        async for entries in states:
            await run(writer.add, entries)
            count += _count_states(entries)
        reminders |= await _reminders(admin, kind, host, whole=whole)
        await run(writer.finish, reminders.values())
    return count


def _count_states(entries: list[Entry]) -> int:
    return sum(bool(decode(data).state) for _, data in entries)


async def _reminders(admin: StateAdmin, kind: str, host: str, *, whole: bool) -> dict[tuple[bytes, str], wire.Reminder]:
    pages = admin.pages(kind, host, of_reminders=True, whole=whole)
    return {(each.row, each.name): each async for page in pages for each in page.reminders}


async def restore(
    admin: StateAdmin, kind: str, source: Path | BinaryIO, through: str | None, *, overwrite: bool
) -> Restored:
    """Store all records with their reminders held, and then release the reminders.

    A reminder may call any other key, so none may run earlier. The hold is in the records. So it outlasts a restore
    that fails, and an entity can cancel or replace a held reminder.
    """
    host, total, skipped = await admin.choose_host(kind, through), 0, 0
    reader, overwrite = Reader(source, kind), bool(overwrite)
    held: list[bytes] = []

    async def restore_key(row: bytes, data: bytes) -> bool:
        """Return whether a state was left out."""
        record = decode(data)
        for each in reader.reminders.pop(row, ()):
            record = record.with_reminder(each.key, each.name, record.reminders.get(each.name, Reminder(each.at_ms)))
        if record.reminders:
            record = record.map_reminders(Reminder.held)
            held.append(row)
        result = await admin.ask(kind, host, wire.Replace(row, record.encode() or data, overwrite))
        return bool(record.state) and result.found and not overwrite

    async with _opened(admin, reader, f"read {reader.name}") as run:
        await admin.ask(kind, host, wire.Hosts())  # A wrong host is an error even if the backup is empty.
        states = reader.states()
        while some := await run(list, islice(states, AT_ONCE)):
            total += _count_states(some)
            skipped += (await _all(restore_key(row, state) for row, state in some)).count(True)
        for stateless in batched(list(reader.reminders), AT_ONCE):
            await _all(restore_key(row, b"") for row in stateless)
    for rows in batched(held, AT_ONCE):
        await _all(admin.ask(kind, host, wire.Release(row)) for row in rows)
    return Restored(total - skipped, skipped)


@asynccontextmanager
async def _opened(admin: StateAdmin, file: Reader | Writer, attempt: str) -> AsyncIterator[Callable[..., Any]]:
    """Open a file on a worker of its own. Yield the function that runs further steps there."""

    async def run(step: Callable[..., Any], *arguments: Any) -> Any:
        try:
            return await worker.run(step, *arguments)
        except OSError as error:
            raise ConfigError(f"could not {attempt}: {error.strerror or error}") from None

    with closing(admin.context.disk.worker()) as worker:
        try:
            await run(file.open)
            yield run
        finally:
            await run(file.close)


async def _all(requests: Iterable[Awaitable[Result]]) -> list[Result]:
    """Raise the first error only when all requests have ended, so that nothing changes afterwards."""
    results = []
    for outcome in await asyncio.gather(*requests, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
        results.append(outcome)
    return results
