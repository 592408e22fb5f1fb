"""The SQLite of the extension, and the threads that wait for the disk."""

import asyncio
import ctypes
import os
import sqlite3
from contextlib import closing

import pytest

from barrel_p2p.disk.database import BEGIN, COMMIT, Code, Database, SqlError, Statement
from barrel_p2p.disk.worker import LocalWorker

INSERT = "INSERT INTO items VALUES (?)"


@pytest.fixture
def path(tmp_path):
    (tmp_path / "shop.db").touch()
    return tmp_path / "shop.db"


@pytest.fixture
def database(path):
    with closing(Database(path)) as database:
        database.execute("PRAGMA journal_mode = WAL")
        database.execute("CREATE TABLE items (name UNIQUE)")
        yield database


def test_sqlite_has_the_fix_of_the_wal_reset_bug(database):
    ((version,),) = database.execute("SELECT sqlite_version()")
    assert tuple(map(int, version.split("."))) >= (3, 51, 3)


def test_the_sqlite_of_python_reads_the_same_values(database, path):
    values = [(None,), (-(2**63),), ("thé",), (b"",), (b"\0\xff",)]
    assert database.run([Statement(INSERT, values)]) == [([], 5)]
    assert list(database.scan("SELECT name FROM items")) == values
    database.close()
    with closing(sqlite3.connect(path)) as other:
        assert other.execute("SELECT name FROM items").fetchall() == values


def test_an_error_rolls_the_transaction_back(database):
    with pytest.raises(SqlError, match="UNIQUE"):
        database.run([BEGIN, Statement(INSERT, [("tea",), ("tea",)]), COMMIT])
    assert not database.native.in_transaction() and database.execute("SELECT * FROM items") == []


def test_a_script_ends_where_a_change_is_missing(database):
    insert = Statement("INSERT OR IGNORE INTO items VALUES (?)", [("tea",), ("tea",), ("jam",)], must_change=True)
    assert database.run([BEGIN, insert, COMMIT]) == [([], 0), ([], 1)]
    assert database.native.in_transaction() and database.execute("SELECT * FROM items") == [("tea",)]


@pytest.mark.slow
def test_closing_ends_a_scan_with_an_error(database):
    database.run([Statement(INSERT, [(number,) for number in range(20_000)])])
    rows = database.scan("SELECT name FROM items")
    next(rows)
    database.close()
    with pytest.raises(SqlError, match="closed"):
        list(rows)


@pytest.mark.slow
@pytest.mark.parametrize("count", [0, 1, 20_000])
def test_a_scan_gives_all_rows_before_its_error(database, count):
    database.run([Statement(INSERT, [(number,) for number in range(count + 2)])])
    read = []
    with pytest.raises(SqlError, match="overflow"):
        for (name,) in database.scan(
            f"SELECT iif(rowid <= {count}, rowid, abs(rowid - rowid + (1 << 63))) FROM items NOT INDEXED"
        ):
            read.append(name)
    assert read == list(range(1, count + 1))


async def test_a_script_is_written_and_flushed_while_another_thread_keeps_the_gil(database):
    script = [BEGIN, Statement(INSERT, [(number,) for number in range(1000)]), COMMIT]
    with closing(LocalWorker()) as worker:
        await worker.execute(database, [Statement("PRAGMA synchronous = FULL")])
        done = worker._scripts.submit(database, script)
        readable = (ctypes.c_int * 1)(worker._scripts.descriptors()[0]), (ctypes.c_short * 2)(1, 0)
        request = ctypes.create_string_buffer(b"".join(map(bytes, readable)))  # a ``struct pollfd``
        assert ctypes.PyDLL(None).poll(request, 1, 60_000) == 1  # a call through ``PyDLL`` keeps the GIL
        assert [changes for _, changes in await done] == [0, 1000, 0]


async def test_a_worker_gives_each_result_to_its_own_caller(database):
    with closing(LocalWorker()) as worker:
        given_up = asyncio.ensure_future(worker.execute(database, [Statement("SELECT 1")]))
        await asyncio.sleep(0)
        given_up.cancel()
        with pytest.raises(SqlError) as failure:
            await worker.execute(database, [Statement("PRAGMA query_only = ON"), Statement(INSERT, [("tea",)])])
        assert failure.value.code == Code.READONLY
        assert await worker.execute(database, [Statement("SELECT 2")]) == [([(2,)], 0)]


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
async def test_a_forked_child_takes_no_result_away(database):
    with closing(LocalWorker()) as worker:
        await worker.execute(database, [])
        descriptors = worker._scripts.descriptors()
        if (child := os.fork()) == 0:
            os._exit(not all(os.path.samestat(os.fstat(one), os.stat(os.devnull)) for one in descriptors))
        assert os.waitpid(child, 0)[1] == 0  # noqa: ASYNC222
        assert await worker.execute(database, [Statement("SELECT 1")]) == [([(1,)], 0)]
