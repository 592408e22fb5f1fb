"""The contract of a store, as requests to PostgreSQL."""

from __future__ import annotations

import asyncio
import itertools
import logging
import secrets
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.errors import ConfigError, StaleEpoch
from barrel_p2p.storage.contract import Claim, IdentifiedStore, Identity, unavailable
from barrel_p2p.storage.postgres import due, sql
from barrel_p2p.storage.postgres.address import Address, fault_of
from barrel_p2p.storage.postgres.batches import UNKNOWN_FATE, Batches, Request

log = logging.getLogger("barrel_p2p.storage")

PATIENCE_S: Final = 15.0  # longer than a restart of the database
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
        self._batches = Batches(address)
        self._tags = itertools.count()

    async def take(self, kind: str, key: bytes) -> tuple[Claim, bytes | None]:
        deadline, holder, row = _deadline(), secrets.randbits(63), _row(kind, key)
        request = Request(sql.CHANGE, (holder, *row, key, 1, 0, None), row, len(key))
        (taken,) = await self._batches.ask(request, deadline)
        claim = _Claim(kind, key, taken["epoch"], holder, _Writes(0 if taken["size"] is None else None))
        if taken["size"] is None:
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
            request = Request(sql.LIST, (next(self._tags), *row[:2], first), row, _LARGEST_STATE)
            page = sorted(found["key"] for found in await self._batches.ask(request, _deadline()))
            for key in page:
                yield key
            if len(page) < sql.PAGE:
                return
            first = page[-1] + b"\0"  # the smallest key after it

    async def identify(self, kind: str) -> Identity:
        """Return the random identity of the database, which hosts compare. The first call makes it."""
        request = Request(sql.IDENTIFY, (next(self._tags), secrets.token_hex(16).encode(), kind), sql.IDENTITY_ROW)
        (found,) = await self._batches.ask(request, _deadline())
        return Identity(found["state"].decode(), found["is_unused"], self._address.is_foreign)

    async def collect(self, kind: str, keep: bytes) -> None:
        """Delete the rows of a kind that have no state, except that of the key ``keep``. Hosts do this regularly."""
        (right,) = await self._ask(sql.MAY_DELETE)
        if not right["may"]:
            log.warning("deleted keys stay in %s: grant its role DELETE on barrel_entities", self._address)
            return
        after: tuple[bytes, ...] = b"", b""
        while last := await self._ask(sql.COLLECT, kind, *after, keep):
            after = last[0]["head"], last[0]["hash"]

    def due_index(self) -> due.TableIndex | None:
        """Return what finds due reminders. None in a subclass with its own ``write``, which may store other bytes."""
        return due.TableIndex(self._address, self._ask) if type(self).write is PostgresStore.write else None

    async def _ask(self, statement: str, *arguments: Any) -> list[Any]:
        tagged = (next(self._tags), *arguments) if "$1" in statement else ()
        return await self._batches.ask(Request(statement, tagged, ()), _deadline())

    def obstacle(self, kind: str, key: bytes) -> str:
        return self._batches.obstacle(_row(kind, key))

    async def close(self) -> None:
        await self._batches.close()

    async def _replace(self, claim: Claim, state: bytes | None) -> None:
        claim, row = _ours(claim), _row(claim.kind, claim.key)
        writes, deadline, holding = claim.writes, _deadline(), (claim.holder, *row, claim.key, claim.epoch)
        serial = writes.serial = writes.serial + 1
        size = len(claim.key) + len(state or b"")
        try:
            while True:
                request = Request(sql.CHANGE, (*holding, serial, state), row, size, writes=True)
                if await self._batches.ask(request, deadline):
                    break
                if request.in_doubt:
                    text = f"An answer of {self._address} was lost, and another process has taken the key since."
                    raise unavailable(f"{text} {UNKNOWN_FATE}")
                if writes.empty_at is None or not await self._batches.ask(
                    Request(sql.RENEW, (*holding, writes.empty_at), row, len(claim.key)), deadline
                ):
                    raise StaleEpoch(f"another process has taken this key of {claim.kind!r}, so nothing was stored")
        finally:
            writes.empty_at = None
        if state is None and serial == writes.serial:
            writes.empty_at = serial

    async def _look_up(self, row: tuple[str, bytes, bytes], size: int, deadline: float) -> Any:
        """Return the columns of a row, or None. ``size`` is the expected size of the state, or 0 to leave it out."""
        rows = await self._batches.ask(Request(sql.LOOK_UP, (next(self._tags), *row, size > 0), row, size), deadline)
        return rows[0] if rows else None


def _row(kind: str, key: bytes) -> tuple[str, bytes, bytes]:
    # Other types would break the sorting of a whole batch.
    if not isinstance(kind, str) or not isinstance(key, bytes):
        raise TypeError(f"a kind is a str and a key is bytes, not {type(kind).__name__} and {type(key).__name__}")
    return sql.primary_key(kind, key)


def _ours(claim: Claim) -> _Claim:
    if not isinstance(claim, _Claim):
        raise TypeError("this claim is not from PostgresStore.take")
    return claim


def _deadline() -> float:
    return asyncio.get_running_loop().time() + PATIENCE_S
