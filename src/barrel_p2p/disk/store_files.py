"""The two files of a store, its database and its write-ahead log: how they are flushed, and how they are written anew.

Linux reports a failed write-back once to each descriptor that was open at the time. So a store holds a descriptor of
each file for as long as it is open. It then learns of a failure even if one of SQLite's descriptors has met it first.

A file whose flush has failed gets a *mark*: an empty file ``<name>-new``. The mark outlives the process, as do the
pages that only seem to be on the disk. ``rewrite`` copies the file into its mark, flushes the copy, and renames it.
The copy has the same bytes, so the store is whole at each step. A new file doesn't depend on what a file system
makes of the blocks of a failed write. Some kernels refuse to read those, so the copy of a log may end before them.
"""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
from pathlib import Path
from typing import IO, Final, Protocol

from barrel_p2p.disk.database import LOG_LENGTH, Database, SqlError, close_without_checkpoint
from barrel_p2p.disk.files import flush_if_possible, unusable
from barrel_p2p.disk.presence import Presence
from barrel_p2p.errors import ConfigError
from barrel_p2p.support.platform import filesystem
from barrel_p2p.support.platform.forks import keep_from_children
from barrel_p2p.support.platform.sqlite_locks import TELLS_EACH_DESCRIPTOR, lock_in_use, unlock

# What may follow the name of a database: its log, the log's index of Windows and of earlier releases, and the marks.
SUFFIXES: Final = ("-wal", "-shm", "-new", "-wal-new")
COPY_BYTES: Final = 1 << 20  # at a time
PAGE_BYTES: Final = 4096  # at a time, where a page may be unreadable
FULL: Final = 2  # With this value of ``PRAGMA synchronous``, SQLite flushes each commit.

# "The WAL File Format" in https://www.sqlite.org/fileformat2.html
_LOG_HEADER: Final = 32
_FRAME_HEADER: Final = 24


class StoreFiles(Protocol):
    """The operations on files that a store needs.

    The methods block. They raise OSError unless they say otherwise, and a flush that fails marks its file.
    """

    path: Path

    def is_marked(self) -> bool:
        """Whether a flush has failed, in this process or an earlier one, and ``rewrite`` is due."""

    def connect(self) -> Database:
        """Open the connection. Raises SqlError."""

    def hold(self) -> None:
        """Lock the files and follow their errors, once the connection has its log. Raises ConfigError."""

    def flush_log(self) -> None:
        """Wait until the commits so far are on the disk."""

    def record_emptied_log(self) -> None:
        """A checkpoint may have truncated the log."""

    def check(self) -> None:
        """Find out whether an I/O error of SQLite was a failed flush, and raise OSError if it may have been one."""

    def rewrite(self) -> None:
        """Replace the log by a flushed copy, and the database too if it is marked. This ends the connection."""

    def close(self, *, checkpoint: bool) -> None:
        """End the connection. With ``checkpoint``, it copies the log into the database, and deletes the log."""


