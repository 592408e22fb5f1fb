"""The contract of a store, as requests to PostgreSQL."""

from __future__ import annotations

import asyncio
import itertools
import logging
import secrets
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct

from barrel_p2p.errors import ConfigError, StaleEpoch
from barrel_p2p.storage.contract import Claim, IdentifiedStore, Identity, unavailable
from barrel_p2p.storage.postgres import due, sql
from barrel_p2p.storage.postgres.address import Address, fault_of
from barrel_p2p.storage.postgres.batches import UNKNOWN_FATE, Batches, Request
from barrel_p2p.storage.postgres.session import Session

if TYPE_CHECKING:
    from barrel_p2p.migrations.postgres_place import SessionAtOldPlace

log = logging.getLogger("barrel_p2p.storage")

REQUEST_TIMEOUT_S: Final = 15.0  # longer than a restart of the database
_LARGEST_STATE: Final = 1 << 20


class _Writes(Struct):
    empty_at: int | None  # The key has had no state since the write with this serial. None: it may have one.
    serial: int = 0


@dataclass(frozen=True)
class _Claim(Claim):
    holder: int
    writes: _Writes = field(compare=False, repr=False)


class PostgresStore(IdentifiedStore):
    """Keeps the saved states of entities in a table of PostgreSQL. It needs the extra ``postgres``::

        store = PostgresStore("postgresql://shop:password@db.internal/shop")

    The store connects at its first request, and makes its table if there is none. While the database is out of reach,
    a request waits for 15 seconds and then raises ``StateUnavailable``.

    Args:
        url: A connection URI, as psql reads it. It may name several hosts. The store uses the first that can write.

    Raises:
        ConfigError: The URL is malformed or has a parameter that asyncpg can't honour, or asyncpg is not installed.
    """

    def __init__(self, url: str) -> None:
        fault = fault_of(url)
        address = None if fault else Address(url)
        del url  # error trackers record the variables of a traceback
        if address is None:
            raise ConfigError(f"the URL of the PostgreSQL store {fault}")
        self._address = address
        self._old_place: SessionAtOldPlace | None = None
        if not address.psql_reads_alike:
            from barrel_p2p.migrations import postgres_place  # It imports this package.

            self._old_place = postgres_place.SessionAtOldPlace(address)
        self._batches = Batches(address, self._old_place or Session(address))
        self._tags = itertools.count()

    async def take(self, kind: str, key: bytes) -> tuple[Claim, bytes | None]:
        deadline = _deadline()
        holder = secrets.randbits(63)
        row = _row(kind, key)
        request = Request(sql.CHANGE, (holder, *row, key, 1, 0, None), row, len(key))
        (taken,) = await self._batches.ask(request, deadline)
        is_empty = taken["size"] is None
        writes = _Writes(empty_at=0 if is_empty else None)
        claim = _Claim(kind, key, taken["epoch"], holder, writes)
        if is_empty:
            return claim, None
        # Only a later claim can change the state between the two statements, and then this claim can't write.
        found = await self._look_up(row, taken["size"], deadline)
        if found is None:
            raise unavailable(f"The row of this key has just disappeared from {self._address}.")
        return claim, found["state"]

    async def write(self, claim: Claim, state: bytes) -> None:
        await self._replace(claim, state)

    async def delete(self, claim: Claim) -> None:
        await self._replace(claim, None)

    async def holds(self, claim: Claim) -> bool:
        found = await self._look_up(_row(claim.kind, claim.key), 0, _deadline())
        if found is None:
            return _ours(claim).writes.empty_at is not None
        return (found["holder"], found["epoch"]) == (_ours(claim).holder, claim.epoch)

    async def read(self, kind: str, key: bytes) -> bytes | None:
        found = await self._look_up(_row(kind, key), _LARGEST_STATE, _deadline())
        return None if found is None else found["state"]

    async def keys(self, kind: str) -> AsyncIterator[bytes]:
        first = b""
        while True:
            row = _row(kind, first)
            request = Request(sql.LIST, (next(self._tags), row.kind, row.head, first), row, _LARGEST_STATE)
            rows = await self._batches.ask(request, _deadline())
            page = sorted(found["key"] for found in rows)
            for key in page:
                yield key
            if len(page) < sql.PAGE:
                return
            first = page[-1] + b"\0"  # the smallest key after it

    async def identify(self, kind: str) -> Identity:
        """Return the random identity of the database, which hosts compare. The first call makes it."""
        proposed = secrets.token_hex(16).encode()
        request = Request(sql.IDENTIFY, (next(self._tags), proposed, kind), sql.IDENTITY_ROW)
        (found,) = await self._batches.ask(request, _deadline())
        has_left = self._old_place is not None and self._address.psql_reads_alike
        return Identity(found["state"].decode(), found["is_unused"], self._address.is_foreign, has_left)

    def leave_old_place(self) -> None:
        """Internal to the library."""
        if self._old_place is not None:
            self._old_place.leave()

    async def collect(self, kind: str, keep: bytes) -> None:
        """Delete the rows of a kind that have no state, except that of the key ``keep``. Hosts do this regularly."""
        (right,) = await self._ask(sql.MAY_DELETE)
        if not right["may"]:
            log.warning("deleted keys stay in %s: grant its role DELETE on barrel_entities", self._address)
            return
        after = _row(kind, b"")
        while last := await self._ask(sql.COLLECT, *after, keep):
            after = sql.PrimaryKey(kind, last[0]["head"], last[0]["hash"])

    def due_index(self) -> due.TableIndex | None:
        """Return what finds due reminders. None in a subclass with its own ``write``, which may store other bytes."""
        if type(self).write is not PostgresStore.write:
            return None
        return due.TableIndex(self._address, self._ask)

    async def _ask(self, statement: str, *arguments: Any) -> list[Any]:
        tagged = (next(self._tags), *arguments) if "$1" in statement else ()
        return await self._batches.ask(Request(statement, tagged, ()), _deadline())

    def obstacle(self, kind: str, key: bytes) -> str:
        return self._batches.obstacle(_row(kind, key))

    async def close(self) -> None:
        await self._batches.close()

    async def _replace(self, claim: Claim, state: bytes | None) -> None:
        claim = _ours(claim)
        row = _row(claim.kind, claim.key)
        deadline = _deadline()
        writes = claim.writes
        writes.serial += 1
        serial = writes.serial
        arguments = (claim.holder, *row, claim.key, claim.epoch, serial, state)
        size = len(claim.key) + len(state or b"")
        try:
            while True:
                request = Request(sql.CHANGE, arguments, row, size, writes=True)
                if await self._batches.ask(request, deadline):
                    break
                if request.in_doubt:
                    text = f"An answer of {self._address} was lost, and another process has taken the key since."
                    raise unavailable(f"{text} {UNKNOWN_FATE}")
                if not await self._renew(claim, row, deadline):
                    raise StaleEpoch(f"another process has taken this key of {claim.kind!r}, so nothing was stored")
        finally:
            writes.empty_at = None
        if state is None and serial == writes.serial:
            writes.empty_at = serial

    async def _renew(self, claim: _Claim, row: sql.PrimaryKey, deadline: float) -> bool:
        """Make a collected row again, if its claim knows of no state. Return whether the claim holds."""
        if claim.writes.empty_at is None:
            return False
        arguments = (claim.holder, *row, claim.key, claim.epoch, claim.writes.empty_at)
        request = Request(sql.RENEW, arguments, row, len(claim.key))
        return bool(await self._batches.ask(request, deadline))

    async def _look_up(self, row: sql.PrimaryKey, size: int, deadline: float) -> Any:
        """Return the columns of a row, or None. ``size`` is the expected size of the state, or 0 to leave it out."""
        request = Request(sql.LOOK_UP, (next(self._tags), *row, size > 0), row, size)
        rows = await self._batches.ask(request, deadline)
        return rows[0] if rows else None


def _row(kind: str, key: bytes) -> sql.PrimaryKey:
    # Other types would break the sorting of a whole batch.
    if not isinstance(kind, str) or not isinstance(key, bytes):
        raise TypeError(f"a kind is a str and a key is bytes, not {type(kind).__name__} and {type(key).__name__}")
    return sql.primary_key(kind, key)


def _ours(claim: Claim) -> _Claim:
    if not isinstance(claim, _Claim):
        raise TypeError("this claim is not from PostgresStore.take")
    return claim


def _deadline() -> float:
    return asyncio.get_running_loop().time() + REQUEST_TIMEOUT_S
