"""Finds the record of a key with enums in the row that it had up to 0.3.0, see ``term.former_keys``.

That row also belongs to the *plain key*, which has numbers in place of the enums. This release records an ``Origin`` in
the records of plain keys. A record without one may belong to either key, so a key that has no record *adopts* a copy.
Deleting that key leaves a ``TOMBSTONE``, so that it doesn't adopt again.

Reminders are not copied, because they would run twice. A reminder of 0.3.0 was set while the two keys were one, and
moves to the key that may have to cancel it. Any later reminder was set by the plain key, and stays.
"""

from __future__ import annotations

import logging

from msgspec import Struct
from msgspec.structs import replace

from barrel_p2p.entities.keys import Key, describe, stored_key
from barrel_p2p.entities.record.record import EMPTY, Origin, Record, decode
from barrel_p2p.entities.record.store import StateStore
from barrel_p2p.errors import StaleEpoch
from barrel_p2p.storage.contract import Claim, unavailable

log = logging.getLogger("barrel_p2p.entities")

_ADOPTED = (
    "entity(%r, %r) adopts the record that an earlier release stored as %s, because these were one key up to 0.3.0. "
    "If they are two keys in your program, delete the first. Otherwise delete the second. Reminders that stay with "
    "the second: %s"
)
_TWO_RECORDS = (
    "entity(%r, %r) has two records, and uses its own. The other is that of %s, which was the same key up to 0.3.0. "
    "Unless your program uses that key, merge its state if necessary, and delete it"
)
_NOT_ADOPTED = (
    "entity(%r, %r) starts empty. Any state that it had on 0.3.0 is in %s, which has saved since the upgrade and so "
    "counts as another key"
)


class Adopted(Struct):
    """``data`` is the record that a key has now. ``has_twin``: a former row has a record of an earlier release."""

    data: bytes | None
    has_twin: bool = False


def with_origin(before: Record, after: Record, *, had_reminders: bool) -> Record:
    """The record to write for a plain key.

    A reminder of 0.3.0 wakes the plain key even if the program never uses that key. So its saves prove nothing.
    """
    if after.origin or had_reminders or before.reminders or _oldest_reminders(after):
        return after
    if before == EMPTY:
        return replace(after, origin=Origin.CREATED)
    if after.state != before.state:
        return replace(after, origin=Origin.CONTINUED)
    return after


async def read_adoptable(states: StateStore, key: Key) -> bytes:
    """The record that a key would adopt. Most keys have no former row, and cost no request."""
    for row in key.former_rows():
        former = decode(await states.checked_store().read(states.kind, row))
        copy = _copy(states, key, former).encode()
        if copy and not former.origin:
            return copy
    return b""


async def adopt(states: StateStore, key: Key, claim: Claim, data: bytes | None) -> Adopted:
    """Look into the former rows of a key that was just taken, and has ``data``. Raises ``StateUnavailable``."""
    adopted = Adopted(data)
    for row in dict.fromkeys(key.former_rows()):
        former = decode(await states.checked_store().read(states.kind, row))
        if former == EMPTY or former.origin is Origin.CREATED:
            continue
        await states.layout.require_records()  # for the tombstone
        adopted.has_twin = True
        names = (states.kind, key, describe(states.kind, row))
        copy = _copy(states, key, former).encode()
        was_interrupted = adopted.data == copy and _rest(key, row, former) != former
        if former.origin is Origin.CONTINUED:
            if not adopted.data:
                log.warning(_NOT_ADOPTED, *names)
        elif copy and (not adopted.data or was_interrupted):
            adopted.data = await _adopt_row(states, key, claim, row, former)
        elif decode(adopted.data) != EMPTY:
            log.warning(_TWO_RECORDS, *names)
    return adopted


async def _adopt_row(states: StateStore, key: Key, claim: Claim, row: bytes, former: Record) -> bytes:
    """Take the former row only if it changes, because that ends the process of the plain key."""
    former_claim = None
    if _rest(key, row, former) != former:
        former_claim, found = await states.store.take(states.kind, row)
        former = decode(found)
    copy = _copy(states, key, former).encode()
    rest = _rest(key, row, former)
    log.warning(_ADOPTED, states.kind, key, describe(states.kind, row), list(rest.reminders))
    try:
        await _store(states, claim, copy)
        if former_claim is not None:
            await _store(states, former_claim, rest.encode())
    except StaleEpoch:
        raise unavailable(f"{key!r} was taken while it adopted its former record") from None
    return copy


async def _store(states: StateStore, claim: Claim, data: bytes) -> None:
    if data:
        await states.store.write(claim, data)
    else:
        await states.store.delete(claim)


def _copy(states: StateStore, key: Key, former: Record) -> Record:
    """What a key adopts of a record."""
    reminders = {name: former.reminders[name].moved() for name in _oldest_reminders(former)}
    holds = {run: former.holds[run] for run in _oldest_runs(former)}
    term = stored_key(states.context, key) if reminders else b""
    return Record(former.state, term, reminders, former.replies, holds, chains=former.chains)


def _rest(key: Key, row: bytes, former: Record) -> Record:
    """What an adoption leaves in a row. Only the first former row belongs to a plain key."""
    if row != key.former_rows()[0]:
        return EMPTY
    rest = former.without_holds(_oldest_runs(former))
    for name in _oldest_reminders(former):
        rest = rest.without_reminder(name)
    return rest


def _oldest_reminders(record: Record) -> list[str]:
    """The names of the reminders that were set up to 0.3.0."""
    return [name for name, reminder in record.reminders.items() if not reminder.nonce]


def _oldest_runs(record: Record) -> list[bytes]:
    return [run for run, listed in record.holds.items() if listed.reminder is not None and not listed.reminder.nonce]
