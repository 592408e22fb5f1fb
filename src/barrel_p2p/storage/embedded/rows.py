"""Reads and writes the rows of one transaction, and notices their damage. The statements run without the GIL.

A row has a key, a state with its version, and a *promise*: the lowest epoch that may still write it. A key without a
row has the *floor* as its promise. ``sum`` is the checksum of the state, and ``seal`` covers the key, the version, the
ancestry and ``sum``. The indexes ``keys`` and ``spare_keys`` are equal, so each checks the other. The first byte of a
key is its partition, and ``parts`` has one byte for each wanted partition.

Changes are collected, and go to the disk in one script with the next read or with the commit.

A damaged row keeps its promise and its version if only its state is damaged. Otherwise it has ``NO_VERSION``, and
nothing but its key is certain. Its data is then its *remains*, by which a whole copy of the same write is recognized.
If an index disagrees with the table, the transaction ends as with a corrupt file.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from hashlib import blake2b
from itertools import groupby
from struct import Struct
from typing import Any, Final, NoReturn
from zlib import crc32

from msgspec.structs import replace

from barrel_p2p.disk.database import BEGIN, COMMIT, Outcome, Statement, Value
from barrel_p2p.storage.due import LATEST_MS
from barrel_p2p.storage.embedded import schema, versions
from barrel_p2p.storage.embedded.schema import DAMAGED, DUE, INSERT, IS_TIMED, Columns
from barrel_p2p.storage.embedded.versions import NO_VERSION, epoch_of
from barrel_p2p.storage.embedded.wire import DIGESTS, PAGE, Due, Row

INLINE: Final = 16 << 10  # A state of more bytes is read separately, which bounds the memory of a slice.
_REMAINS: Final = Struct(">QII")  # the greater promise, the stored seal, and the seal of the stored columns
_MAX_PROMISE: Final = 1 << 48  # No key gets so far, so a greater promise is the damaged one.

# Damage can change the type of a column.
_HEAD: Final = "promise, promise_copy, CAST(version AS BLOB), CAST(ancestry AS BLOB), octet_length(data), sum, seal"
# The outer query compares the key in the row itself, since a damaged index may lead to the row of another key.
_THIS_ROW: Final = "rowid = (SELECT rowid FROM states INDEXED BY keys WHERE id = ?1) AND +id = ?1"
_LOAD: Final = f"""SELECT ?1, is_indexed AND id IS ?1, {_HEAD},
    CASE WHEN version > ?2 AND octet_length(data) <= {INLINE} THEN CAST(data AS BLOB) END
    FROM (
        SELECT rowid AS place, 1 AS is_indexed FROM states INDEXED BY keys WHERE id = ?1
        UNION ALL SELECT rowid, 0 FROM states INDEXED BY spare_keys WHERE id = ?1 LIMIT 1
    ) LEFT JOIN states ON states.rowid = place"""
# ?1 key, ?2 promise, ?3 version, ?4 ancestry, ?5 sum, ?6 seal, ?7 state. A version ends with the id of its roster.
_UPDATE: Final = (
    "UPDATE states SET promise = ?2, promise_copy = ?2, version = ?3, ancestry = ?4, sum = ?5, seal = ?6, data = ?7 "
    f"WHERE {_THIS_ROW}"
)
# The usual write: no later epoch, a later version, and no history that could be lost.
_UPDATE_IF_USUAL: Final = (
    f"{_UPDATE} AND promise <= ?2 AND promise = promise_copy AND version < ?3 "
    f"AND (substr(version, -8) = substr(?3, -8) OR (octet_length(data) = 0 AND sum != {DAMAGED}))"
)
# ?1 lowest key, ?2 highest key, ?3 last key of the previous page, ?4 partitions, ?5 number of rows.
_RANGE: Final = "WHERE id >= ?1 AND id <= ?2 AND id != ?3 AND instr(?4, substr(id, 1, 1)) ORDER BY id LIMIT ?5"
_PLACES: Final = f"SELECT rowid AS place, id AS key FROM states INDEXED BY keys {_RANGE}"
_SPARE_KEYS: Final = f"SELECT rowid AS place, id AS key FROM states INDEXED BY spare_keys {_RANGE}"
_JOINED: Final = f"({_PLACES}) LEFT JOIN states ON states.rowid = place"
_LIST: Final = f"SELECT place, key, id IS key, {_HEAD} FROM {_JOINED} ORDER BY key"
_SPAN: Final = f"SELECT count(*), max(key) FROM ({_SPARE_KEYS})"
_DIGEST: Final = f"""SELECT count(*), max(key),
    CAST(group_concat(concat_ws(' ', id IS key, promise, promise_copy, seal, hex(version))) AS BLOB) FROM {_JOINED}"""

_EMPTY: Final = (
    f"SELECT key, {_HEAD} FROM {_JOINED} WHERE octet_length(data) = 0 AND id IS key ORDER BY key LIMIT {PAGE - 1}"
)
_DUE: Final = f"""SELECT {DUE}, id FROM states INDEXED BY due
    WHERE {IS_TIMED} AND {DUE} >= ?1 AND {DUE} <= ?3 AND ({DUE} > ?1 OR id > ?2) AND instr(?4, substr(id, 1, 1))
    ORDER BY {DUE}, id LIMIT {PAGE}"""

Execute = Callable[[Sequence[Statement]], Awaitable[list[Outcome]]]
_Found = list[tuple[Any, ...]]  # The rows of a query. A damaged column can have any type.


class Rows:
    """The rows as one transaction sees them.

    Attributes:
        heads: The rows that ``load`` has read, without data. A key without a row has ``floor`` as its promise.
        damaged: The keys of the rows that were found damaged, and have not been overwritten.
        whole: The keys whose states were found whole, or were overwritten.
        has_written: Whether a row has changed.
    """

    def __init__(self, execute: Execute, floor: int) -> None:
        self._execute = execute
        self.floor = floor
        self._script: list[Statement] = []  # not run yet
        self._writes = False
        self._stored: set[bytes] = set()  # These heads have rows.
        self._data: dict[bytes, bytes] = {}  # as far as it is at hand and whole
        self.heads: dict[bytes, Row] = {}
        self.damaged: set[bytes] = set()
        self.whole: set[bytes] = set()
        self.has_written = False

    def begin(self, *statements: Statement) -> None:
        self._writes = True
        self._script = [BEGIN, *statements]

    async def commit(self) -> None:
        if self._writes:
            await self._run(COMMIT)

    # --- reading ------------------------------------------------------------------------------------------------------

    async def load(self, wanted: Mapping[bytes, bytes | None]) -> None:
        """Read the heads of these keys. Read a small state too, if its version is above the value of its key."""
        self.heads = {key: Row(key, self.floor) for key in wanted}
        self._data = {}
        self._stored = set()
        if not wanted:
            return
        found = await self._query(_LOAD, list(wanted.items()))
        for key, is_in_place, promise, copy, version, ancestry, size, checksum, seal, data in found:
            if not is_in_place:
                await self._fail()
            self.heads[key] = self._head(key, promise, copy, version, ancestry, size, checksum, seal)
            self._stored.add(key)
            if data is not None:
                self._check_data(key, data, checksum)

    def has(self, key: bytes) -> bool:
        return key in self._stored

    def stored_promise(self, key: bytes) -> int:
        """The promise of a loaded row. Without a row it is 0, and not the floor."""
        return self.heads[key].promise if self.has(key) else 0

    async def get(self, key: bytes, known: bytes = NO_VERSION) -> Row:
        """Return a loaded row, with its data if its version is above ``known``."""
        head = self.heads[key]
        if head.is_damaged or head.version <= known:
            return head
        if key not in self._data:
            found = await self.select(f"SELECT CAST(data AS BLOB), sum FROM states WHERE {_THIS_ROW}", key)
            self._check_data(key, *found[0])
        return replace(head, data=self._data[key]) if key in self._data else self.heads[key]

    async def page(self, after: bytes, parts: bytes) -> tuple[Row, ...]:
        bounds = [_bounds(after, parts, PAGE)]
        found, spare_keys = await self._query_both(_LIST, _SPARE_KEYS, bounds)
        listed = [(place, key) for place, key, is_in_place, *_ in found if is_in_place]
        if len(listed) != len(found) or listed != spare_keys:
            await self._fail()
        return tuple(self._head(key, *head) for _, key, _, *head in found)

    async def digests(self, after: bytes, parts: bytes) -> tuple[Row, ...]:
        """Return a ``Row`` for each of the next pages. Its key is the page's last key, and its data is the digest."""
        pages: list[Row] = []
        count = PAGE
        while count == PAGE and len(pages) < DIGESTS:
            bounds = [_bounds(after, parts, PAGE)]
            found, span = await self._query_both(_DIGEST, _SPAN, bounds)
            count, after, text = found[0]
            if span != [(count, after)] or (count and type(after) is not bytes):
                await self._fail()
            if count:
                pages.append(Row(after, data=_digest(text)))
        return tuple(pages)

    async def differing(self, after: bytes, parts: bytes, pages: Sequence[Row]) -> tuple[Row, ...]:
        """Return those digests of another replica that the same ranges of keys don't have here."""
        starts = [after, *(page.key for page in pages)]
        bounds = [_bounds(start, parts, PAGE + 1, page.key) for start, page in zip(starts, pages, strict=False)]
        found = await self._query(_DIGEST, bounds)
        digests = [_digest(text) for _, _, text in found]
        return tuple(page for page, digest in zip(pages, digests, strict=True) if digest != page.data)

    async def find_empty(self, after: bytes, parts: bytes) -> tuple[Row, ...]:
        """Return the rows without a state in the next pages. A final ``Row`` only names the last key examined."""
        bounds = [_bounds(after, parts, DIGESTS * PAGE)]
        found, span = await self._query_both(_EMPTY, _SPAN, bounds)
        count, last = span[0]
        if not count:
            return ()
        keys = [key for key, *_ in found]
        if not all(type(key) is bytes and key > after for key in (last, *keys)):
            await self._fail()
        if len(keys) == PAGE - 1:  # the query has stopped at its limit
            last = keys[-1]
        rows = [self._head(*row) for row in found]
        whole = [row for row in rows if not row.is_damaged]
        return (*whole, Row(last))

    async def due(self, asked: Due) -> tuple[Row, ...]:
        """Return a page of due keys. Each ``Row`` has its due time in place of the promise."""
        since = asked.after_ms.to_bytes(8)
        until = asked.until_ms.to_bytes(8)
        found = await self.select(_DUE, since, asked.after, until, asked.parts)
        if not all(type(time) is type(key) is bytes for time, key in found):
            await self._fail()
        return tuple(Row(key, min(int.from_bytes(time), LATEST_MS)) for time, key in found)

    async def select(self, sql: str, *parameters: Value) -> _Found:
        return await self._query(sql, [parameters])

    # --- writing ------------------------------------------------------------------------------------------------------

    async def write_unread(self, rows: Sequence[Columns], *, commit: bool) -> int:
        """Store usual writes, and promises for new keys. Return how many rows came before the first unusual one."""
        script = []
        for is_promise, some in groupby(rows, schema.is_promise):
            sql = INSERT if is_promise else _UPDATE_IF_USUAL
            script.append(Statement(sql, list(some), must_change=True))
        ending = [COMMIT] if commit else []
        outcomes = await self._run(*script, *ending)
        count = sum(changed for _, changed in outcomes[: len(script)])
        self.has_written |= count > 0
        return count

    def put(self, row: Row) -> None:
        """Replace a loaded row. Its promise never falls. The floor doesn't apply, since the row was not collected."""
        key = row.key
        data = None if row.is_damaged else (row.data or b"")
        promise = max(row.promise, self.stored_promise(key), epoch_of(row.version))
        if is_unknown(row):
            columns = schema.unknown(key)
            self.heads[key] = Row(key, is_damaged=True)
        else:
            columns = schema.columns(key, promise, row.version, row.ancestry, data)
            self.heads[key] = Row(key, promise, row.version, row.ancestry, len(data or b""), None, row.is_damaged)
        sql = _UPDATE if self.has(key) else INSERT
        self._script.append(Statement(sql, [columns]))
        self._stored.add(key)
        self.has_written = True
        if data is None:
            self._data.pop(key, None)
            self.damaged.add(key)
        else:
            self._data[key] = data
            self.damaged.discard(key)
            self.whole.add(key)

    def set_promise(self, key: bytes, epoch: int) -> None:
        if not self.has(key):
            self.put(Row(key, epoch))
            return
        sql = f"UPDATE states SET promise = ?2, promise_copy = ?2 WHERE {_THIS_ROW}"
        self._script.append(Statement(sql, [(key, epoch)]))
        self.heads[key] = replace(self.heads[key], promise=epoch)
        self.has_written = True

    def delete(self, key: bytes) -> None:
        self._script.append(Statement(f"DELETE FROM states WHERE {_THIS_ROW}", [(key,)]))
        self._forget([key])

    def give_back_pages(self) -> None:
        """Let the file shrink by a slice of its unused pages."""
        self._script.append(Statement(f"PRAGMA incremental_vacuum({PAGE})"))

    def drop(self, parts: Sequence[int]) -> None:
        bounds = [(bytes((part,)), _last_key(part)) for part in parts]
        self._script.append(Statement("DELETE FROM states INDEXED BY keys WHERE id >= ? AND id <= ?", bounds))
        self._forget([key for key in self.heads if key[0] in parts])

    # --- helpers ------------------------------------------------------------------------------------------------------

    def _forget(self, keys: Iterable[bytes]) -> None:
        for key in keys:
            self.heads[key] = Row(key, self.floor)
            self._stored.discard(key)

    def _head(
        self, key: bytes, promise: Any, copy: Any, version: Any, ancestry: Any, size: Any, checksum: Any, seal: Any
    ) -> Row:
        has_types = type(promise) is type(checksum) is type(size) is int and type(version) is type(ancestry) is bytes
        remains = None
        if has_types and type(copy) is type(seal) is int and len(version) == versions.SIZE:
            expected = schema.seal(key, version, ancestry, checksum)
            if promise == copy and seal == expected:
                is_lost = checksum == DAMAGED or (size == 0 and checksum != crc32(version))
                if is_lost:
                    self.damaged.add(key)
                return Row(key, promise, version, ancestry, size, None, is_lost)
            if promises := [one for one in (promise, copy) if 0 <= one < _MAX_PROMISE]:
                remains = _REMAINS.pack(max(promises), seal & 0xFFFFFFFF, expected)
        self.damaged.add(key)
        return Row(key, data=remains, is_damaged=True)

    def _check_data(self, key: bytes, data: bytes | None, checksum: int) -> None:
        head = self.heads[key]
        if not head.is_damaged and data is not None and crc32(data, crc32(head.version)) == checksum:
            self._data[key] = data
            self.whole.add(key)
        else:
            self.heads[key] = replace(head, is_damaged=True)
            self.damaged.add(key)

    async def _fail(self) -> NoReturn:
        if self._writes:
            await self._execute([Statement("ROLLBACK")])
        raise schema.corrupt("an index disagrees with the table of states")

    async def _query(self, sql: str, runs: list[tuple[Value, ...]]) -> _Found:
        outcomes = await self._run(Statement(sql, runs))
        return outcomes[0][0]

    async def _query_both(self, first: str, second: str, runs: list[tuple[Value, ...]]) -> list[_Found]:
        """Read through both indexes in one script."""
        outcomes = await self._run(Statement(first, runs), Statement(second, runs))
        return [found for found, _ in outcomes]

    async def _run(self, *statements: Statement) -> list[Outcome]:
        """Run statements after the changes so far, and return their outcomes."""
        changes = self._script
        self._script = []
        outcomes = await self._execute([*changes, *statements])
        return outcomes[len(changes) :]


