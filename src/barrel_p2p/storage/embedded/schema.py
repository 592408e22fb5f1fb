"""The tables in the file of one kind, their checksums, and the migration of earlier files.

Version 1 had the version and the state in one column of ``rows``. Version 2 had the table ``states`` with one index and
one checksum. The tables have row ids, because SQLite gives a long row of a table without them a page of its own.

A row's *promise* is the lowest epoch that may still write it. A key without a row has the *floor* as its promise (see
``collection.py``). The *ancestry* of a state is its last version under each earlier roster (see ``versions.py``).

SQLite has no checksums, so version 3 protects each part of a row:

- ``sum`` covers the state. ``seal`` covers the rest, so a row's version can be trusted without reading its state.
- The promise is stored twice, so that SQL can check it in the statement that writes.
- The key has two indexes. A key has no row only if both say so.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final
from zlib import crc32

from barrel_p2p.disk.database import Code, Database, SqlError, Statement
from barrel_p2p.disk.formats import Format
from barrel_p2p.storage.due import TIMED
from barrel_p2p.storage.embedded import versions
from barrel_p2p.storage.embedded.versions import NO_VERSION, epoch_of
from barrel_p2p.support.slices import batched

FORMAT: Final = Format("entity states", version=3)
WITH_ROSTER: Final = Format(FORMAT.content, version=2)  # Earlier files are of 0.1.0.
DAMAGED: Final = -1  # The checksum that marks a copy of a damaged row.
MAX_ENDED: Final = 64  # The most past rosters that are remembered. Forgetting one only causes a needless report.

COLUMNS: Final = "id, promise, promise_copy, version, ancestry, sum, seal, data"
INSERT: Final = f"INSERT OR IGNORE INTO states ({COLUMNS}) VALUES (?1, ?2, ?2, ?3, ?4, ?5, ?6, ?7)"
DUE: Final = f"substr(data, {len(TIMED) + 1}, 8)"
IS_TIMED: Final = f"substr(data, 1, {len(TIMED)}) = x'{TIMED.hex()}'"

_TABLES: Final = (
    """CREATE TABLE IF NOT EXISTS states (id BLOB NOT NULL, promise INTEGER NOT NULL, promise_copy INTEGER NOT NULL,
    version BLOB NOT NULL, ancestry BLOB NOT NULL, sum INTEGER NOT NULL, seal INTEGER NOT NULL, data BLOB NOT NULL)""",
    """CREATE TABLE IF NOT EXISTS discarded (id BLOB NOT NULL, version BLOB NOT NULL, data BLOB NOT NULL,
    UNIQUE (id, version))""",
    "CREATE TABLE IF NOT EXISTS ended (roster INTEGER NOT NULL UNIQUE)",  # see ``_end_rosters``
)
#: All indexes of ``states``, by name. ``rebuild_indexes`` builds them again.
_INDEXES: Final = {
    "keys": "CREATE UNIQUE INDEX IF NOT EXISTS keys ON states (id)",
    "spare_keys": "CREATE UNIQUE INDEX IF NOT EXISTS spare_keys ON states (id)",
    "due": f"CREATE INDEX IF NOT EXISTS due ON states ({DUE}, id) WHERE {IS_TIMED}",
}

#: The key, promise, version, ancestry, checksum, seal and data, as SQLite takes them.
Columns = tuple[bytes, int, bytes, bytes, int, int, bytes]


def columns(key: bytes, promise: int, version: bytes, ancestry: bytes, data: bytes | None) -> Columns:
    """The parameters of ``INSERT``. ``data`` is None if the state of this version is lost."""
    checksum = DAMAGED if data is None else crc32(data, crc32(version))
    return key, promise, version, ancestry, checksum, seal(key, version, ancestry, checksum), data or b""


def unknown(key: bytes, data: bytes = b"") -> Columns:
    """The parameters of ``INSERT`` for a row of which only the key is known. Its promise refuses the usual write."""
    return key, 1 << 62, NO_VERSION, b"", DAMAGED, DAMAGED, data


def is_promise(row: Columns) -> bool:
    """Whether a row has only a promise, and no write."""
    return row[2] == NO_VERSION


def seal(key: bytes, version: bytes, ancestry: bytes, checksum: int) -> int:
    return crc32(key + version + ancestry) ^ (checksum & 0xFFFFFFFF)


def corrupt(text: str) -> SqlError:
    """The error for damage that SQLite has not noticed itself."""
    error = SqlError(text)
    error.code = Code.CORRUPT
    return error


def has_rows(database: Database) -> bool:
    return bool(database.execute("SELECT 1 FROM states NOT INDEXED LIMIT 1"))


def set_aside(floor: int, kept: tuple[int, ...]) -> list[Statement]:
    """Move the states with an epoch below ``floor`` to ``discarded``, unless a roster of ``kept`` has written them.

    Such rows without a state go too. Their old promises would take the place of the floor, and repeat epochs.
    """
    marks = ", ".join(f"x'{roster:016x}'" for roster in kept)
    rows = f"states WHERE version < x'{floor:016x}' AND substr(version, -8) NOT IN ({marks})"
    copy = f"INSERT OR IGNORE INTO discarded SELECT id, version, data FROM {rows} AND octet_length(data) > 0"
    return [Statement(copy), Statement(f"DELETE FROM {rows}")]


def rebuild_indexes(database: Database) -> None:
    """Build the indexes again. This reads the whole file. The caller has begun a transaction.

    A key is in its row and in two indexes, so two of them outvote the third.

    Raises:
        SqlError: The file is beyond repair.
    """
    lost = database.execute(
        "SELECT rowid, id FROM states INDEXED BY keys INTERSECT SELECT rowid, id FROM states INDEXED BY spare_keys"
        " EXCEPT SELECT rowid, id FROM states NOT INDEXED"
    )
    database.run([Statement(f"DROP INDEX {name}") for name in _INDEXES])
    database.run([Statement("UPDATE states SET id = ?2 WHERE rowid = ?1", lost)])
    mark_lost = Statement(INSERT, [unknown(key) for _, key in lost])
    database.run([*map(Statement, _INDEXES.values()), mark_lost])
    verdict = database.execute("PRAGMA integrity_check(1)")[0][0]
    if verdict != "ok":
        raise corrupt(verdict)


# --- migration --------------------------------------------------------------------------------------------------------


def prepare(database: Database, version: int) -> None:
    """Make the tables, and move the rows of an earlier version there. The caller has begun a transaction."""
    is_second = version == WITH_ROSTER.version and bool(database.execute("PRAGMA table_info(states)"))
    if is_second:
        database.execute("ALTER TABLE states RENAME TO earlier")
    database.run([Statement(sql) for sql in (*_TABLES, *_INDEXES.values())])
    if version == FORMAT.version:
        return
    rows = _second_rows(database) if is_second else _first_rows(database)
    for some in batched(rows, 64):
        database.run([Statement(INSERT, some)])
    if is_second:
        database.execute("DROP TABLE earlier")
    else:
        database.execute("DELETE FROM rows")
        _end_rosters(database)
    database.execute(f"PRAGMA user_version = {FORMAT.version}")


def _first_rows(database: Database) -> Iterator[Columns]:
    for key, both, checksum in database.scan("SELECT id, CAST(data AS BLOB), sum FROM rows"):
        if both is None:
            yield unknown(key)
            continue
        version = both[: versions.SIZE].ljust(versions.SIZE, b"\0")
        data = both[versions.SIZE :]
        if crc32(both) == checksum:
            yield columns(key, epoch_of(version), version, b"", data)
        else:
            yield unknown(key, data)


def _second_rows(database: Database) -> Iterator[Columns]:
    """No checksum of version 2 covers the key. So a key that the index and the row don't agree on is damaged."""
    sql = (
        "SELECT CAST(id AS BLOB), promise, CAST(version AS BLOB), CAST(ancestry AS BLOB), sum, CAST(data AS BLOB) "
        "FROM earlier NOT INDEXED"
    )
    for key, promise, version, ancestry, checksum, data in database.scan(sql):
        has_types = type(promise) is int and None not in (version, ancestry, data)
        if has_types and crc32(data, crc32(version)) == checksum:
            yield columns(key, max(promise, epoch_of(version)), version, ancestry, data)
        else:
            yield unknown(key, data or b"")
    sql = (
        "SELECT CAST(id AS BLOB) FROM earlier INDEXED BY sqlite_autoindex_earlier_1 "
        "EXCEPT SELECT CAST(id AS BLOB) FROM earlier NOT INDEXED"
    )
    yield from (unknown(key) for (key,) in database.execute(sql))


def _end_rosters(database: Database) -> None:
    """Record the rosters whose states a host of 0.1.0 has taken over, as after a rollback.

    That release keeps no ancestry. So between its versions and those of such rosters, a greater epoch counts as the
    same history.
    """
    sql = f"SELECT CAST(version AS BLOB) FROM states WHERE length(CAST(version AS BLOB)) = {versions.SIZE}"
    found = (versions.lineage(version) for (version,) in database.scan(sql))
    for one in set(found) - {0}:
        database.execute("INSERT OR IGNORE INTO ended VALUES (?)", one)
    database.execute("DELETE FROM ended WHERE rowid <= (SELECT max(rowid) FROM ended) - ?", MAX_ENDED)
