"""The code for macOS, as far as Linux can run it."""

from __future__ import annotations

import errno
import fcntl
import os
import subprocess
import sys
from pathlib import Path

import pytest

from barrel_p2p.disk.checkpoints import Checkpoints
from barrel_p2p.disk.database import Database
from barrel_p2p.disk.formats import Format
from barrel_p2p.disk.store import Store
from barrel_p2p.support.platform import filesystem

PROGRAM = """
import asyncio, os, socket, subprocess, sys
del os.sched_getaffinity, socket.AF_NETLINK
os.process_cpu_count = os.cpu_count  # as Python has it without sched_getaffinity
from barrel_p2p import Node, offload, receive
from barrel_p2p.support.platform.machine import LINUX

def node(name):
    return Node(f"{name}@127.0.0.1", cookie="secret", data_dir=name, discovery_dir="found")

async def bob():
    async with node("bob") as bob:
        if DIALER == "bob":
            await bob.connect("alice@127.0.0.1")
        print(flush=True)
        await asyncio.to_thread(sys.stdin.read)

async def alice():
    assert not LINUX
    async with node("alice") as alice:
        assert await offload(abs, -1) == 1
        with subprocess.Popen([sys.executable, __file__, "bob"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as peer:
            await asyncio.to_thread(peer.stdout.readline)
            await alice.connect("bob@127.0.0.1")
            alice.monitor_nodes()
            peer.kill()
            print((await receive(timeout=40))[0])  # less than the idle timeout

if __name__ == "__main__":
    asyncio.run(bob() if sys.argv[1:] else alice())
"""


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize("dialer", ["alice", "bob"])
def test_a_node_starts_and_a_closed_port_tells_it_of_a_dead_peer(tmp_path: Path, dialer: str) -> None:
    (tmp_path / "program.py").write_text(f"DIALER = {dialer!r}{PROGRAM}")
    command, variables = [sys.executable, "program.py"], os.environ | {"_BARREL_PORTABLE": "1"}
    ended = subprocess.run(
        command, env=variables, cwd=tmp_path, capture_output=True, text=True, timeout=90, check=False
    )
    assert ended.stdout == "nodedown\n", ended.stderr


@pytest.mark.parametrize(("failure", "calls"), [(0, ["full"]), (errno.ENOTSUP, ["full", "fsync"]), (errno.EIO, None)])
def test_a_flush_empties_the_cache_of_the_drive_if_the_file_system_can(
    monkeypatch: pytest.MonkeyPatch, failure: int, calls: list[str] | None
) -> None:
    made: list[str] = []

    def control(descriptor: int, command: str) -> None:
        made.append(command)
        if failure:
            raise OSError(failure, os.strerror(failure))

    monkeypatch.setattr(fcntl, "F_FULLFSYNC", "full", raising=False)
    monkeypatch.setattr(fcntl, "fcntl", control)
    monkeypatch.setattr(os, "fsync", lambda descriptor: made.append("fsync"))
    if calls is None:
        with pytest.raises(OSError, match="Input/output"):
            filesystem.flush(3)
    else:
        filesystem.flush(3)
        assert made == calls


def test_sqlite_empties_the_cache_of_the_drive_in_stores_and_in_checkpoints(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a checkpoint could let SQLite overwrite a log whose pages are not yet in the file."""
    settings: list[int] = []

    def close(database: Database) -> None:
        settings.extend(database.execute("PRAGMA fullfsync")[0])
        database.native.close()

    monkeypatch.setattr(Database, "close", close)
    checkpoints = Checkpoints()
    store = Store.open(tmp_path / "carts.db", Format("carts", 1), checkpoints)
    store.write([(b"ann", b"tea")])
    checkpoints.ask(store.path)
    checkpoints._under_way[store.path].result(60)
    store.close()
    checkpoints.stop()
    assert settings == [1, 1]