def is_unknown(row: Row) -> bool:
    """Whether a row is so damaged that neither its promise nor its version is known."""
    return row.is_damaged and row.version == NO_VERSION


def recognized(unknown: Row, whole: Row) -> Row | None:
    """Return the whole row with the promise of the unknown one, if the remains show that both have the same write.

    Damage to one column leaves either the stored seal or the sealed columns as they were, and one of the promises.
    """
    if whole.is_damaged or unknown.data is None or len(unknown.data) != _REMAINS.size:
        return None
    promise, *seals = _REMAINS.unpack(unknown.data)
    checksum = crc32(whole.data or b"", crc32(whole.version))
    seal = schema.seal(whole.key, whole.version, whole.ancestry, checksum)
    if seal not in seals or promise >= _MAX_PROMISE:
        return None
    return replace(whole, promise=promise)


def _bounds(after: bytes, parts: bytes, limit: int, last: bytes | None = None) -> tuple[Value, ...]:
    """The parameters of ``_RANGE``."""
    lowest = max(after, bytes((min(parts, default=0),)))
    highest = last or _last_key(max(parts, default=0))
    return lowest, highest, after, parts, limit


def _last_key(part: int) -> bytes:
    return bytes((part,)) + b"\xff" * 5000


def _digest(text: bytes | None) -> bytes:
    return blake2b(text or b"", digest_size=12).digest()