class LocalFiles:
    """The ``StoreFiles`` of a real node."""

    def __init__(self, path: Path, presence: Presence) -> None:
        self.path = path
        self._log = Path(f"{path}-wal")
        self._presence = presence
        self._database: Database | None = None
        self._held: dict[Path, int] = {}
        self._lock: int | None = None
        self._page_size = 0
        self._flushed_bytes = 0  # The confirmed commits lie in so much of the log.
        # A broken disk may refuse a mark, so this process goes by its memory.
        self._marked = {file for file in (path, self._log) if os.path.lexists(_mark_of(file))}
        self._process = os.getpid()  # A forked child may run on for a moment, and must leave the files alone.
        keep_from_children(self)

    def descriptors(self) -> list[int]:
        """SQLite's own are unknown. In a forked child, closing the connection would delete the log of the parent."""
        return [*self._held.values(), *([] if self._lock is None else [self._lock])]

    def is_marked(self) -> bool:
        return bool(self._marked)

    def connect(self) -> Database:
        self._database = Database(self.path)
        return self._database

    def hold(self) -> None:
        assert self._database is not None
        self._page_size = self._database.execute("PRAGMA page_size")[0][0]
        has_log = self._database.execute("PRAGMA journal_mode") == [("wal",)]
        try:
            self._lock = lock_in_use(self.path)
            for file in (self.path, self._log) if has_log else (self.path,):
                self._held[file] = filesystem.open_to_flush(file)
                self._presence.add(file)
            self._flushed_bytes = self._held_log_bytes()
        except FileNotFoundError:  # A reader has come before the lock, and writes would go to a deleted log.
            text = f"could not open {self.path}, because this process has read it meanwhile: try again"
            raise ConfigError(text) from None
        except OSError as error:
            raise unusable(self.path, "open", error) from None

    def flush_log(self) -> None:
        if self._log in self._held:  # Without a log, each commit waits for the disk by itself.
            size = self._held_log_bytes()
            self._flush(self._log)
            self._flushed_bytes = size

    def record_emptied_log(self) -> None:
        self._flushed_bytes = min(self._flushed_bytes, self._held_log_bytes())

    def _held_log_bytes(self) -> int:
        return os.fstat(self._held[self._log]).st_size if self._log in self._held else 0

    def check(self) -> None:
        failure = None
        for file in self._held:
            try:
                self._flush(file)
            except OSError as error:
                failure = error
            if not TELLS_EACH_DESCRIPTOR:
                self._mark(file)
                failure = failure or OSError(errno.EIO, "Input/output error")
        if failure is not None:
            raise failure

    def _flush(self, file: Path) -> None:
        if self._process != os.getpid():
            return
        try:
            filesystem.flush(self._held[file])
        except OSError:
            self._mark(file)
            raise

    def _mark(self, file: Path) -> None:
        """This also empties a copy that has failed, which must not keep its space."""
        self._marked.add(file)
        if self._process == os.getpid():
            with contextlib.suppress(OSError):
                _close(_open_emptied(_mark_of(file)))

    def rewrite(self) -> None:
        if self._process != os.getpid():
            raise OSError(errno.EPERM, "it belongs to the parent of this process")
        sizes = {self.path: self.path.stat().st_size} if self.path in self._marked else {}
        sizes[self._log] = self._log_size()
        try:
            for file, size in sizes.items():
                _copy(file, _mark_of(file), size, self._confirmed_bytes(size) if file == self._log else size)
            self.close(checkpoint=False)  # Until here, the store can still be read.
            for file in sizes:
                filesystem.replace(_mark_of(file), file)
            flush_if_possible(self.path.parent)
        except OSError:
            for file in sizes:
                self._mark(file)
            raise
        self._marked.clear()

    def _confirmed_bytes(self, size: int) -> int:
        """How much of the log its copy must have. An earlier process has left it as after a power failure."""
        if self._database is None:
            return 0
        with contextlib.suppress(SqlError):
            if self._database.execute("PRAGMA synchronous")[0][0] < FULL:
                return min(size, self._flushed_bytes)
        return size

    def _log_size(self) -> int:
        """The bytes up to the last commit. A transaction whose flush has failed lies beyond, and must stay undone."""
        if self._database is not None and self._log in self._held:
            size = self._log.stat().st_size  # An empty log must not stand in for one that was deleted.
            with contextlib.suppress(SqlError):
                frames: int = self._database.execute(LOG_LENGTH.sql)[0][1]
                size = frames and _LOG_HEADER + frames * (_FRAME_HEADER + self._page_size)
            return size
        try:
            return self._log.stat().st_size
        except FileNotFoundError:
            return 0

    def close(self, *, checkpoint: bool) -> None:
        for file in self._held:
            self._presence.remove(file)
        if self._log in self._held:  # Windows can't delete an open file.
            _close(self._held.pop(self._log))
        database, self._database = self._database, None
        if database is not None and checkpoint:
            database.close()
        elif database is not None:
            close_without_checkpoint(database, self.path)
        if self.path in self._held:  # Only now, because this drops SQLite's lock.
            _close(self._held.pop(self.path))
        lock, self._lock = self._lock, None
        if lock is not None:
            unlock(lock)


def _mark_of(file: Path) -> Path:
    return Path(f"{file}-new")


def _open_emptied(path: Path) -> int:
    descriptor = filesystem.open_private(path, follow_links=False)
    try:
        os.ftruncate(descriptor, 0)
    except OSError:
        _close(descriptor)
        raise
    return descriptor


def _close(descriptor: int) -> None:
    with contextlib.suppress(OSError):  # NFS repeats the error of a flush here. The descriptor is closed anyway.
        os.close(descriptor)


def _copy(source: Path, target: Path, size: int, required: int) -> None:
    """Write and flush up to ``size`` bytes. After the ``required`` ones, it ends at a page that can't be read.

    The system's own copy could share the blocks of the source.
    """
    usage = shutil.disk_usage(target.parent)
    if usage.total and usage.free < size:  # Each attempt would fill the disk for everybody.
        raise OSError(errno.ENOSPC, "No space for a copy")
    with open(_open_emptied(target), "wb") as copy:
        if size:
            with open(filesystem.open_to_read(source), "rb", buffering=0) as original:
                while data := _read(original, copy.tell(), size, required):
                    copy.write(data)
        copy.flush()
        filesystem.flush(copy.fileno())


def _read(file: IO[bytes], position: int, size: int, required: int) -> bytes:
    if position < required:
        return file.read(min(COPY_BYTES, required - position))
    try:
        return file.read(min(PAGE_BYTES - position % PAGE_BYTES, size - position))
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return b""
