"""A connection to the SQLite that the extension has built in.

The module ``sqlite3`` would need the GIL after each statement. Its SQLite may also be one up to 3.51.2, which can lose
pages when one connection checkpoints while another commits ("The WAL-Reset Bug" in https://sqlite.org/wal.html).

An open file belongs to this process, whose connections share the index of its log in memory. See ``sqlite_locks``.
A forked child has a stale copy of that index, and its writes would overwrite the parent's. So in a child, the parent's
connections count as closed, and their files can't be opened.
"""

from __future__ import annotations

import contextlib
import weakref
from collections.abc import Iterator, Sequence
from enum import IntEnum
from functools import cache
from pathlib import Path
from typing import Any, Final, NamedTuple

from barrel_p2p._native import SqlError as SqlError
from barrel_p2p._native import Sqlite
from barrel_p2p.support.platform.forks import call_in_children, keep_from_children
from barrel_p2p.support.platform.sqlite_locks import exclusive_name

BUSY_SECONDS: Final = 1.0  # another program may hold the write lock for this long

Value = bytes | str | int | None
Outcome = tuple[list[tuple[Any, ...]], int]
"""The rows that all runs of a statement have returned, and the number of rows that they have changed."""


class Code(IntEnum):
    """Values of ``SqlError.code``, from https://sqlite.org/rescode.html."""

    BUSY = 5
    LOCKED = 6
    NOMEM = 7
    READONLY = 8
    IOERR = 10
    CORRUPT = 11
    FULL = 13
    CANTOPEN = 14
    NOTADB = 26


class Statement(NamedTuple):
    """A statement, which runs once for each sequence of parameters.

    Attributes:
        must_change: The script ends at the first run that changes no row. A transaction stays open.
    """

    sql: str
    parameters: Sequence[Sequence[Value]] = ((),)
    must_change: bool = False


BEGIN: Final = Statement("BEGIN IMMEDIATE")
COMMIT: Final = Statement("COMMIT")
LOG_LENGTH: Final = Statement("PRAGMA wal_checkpoint(NOOP)")  # Its second column counts the frames of the log.


class Database:
    """An existing file, or without a path a database in memory. The methods block, and raise ``SqlError``."""

    def __init__(self, path: Path | None, *, read_only: bool = False) -> None:
        name = path and exclusive_name(path)
        if name in _of_parent:
            error = SqlError("it was open when this process was forked, and belongs to the parent")
            error.code = Code.CANTOPEN
            raise error
        self.native = self._own = Sqlite(name, read_only, round(BUSY_SECONDS * 1000))
        if name is not None:
            _closed()  # Another thread may hold a lock of SQLite during a fork, so a child can't make it.
            _open[self] = name
            keep_from_children(self)
        self.execute("PRAGMA fullfsync = ON")  # the fsync of macOS leaves the data in the drive's cache

    def run(self, script: Sequence[Statement]) -> list[Outcome]:
        """Return an outcome for each statement that was reached. An error rolls the open transaction back."""
        return self.native.run(script)

    def execute(self, sql: str, *parameters: Value) -> list[tuple[Any, ...]]:
        """Run one statement, and return its rows."""
        return self.run([Statement(sql, [parameters])])[0][0]

    def scan(self, sql: str) -> Iterator[tuple[Any, ...]]:
        """Yield the rows of a long query. Only one scan may be under way."""
        self.native.begin_scan(sql)
        try:
            while rows := self.native.next_rows():
                yield from rows
        finally:
            self.native.end_scan()

    def close(self) -> None:
        self.native.close()
        _open.pop(self, None)

    def descriptors(self) -> tuple[int, ...]:
        """SQLite's are unknown. A child only keeps ``_own`` alive, because its finalizer would delete the log."""
        return ()


_open: weakref.WeakKeyDictionary[Database, Path] = weakref.WeakKeyDictionary()
_of_parent: set[Path] = set()


@cache
def _closed() -> Sqlite:
    native = Sqlite(None, False, 0)
    native.close()
    return native


def _disown_all() -> None:
    for database, name in list(_open.items()):
        database.native = _closed()
        _of_parent.add(name)
    _open.clear()


call_in_children(_disown_all)


def close_without_checkpoint(database: Database, path: Path) -> None:
    """Close a connection, and leave its files as they are.

    The last connection copies the log into the file, unless it is read-only. So a read-only one is the last.
    """
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(SqlError):
            last = stack.enter_context(contextlib.closing(Database(path, read_only=True)))
            last.execute("PRAGMA busy_timeout = 0")
            last.execute("PRAGMA user_version")  # It counts as a connection from its first read, even a failed one.
        database.close()
