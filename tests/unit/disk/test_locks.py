"""A process that reads the files of its own store loses no write."""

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

BACKUP = "import sqlite3; file = sqlite3.connect('data/m.db'); file.backup(sqlite3.connect('copy.db')); file.close()"
store = Store.open(Path("data/m.db"), Format("prices", 1), Checkpoints())
for number in range(50):
    store.write([(b"%d" % number, b"tea")])
    if number == 9:
        exec(sys.argv[1])
os.kill(os.getpid(), signal.SIGKILL)
"""
READERS = {
    "sqlite3": "exec(BACKUP)",
    "a copy, then another program": "shutil.copytree('data', 'copy'); subprocess.run([sys.executable, '-c', BACKUP])",
    "a fork, then sqlite3": "os.waitpid(os.fork() or os._exit(0), 0); exec(BACKUP)",
}


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="the locks are those of Linux")
@pytest.mark.parametrize("reader", READERS)
def test_writes_after_a_read_survive_a_kill(tmp_path, reader):
    assert subprocess.call([sys.executable, "-c", PROGRAM, READERS[reader]], cwd=tmp_path) == -signal.SIGKILL
    for name, count in ("data/m.db", 50), ("copy.db", 10):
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
        patch.setattr("barrel_p2p.disk.store.lock_in_use", read_first)
        Store.open(*arguments)
    with closing(Store.open(*arguments)) as store:
        assert list(store.rows()) == [(b"1", b"tea")]
