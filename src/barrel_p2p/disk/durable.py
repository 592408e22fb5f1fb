"""After a failed flush, a store confirms nothing until its files have been written anew.

Linux drops the pages that it could not write. They stay readable until it needs their memory, and the next flush
succeeds. SQLite reads its log only up to the first bad frame, so a power failure would then undo all later commits too.
See Rebello and others, "Can Applications Recover from fsync Failures?", USENIX ATC 2020.

A file is in one of three states:

- *Sound*.
- *In doubt*: SQLite has reported an I/O error, which doesn't tell whether a flush has failed. ``recover`` finds out.
  It comes before each checkpoint, and before each commit that counts as flushed.
- *Failed*: it takes no write, and makes no checkpoint, which could copy dropped pages over good ones.

``recover`` replaces a failed file by a flushed copy. SQLite checks the log of the copy as after a crash, and finds at
least all that was confirmed. The changes since the last good flush are kept in memory, and are then made again.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import threading
from collections.abc import Iterable, Iterator, Sequence

from barrel_p2p.disk.database import BEGIN, COMMIT, Code, SqlError, Statement, Value
from barrel_p2p.disk.files import NO_SPACE
from barrel_p2p.disk.reserve import Reserve
from barrel_p2p.disk.store_files import StoreFiles
from barrel_p2p.errors import ConfigError

log = logging.getLogger("barrel_p2p.disk")


class DurableFile:
    """The connection of a store. One thread writes, and any thread may flush and recover.

    Attributes:
        database: The connection. ``recover`` replaces it.
        failure: Why the file has failed, until it has been written anew.
        has_lost_writes: An earlier process has left the file failed, and took its unflushed changes with it.

    Raises:
        OSError: The file has failed in an earlier process, and can't be written anew.
        SqlError: It can't be opened.
    """

    def __init__(self, files: StoreFiles) -> None:
        self.path = files.path
        self.failure: OSError | None = None
        self.reserve: Reserve | None = None
        self.has_lost_writes = files.is_marked()
        self._files = files
        self.is_in_doubt = False
        self._is_closed = False
        self._settings: dict[str, str | int] = {}
        # The last change of each row, by its id. A flush ends an entry, and each checkpoint has a flush.
        self._unflushed: dict[Value, tuple[str, Sequence[Value]]] = {}
        # A thread takes these locks in this order. Only the first two are held while it waits for a flush.
        self._checkpointing = threading.RLock()
        self._flushing = threading.RLock()  # Threads share a descriptor, and only one of them gets its error.
        self._writing = threading.Lock()
        if self.has_lost_writes:
            files.rewrite()
        self.database = files.connect()

    def hold(self) -> None:
        self._files.hold()

    def configure(self, pragma: str, value: str | int) -> None:
        """Set an option of this connection and of its successors."""
        self.database.execute(f"PRAGMA {pragma} = {value}")
        self._settings[pragma] = value

    # --- writing ------------------------------------------------------------------------------------------------------

    def write(self, script: Sequence[Statement]) -> None:
        """Run a transaction, and ``remember`` it. Raises SqlError, or OSError if the file has failed."""
        with self._writing:
            self._require_no_failure()
            try:
                self.database.run(script)
            except SqlError as error:
                self.suspect(error)
                raise
            self._remember(script)

    def remember(self, script: Iterable[Statement]) -> None:
        """Keep committed changes until they are flushed. Each sets or deletes the row of its first parameter."""
        with self._writing:
            self._remember(script)

    def _remember(self, script: Iterable[Statement]) -> None:
        for statement in script:
            if statement is not BEGIN and statement is not COMMIT:
                for values in statement.parameters:
                    self._unflushed[values[0] if values else None] = statement.sql, values

    def suspect(self, error: SqlError) -> None:
        """Record an error of any connection to the file."""
        if error.code == Code.IOERR:
            self.is_in_doubt = True

    @property
    def needs_recovery(self) -> bool:
        return self.is_in_doubt or self.failure is not None

    def _require_no_failure(self) -> None:
        failure = self.failure
        if failure is not None:  # A new exception, because each raise would lengthen the traceback of the old one.
            raise OSError(failure.errno, failure.strerror)

    # --- flushing -----------------------------------------------------------------------------------------------------

    def sync(self) -> None:
        """Wait until the writes so far are on the disk, in new files if need be. Raises OSError."""
        with contextlib.suppress(OSError):
            self.flush_log()
        self.recover()

    def flush_log(self) -> None:
        """Raises OSError if the file fails, or has failed."""
        with self._flushing:
            self._require_no_failure()
            with self._writing:
                changes, self._unflushed = self._unflushed, {}
            try:
                self._files.flush_log()
            except OSError as error:
                with self._writing:
                    self._unflushed = changes | self._unflushed
                self._fail(error)
                raise

    def record_emptied_log(self) -> None:
        with self._flushing:
            self._files.record_emptied_log()

    @contextlib.contextmanager
    def checkpointing(self) -> Iterator[None]:
        """Recover, and let a block make checkpoints. Raises OSError if the file stays failed."""
        with self._checkpointing:
            self.recover()
            try:
                yield
            except SqlError as error:
                self.suspect(error)
                self._resolve_doubt()
                raise

    def _resolve_doubt(self) -> None:
        with self._flushing:
            if self.is_in_doubt:
                self.is_in_doubt = False
                try:
                    self._files.check()
                except OSError as error:
                    self._fail(error)

    def _fail(self, error: OSError) -> None:
        with self._writing:  # No write is under way after this.
            earlier, self.failure = self.failure, error
        if earlier is None:
            text = "could not flush %s: %s. It takes no writes until it has been written anew"
            log.error(text, self.path, error.strerror)

    # --- recovering ---------------------------------------------------------------------------------------------------

    def recover(self) -> None:
        """Make the file sound. This waits for the disk only if ``needs_recovery``. Raises OSError."""
        if not self.needs_recovery:
            return
        with self._checkpointing, self._flushing:
            self._resolve_doubt()
            if self.failure is not None and not self._is_closed:
                self._try_renewal()
            self._require_no_failure()

    def _try_renewal(self) -> None:
        try:
            self._renew()
        except OSError as error:
            self.failure = error
            if error.errno in NO_SPACE and self.reserve is not None:
                self.reserve.spend()  # for the next attempt
        except (SqlError, ConfigError) as error:
            is_full = isinstance(error, SqlError) and error.code == Code.FULL
            self.failure = OSError(errno.ENOSPC if is_full else errno.EIO, str(error))
        else:
            self._unflushed = {}
            self.failure = None
            log.warning("%s has been written anew, and takes writes again", self.path)

    def _renew(self) -> None:
        self._files.rewrite()
        database = self._files.connect()
        for pragma, value in self._settings.items():
            database.execute(f"PRAGMA {pragma} = {value}")
        changes = [Statement(sql, [values]) for sql, values in self._unflushed.values()]
        database.execute("PRAGMA user_version")  # The first read checks the log.
        self._files.hold()
        database.run([BEGIN, *changes, COMMIT])
        self._files.flush_log()
        self.database = database

    def close(self) -> None:
        """A failed file keeps its log, and the empty file that marks it. So the next ``open`` writes it anew."""
        with self._checkpointing, self._flushing:
            self._resolve_doubt()
            self._is_closed = True
            self._files.close(checkpoint=self.failure is None)
