"""Replaces or deletes the record of a key for an operator, while the key's entity may be running.

Taking the key keeps an old process from saving, but not from answering. And a process of a kind that has never saved
has no claim that a take could end. So all hosts end the key's process twice: before the write, so that its ``handoff``
stores nothing, and after it, in case another process has started from the old state. All hosts are asked, because the
key may be moving. If one doesn't answer, this waits until its process has to ask the store again, see ``StateLease``.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from typing import Final

from barrel_p2p.entities.admin.together import together
from barrel_p2p.entities.admin.wire import EvictAll
from barrel_p2p.entities.keys import describe
from barrel_p2p.entities.record.record import EMPTY, Change, Record, decode
from barrel_p2p.entities.record.store import StateStore
from barrel_p2p.errors import BarrelError, DecodeError, Refused, StaleEpoch
from barrel_p2p.storage import listing
from barrel_p2p.storage.contract import MAX_RECORD, Store, unavailable
from barrel_p2p.term.types import Atom

ATTEMPTS: Final = 10  # An attempt fails only if a process starts between the take and the write.


Evict = Callable[[Atom, EvictAll], Awaitable[Collection[bytes]]]  # returns the keys that may have begun to save


async def replace(
    states: StateStore,
    changes: Mapping[bytes, Change],
    hosts: Callable[[], Collection[Atom]],
    evict_on: Evict,
    *,
    overwrites: bool,
) -> AsyncGenerator[tuple[bytes, Record], None]:
    """Yield each row with its former record. Without ``overwrites``, a process is spared if nothing would change."""
    context, kind, store = states.context, states.kind, states.checked_store()

    async def evict_in_time(host: Atom, request: EvictAll) -> Collection[bytes] | None:
        try:
            async with context.timeout(states.trust_s):
                return await evict_on(host, request)
        except (BarrelError, TimeoutError):
            return None

    async def evict(rows: Mapping[bytes, Record]) -> list[Collection[bytes] | None]:
        request = EvictAll(tuple(rows), tuple(row for row, old in rows.items() if old.reminders))
        asked = dict.fromkeys([context.name, *sorted(hosts())]) if rows else {}
        return await asyncio.gather(*(evict_in_time(host, request) for host in asked))

    # Reading first also spares the processes if the store is out of reach.
    async for batch in listing.read(store, kind, list(changes)):
        before = {row: _read(data, overwrites=overwrites) for row, data in batch}
        changing: dict[bytes, Record] = {}
        emptied = []
        for row, old in before.items():
            new = changes[row](old)
            if overwrites or new != old:
                changing[row] = old
                size = len(new.encode())
                context.check_size(len(row) + size)
                if not size:
                    emptied.append(row)
        answers = await evict(changing)
        for row in emptied:
            may_be_saving = any(saving is None or row in saving for saving in answers)
            if not (may_be_saving or await store.may_have_state(kind, row)):
                del changing[row]  # a write would make this a kind that has saved, which needs a majority from then on
        replaced = await together(_write(store, kind, row, changes[row], overwrites=overwrites) for row in changing)
        before.update(zip(changing, replaced, strict=True))
        written = context.now()
        if None in await evict(changing):
            await context.sleep(max(0.0, written + states.trust_s - context.now()))
        for item in before.items():
            yield item


def _read(data: bytes | None, *, overwrites: bool) -> Record:
    """An operator can replace a record that is damaged."""
    try:
        return decode(data)
    except DecodeError:
        return EMPTY if overwrites else EMPTY.with_state(data or b"")


async def _write(store: Store, kind: str, row: bytes, change: Change, *, overwrites: bool) -> Record:
    """Return the record that the row had."""
    before, written = None, None
    for _ in range(ATTEMPTS):
        claim, found = await store.take(kind, row)
        old = _read(found, overwrites=overwrites)
        new = change(old)
        if before is None or (old.state and old.state != written):  # an earlier attempt may have stored it
            before = old
        if new == old and not overwrites:
            return before
        if len(data := new.encode()) > MAX_RECORD:
            raise Refused(f"the record of {describe(kind, row)} would take more than {MAX_RECORD} bytes")
        written = new.state
        with suppress(StaleEpoch):
            await (store.write(claim, data) if data else store.delete(claim))
            return before
    raise unavailable(f"{describe(kind, row)} starts again and again: stop its callers, and repeat this")
