"""The thread that copies write-ahead logs into their database files, so that the event loop never waits for a disk.

SQLite calls this a checkpoint. By itself it would make one within a write, with an fsync. Here a store asks for a
checkpoint every few megabytes. A writer that never pauses can prevent a complete checkpoint, and its log grows. When
the log has ``LOG_BYTES``, the thread makes the writers wait for the last few pages, and empties the log.

On Windows, other programs can read an open file. A reader needs the log for as long as its transaction lasts. The
thread never waits for a reader, because SQLite would hold the write lock meanwhile. The log then grows, and the thread
comes back until it is empty. It also comes back to a file whose flush has failed, until that is written anew.
"""

from __future__ import annotations

import contextlib
import logging
import threading
import time
from concurrent.futures import Future
from pathlib import Path
from typing import Final

from barrel_p2p.disk.database import Database, SqlError
from barrel_p2p.disk.durable import DurableFile
from barrel_p2p.support.executors import OrderedExecutor
from barrel_p2p.support.threads import start_without_context

log = logging.getLogger("barrel_p2p.disk")

LOG_BYTES: Final = 64 << 20  # so that writers rarely wait
ATTEMPTS: Final = 50  # to take the write lock between two writes
PAUSE_SECONDS: Final = 0.001  # between two attempts; as SQLite's own first pause
RETRY_SECONDS: Final = 1.0  # until the thread comes back to a log that it couldn't empty, or to a failed file


class Checkpoints:
    """One thread for all stores of a node. It runs only while checkpoints are due."""

    def __init__(self) -> None:
        self._thread = OrderedExecutor("barrel_p2p-checkpoints")
        self._lock = threading.RLock()  # for the next three
        self._files: dict[Path, DurableFile] = {}  # of the open stores
        self._under_way: dict[Path, Future[None]] = {}  # the latest checkpoint of each open store
        self._retries: dict[Path, threading.Timer] = {}
        self._failed: set[Path] = set()  # already logged
        self._held: set[Path] = set()  # by a reader; already logged

    def add(self, file: DurableFile) -> None:
        with self._lock:
            self._files[file.path] = file

    def remove(self, path: Path) -> None:
        """Forget a store that closes."""
        with self._lock:
            self._files.pop(path, None)
        self.drop(path)

    def ask(self, path: Path) -> None:
        """Ask for a checkpoint of an open store, unless one is already due."""
        with self._lock:
            under_way = self._under_way.get(path)
            if path in self._files and (under_way is None or under_way.done()):
                self._under_way[path] = self._thread.submit(self._checkpoint, path)

    def recover(self, path: Path) -> None:
        """Come back to a store whose flush has failed, until it is written anew."""
        with self._lock:
            self.ask(path)
            self._retry_later(path)  # A checkpoint under way may have checked the file already.

    def drop(self, path: Path) -> None:
        """Cancel the checkpoint of a store. Wait for a checkpoint that has begun."""
        with self._lock:
            under_way = self._under_way.pop(path, None)
            if (retry := self._retries.pop(path, None)) is not None:
                retry.cancel()
        if under_way is not None and not under_way.cancel():
            under_way.result()

    def stop(self) -> None:
        for path in list(self._under_way):
            self.drop(path)
        self._thread.shutdown()

    def _checkpoint(self, path: Path) -> None:
        file = self._files.get(path)
        if file is None:
            return
        try:
            with file.checkpointing(), contextlib.closing(Database(path)) as connection:
                connection.execute("PRAGMA wal_autocheckpoint = 0")
                # This opens the log. The connection then learns of later failures, and the flush of earlier ones.
                connection.execute("PRAGMA user_version")
                file.flush_log()
                _, frames, _ = connection.execute("PRAGMA wal_checkpoint(PASSIVE)")[0]
                if Path(f"{path}-wal").stat().st_size <= LOG_BYTES or self._empty(connection, path, frames):
                    self._held.discard(path)
                    file.record_emptied_log()
                else:
                    self._retry_later(path)
        except (SqlError, OSError) as error:
            if file.needs_recovery:
                self._retry_later(path)
            elif path not in self._failed:
                self._failed.add(path)
                log.error("the write-ahead log of %s could not be copied into it, and grows: %s", path, error)
        else:
            self._failed.discard(path)

    def _empty(self, connection: Database, path: Path, frames: int) -> bool:
        """Try to empty a log whose length was ``frames`` a moment ago."""
        connection.execute("PRAGMA busy_timeout = 0")  # it is for the write lock and for readers alike
        for _ in range(ATTEMPTS):
            before = frames
            _, frames, copied = connection.execute("PRAGMA wal_checkpoint(PASSIVE)")[0]
            if copied < min(before, frames):  # somebody still reads an older snapshot
                self._tell_held(connection, path, frames - copied)
                return False
            busy, _, _ = connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")[0]
            if not busy:
                return True
            time.sleep(PAUSE_SECONDS)
        return False

    def _tell_held(self, connection: Database, path: Path, behind: int) -> None:
        (page,) = connection.execute("PRAGMA page_size")[0]
        if behind * page > LOG_BYTES and path not in self._held:
            self._held.add(path)
            log.warning("the write-ahead log of %s grows until a reader, such as a backup, ends its transaction", path)

    def _retry_later(self, path: Path) -> None:
        """A store that is no longer written wouldn't ask again."""
        with self._lock:
            if path in self._under_way and path not in self._retries:
                retry = self._retries[path] = threading.Timer(RETRY_SECONDS, self._retry, (path,))
                retry.daemon = True
                start_without_context(retry)

    def _retry(self, path: Path) -> None:
        with self._lock:
            if self._retries.pop(path, None) is not None:
                if self._under_way[path].done():
                    self.ask(path)
                else:  # that checkpoint may have seen this timer, and relied on it
                    self._retry_later(path)
