"""Changes a record while its entity may run.

Taking the key keeps an old process from saving, but not from answering. And a process of a kind that has never saved
has no claim that a take could end. So all hosts end the key's process twice: before the write, so that its ``handoff``
stores nothing, and after it, in case another process has started from the old state. All hosts are asked, because the
key may be moving. If one doesn't answer, this waits until its process has to ask the store again, see ``StateLease``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from typing import Final

from barrel_p2p.entities.admin.wire import Evict, Result
from barrel_p2p.entities.keys import describe
from barrel_p2p.entities.record.record import EMPTY, Change, Record, decode
from barrel_p2p.entities.record.store import StateStore
from barrel_p2p.errors import BarrelError, DecodeError, Refused, StaleEpoch
from barrel_p2p.storage.contract import MAX_RECORD, Store, unavailable
from barrel_p2p.term.types import Atom

ATTEMPTS: Final = 10  # An attempt fails only if a process starts between the take and the write.


async def replace(
    states: StateStore,
    row: bytes,
    change: Change,
    hosts: Callable[[], Collection[Atom]],
    ask: Callable[[Atom, Evict], Awaitable[Result]],
    *,
    overwrites: bool,
) -> bool:
    """Return whether the key had a state. Without ``overwrites``, a process is spared if nothing would change."""
    context, kind, store = states.context, states.kind, states.checked_store()

    async def evict_on(host: Atom) -> Result | None:
        try:
            async with context.timeout(states.trust_s):
                return await ask(host, Evict(row))
        except (BarrelError, TimeoutError):
            return None

    async def evict() -> list[Result | None]:
        return await asyncio.gather(*map(evict_on, dict.fromkeys([context.name, *sorted(hosts())])))

    # Reading first also spares the process if the store is out of reach.
    old = _read(await store.read(kind, row), overwrites=overwrites)
    new = change(old)
    if new == old and not overwrites:
        return bool(old.state)
    context.check_size(len(row) + len(new.encode()))
    may_be_saving = any(result is None or result.found for result in await evict())
    if not (new.encode() or may_be_saving or await store.may_have_state(kind, row)):
        return False  # a write would make this a kind that has saved, which needs a majority from then on
    had_state = await _write(store, kind, row, change, overwrites=overwrites)
    written = context.now()
    if None in await evict():
        await context.sleep(max(0.0, written + states.trust_s - context.now()))
    return had_state


def _read(data: bytes | None, *, overwrites: bool) -> Record:
    """An operator can replace a record that is damaged."""
    try:
        return decode(data)
    except DecodeError:
        return EMPTY if overwrites else EMPTY.with_state(data or b"")


async def _write(store: Store, kind: str, row: bytes, change: Change, *, overwrites: bool) -> bool:
    had_state, written = False, None
    for _ in range(ATTEMPTS):
        claim, found = await store.take(kind, row)
        old = _read(found, overwrites=overwrites)
        new = change(old)
        had_state |= bool(old.state) and old.state != written  # an earlier attempt may have stored it
        if new == old and not overwrites:
            return had_state
        if len(data := new.encode()) > MAX_RECORD:
            raise Refused(f"the record of {describe(kind, row)} would take more than {MAX_RECORD} bytes")
        written = new.state
        with suppress(StaleEpoch):
            await (store.write(claim, data) if data else store.delete(claim))
            return had_state
    raise unavailable(f"{describe(kind, row)} starts again and again: stop its callers, and repeat this")
