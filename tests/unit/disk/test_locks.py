"""No other SQLite gets at an open store, even in its own process. A copy of its files has all writes."""

import signal
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from barrel_p2p import ConfigError
from barrel_p2p.disk.checkpoints import Checkpoints
from barrel_p2p.disk.formats import Format
from barrel_p2p.disk.store import Store
from barrel_p2p.support.platform.sqlite_locks import lock_in_use

PROGRAM = """
import os, shutil, signal, sqlite3, subprocess, sys
from pathlib import Path
from barrel_p2p.disk.checkpoints import Checkpoints
from barrel_p2p.disk.formats import Format
from barrel_p2p.disk.store import Store

READ = '''
import sqlite3
file = sqlite3.connect("data/m.db", timeout=0)
try:
    file.execute("SELECT * FROM rows")
except sqlite3.OperationalError as error:
    print(error, flush=True)
file.close()
'''
store = Store.open(Path("data/m.db"), Format("prices", 1), Checkpoints())
for number in range(50):
    store.write([(b"%d" % number, b"tea")])
    if number == 9:
        exec(sys.argv[1])
        shutil.copytree('data', 'copy')
os.kill(os.getpid(), signal.SIGKILL)
"""
READERS = {
    "sqlite3": "exec(READ)",
    "another program": "subprocess.run([sys.executable, '-c', READ])",
    "a copy, then another program": "shutil.copytree('data', 'first'); subprocess.run([sys.executable, '-c', READ])",
    "a fork, then sqlite3": "os.waitpid(os.fork() or os._exit(0), 0); exec(READ)",
}


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="the locks are those of Linux")
@pytest.mark.parametrize("reader", READERS)
def test_a_reader_is_refused_and_later_writes_survive_a_kill(tmp_path, reader):
    command = [sys.executable, "-c", PROGRAM, READERS[reader]]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stdout) == (-signal.SIGKILL, "database is locked\n")
    for name, count in ("data/m.db", 50), ("copy/m.db", 10):
        with closing(Store.open(tmp_path / name, Format("prices", 1), Checkpoints())) as store:
            assert len(list(store.rows())) == count


@pytest.mark.skipif(sys.platform != "linux", reason="the locks are those of Linux")
def test_a_store_whose_log_a_reader_has_deleted_before_the_lock_does_not_open(tmp_path, monkeypatch):
    def read_first(path):
        with closing(sqlite3.connect(path)) as reader:
            reader.execute("SELECT * FROM rows").fetchall()
        return lock_in_use(path)

    arguments = tmp_path / "m.db", Format("prices", 1), Checkpoints()
    with closing(Store.open(*arguments)) as store:
        store.write([(b"1", b"tea")])
    with monkeypatch.context() as patch, pytest.raises(ConfigError, match="has read it meanwhile"):
        patch.setattr("barrel_p2p.disk.store_files.lock_in_use", read_first)
        Store.open(*arguments)
    with closing(Store.open(*arguments)) as store:
        assert list(store.rows()) == [(b"1", b"tea")]


def test_no_character_of_a_path_has_a_meaning_for_sqlite(tmp_path):
    path = tmp_path / "a?mode=memory#b%41 é" / "m.db"
    with closing(Store.open(path, Format("prices", 1), Checkpoints())) as store:
        store.write([(b"1", b"green tea")])
    assert b"green tea" in path.read_bytes() and list(tmp_path.iterdir()) == [path.parent]
