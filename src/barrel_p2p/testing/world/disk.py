"""The disk of a simulated host. The real ``Store`` runs on it, with SQLite databases in memory."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NoReturn

from barrel_p2p.disk.checkpoints import RETRY_SECONDS, Checkpoints
from barrel_p2p.disk.database import Code, Database, Outcome, SqlError, Statement
from barrel_p2p.disk.formats import Format
from barrel_p2p.disk.store import Store
from barrel_p2p.disk.worker import Result, Worker
from barrel_p2p.errors import ConfigError
from barrel_p2p.testing.world.hang import Hang

ANSWER_S: Final = 0.001  # from the end of a thread's work until the event loop knows; a node can die in between


class Drive:
    """The files of one host. They outlive its nodes.

    Attributes:
        full: Writes fail.
        unreadable: Reads and writes fail with an I/O error.
        flush_fails: A flush fails, and its pages are dropped. Later flushes of that file succeed, and save nothing.
        delay: Seconds for each flush, and for each function or transaction of a worker.
        hang: Lets all work wait for a while.
    """

    def __init__(self) -> None:
        self.full = False
        self.unreadable = False
        self.flush_fails = False
        self.delay = 0.0
        self.hang = Hang()
        self.boot = 0
        self.cached: dict[str, bytes] = {}  # the content of each file, as of its last close
        self.flushed: dict[str, bytes] = {}
        self.open: dict[str, _Database] = {}
        self.torn: set[str] = set()  # These files have lost pages, until they are written anew.
        self.marked: set[str] = set()  # Stores have noticed a failed flush of these files.
        self.run = 0  # It counts the processes that have ended.

    def backup(self) -> Mapping[str, bytes]:
        """Return a copy of all files, for ``restore``."""
        for database in self.open.values():
            database.save()
        return dict(self.cached)

    def restore(self, backup: Mapping[str, bytes]) -> None:
        """Replace all files. The node must not run."""
        if self.open:
            raise ConfigError("the node has files open: stop or kill it first")
        self.cached, self.flushed = dict(backup), dict(backup)
        self.torn.clear()
        self.marked.clear()

    def wipe(self) -> None:
        """Delete all files. The node must not run."""
        self.restore({})

    def close_files(self) -> None:
        """The process has ended. The operating system still has its writes."""
        for database in list(self.open.values()):
            database.close()
        self.run += 1

    def lose_power(self) -> None:
        """Lose all writes that were not flushed."""
        self.close_files()
        self.cached = dict(self.flushed)
        self.torn.clear()
        self.marked.clear()
        self.boot += 1


class _Database(Database):
    """An open file. Its statements meet the faults of the drive."""

    def __init__(self, drive: Drive, name: str) -> None:
        self._drive = drive
        self._name = name
        self._synchronous = False  # each commit waits for the disk
        self.has_failed_flush = False
        super().__init__(None)
        if drive.cached.get(name):
            self.native.deserialize(drive.cached[name])
        drive.open[name] = self

    def run(self, script: Sequence[Statement]) -> list[Outcome]:
        outcomes = []
        for statement in script:
            outcomes.append(self._run(statement))
            if statement.must_change and outcomes[-1][1] < len(statement.parameters):
                break
        return outcomes

    def _run(self, statement: Statement) -> Outcome:
        self._drive.hang.meet(self._name)
        sql = statement.sql
        commits = sql == "COMMIT" or (sql.startswith("INSERT") and not self.native.in_transaction())
        if self._drive.unreadable and (commits or sql.startswith("SELECT")):
            self._fail("disk I/O error", Code.IOERR)
        if self._drive.full and commits:
            self._fail("database or disk is full", Code.FULL)
        if self._drive.flush_fails and commits and self._synchronous:
            self._drive.torn.add(self._name)
            self.has_failed_flush = True
            self._fail("disk I/O error", Code.IOERR)
        (outcome,) = super().run([statement])
        if sql.startswith("PRAGMA synchronous"):
            self._synchronous = sql.endswith("FULL")
        elif commits and self._synchronous:
            self.flush()
        return outcome

    def scan(self, sql: str) -> Iterator[tuple[Any, ...]]:
        if self._drive.unreadable:
            self._fail("disk I/O error", Code.IOERR)
        return super().scan(sql)

    def _fail(self, text: str, code: Code) -> NoReturn:
        self._roll_back()
        error = SqlError(text)
        error.code = code
        raise error

    def _roll_back(self) -> None:
        if self.native.in_transaction():
            self.execute("ROLLBACK")

    def save(self) -> None:
        if self._drive.open.get(self._name) is self and not self.native.in_transaction():
            self._drive.cached[self._name] = self.native.serialize()

    def flush(self) -> None:
        self.save()
        if self._name not in self._drive.torn:
            self._drive.flushed[self._name] = self._drive.cached[self._name]

    def close(self) -> None:
        if self._drive.open.get(self._name) is self:
            self._roll_back()
            self.save()
            del self._drive.open[self._name]
        super().close()


class _Files:
    """The ``StoreFiles`` of a store. The drive is at its worst: a copy of a torn file has only what was flushed."""

    def __init__(self, drive: Drive, name: str) -> None:
        self.path = Path(name)
        self._drive = drive
        self._name = name
        self._run = drive.run
        self._database: _Database | None = None

    def is_marked(self) -> bool:
        return self._name in self._drive.marked

    def connect(self) -> Database:
        self._database = _Database(self._drive, self._name)
        return self._database

    def hold(self) -> None:
        pass  # No other program uses a drive.

    def flush_log(self) -> None:
        database = self._database
        if database is None or self._run != self._drive.run:
            return
        if self._drive.flush_fails:
            self._drive.torn.add(self._name)
        if self._drive.flush_fails or self._drive.unreadable or database.has_failed_flush:
            database.has_failed_flush = False
            self._drive.marked.add(self._name)
            raise OSError(errno.EIO, "I/O error")
        database.flush()

    def record_emptied_log(self) -> None:
        """A simulated file has no log."""

    def check(self) -> None:
        if self._database is not None and self._database.has_failed_flush:
            self.flush_log()

    def rewrite(self) -> None:
        drive, name = self._drive, self._name
        if drive.flush_fails or drive.unreadable or self._run != drive.run:
            raise OSError(errno.EIO, "I/O error")
        if drive.full:
            raise OSError(errno.ENOSPC, "No space for a copy")
        self.close(checkpoint=False)
        content = (drive.flushed if name in drive.torn else drive.cached).get(name, b"")
        drive.cached[name] = drive.flushed[name] = content
        drive.torn.discard(name)
        drive.marked.discard(name)

    def close(self, *, checkpoint: bool) -> None:
        database, self._database = self._database, None
        if database is not None:
            database.close()


class SimulatedDisk(Checkpoints):
    """The ``Disk`` of one incarnation of a node. It also makes the checkpoints of its stores."""

    def __init__(self, drive: Drive) -> None:
        super().__init__()
        self._drive = drive
        self.directory = Path()
        self._recovering: set[Path] = set()

    def open(self, name: str, kind: Format) -> Store:
        try:
            return Store.on(_Files(self._drive, name), kind, self, boot=b"%d" % self._drive.boot)
        except SqlError as error:
            raise ConfigError(f"could not open {name}: {error}") from None

    def keep_reserve(self, store: Store) -> None:
        pass  # A full drive has no room at all, as if another program had taken the reserve too.

    def version(self, name: str) -> int:
        if self.exists(name) and self._drive.unreadable:
            raise ConfigError(f"could not read {name}: I/O error")
        return 0  # only this release writes to a drive

    def ignores_case(self) -> bool:
        return False

    def files_set_aside(self, name: str) -> list[Path]:
        self._drive.hang.meet(name)
        return []  # no fault of a drive damages a file

    def exists(self, name: str) -> bool:
        self._drive.hang.meet(name)
        return name in self._drive.cached

    def names(self, folder: str) -> list[str]:
        self._drive.hang.meet(folder)
        return sorted(name.removeprefix(f"{folder}/") for name in self._drive.cached if name.startswith(f"{folder}/"))

    def touch(self, name: str) -> None:
        self._drive.cached.setdefault(name, b"")

    def delete(self, name: str) -> bool:
        self._drive.torn.discard(name)
        self._drive.marked.discard(name)
        self._drive.flushed.pop(name, None)
        return self._drive.cached.pop(name, None) is not None

    async def flush(self, store: Store) -> None:
        await self.worker().run(store.sync)

    def ask(self, path: Path) -> None:
        if (file := self._files.get(path)) is not None:
            try:
                file.sync()
            except OSError:
                self.recover(path)

    def recover(self, path: Path) -> None:
        if path not in self._recovering:
            self._recovering.add(path)
            asyncio.get_running_loop().call_later(RETRY_SECONDS, self._retry, path)

    def _retry(self, path: Path) -> None:
        self._recovering.remove(path)
        self.ask(path)

    async def run_at_start(self, work: Callable[..., Result], *args: Any) -> Result:
        """Only a hang makes a simulated start take time."""
        return await self._drive.hang.in_thread(work, *args)

    def worker(self) -> Worker:
        return _Worker(self._drive)

    def is_full(self) -> bool:
        return self._drive.full

    def watch(self, changed: Callable[[str | None], None]) -> None:
        pass  # A drive loses no file while its node runs.


class _Worker:
    def __init__(self, drive: Drive) -> None:
        self._drive = drive
        self._turn = asyncio.Lock()

    async def run(self, work: Callable[..., Result], *args: Any) -> Result:
        return await self._after(self._drive.delay, work, *args)

    async def run_unflushed(self, work: Callable[..., Result], *args: Any) -> Result:
        return await self._after(0.0, work, *args)

    async def execute(self, database: Database, script: Sequence[Statement]) -> list[Outcome]:
        return await self._after(0.0 if database.native.in_transaction() else self._drive.delay, database.run, script)

    async def _after(self, delay: float, work: Callable[..., Result], *args: Any) -> Result:
        async with self._turn:
            await asyncio.sleep(delay)
            result = await self._drive.hang.in_thread(work, *args)
        await asyncio.sleep(ANSWER_S)
        return result

    def close(self) -> None:
        pass
