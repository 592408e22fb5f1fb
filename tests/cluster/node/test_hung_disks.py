"""The event loop of a running node uses a disk only for the program's blocking calls, and goes on while one hangs."""

import asyncio
import io
import os
import sys
import threading
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

import barrel_p2p
from barrel_p2p import Entity, Node, method
from barrel_p2p._native import Sqlite
from barrel_p2p.auth.keys import TrustStore
from barrel_p2p.disk.files import alone_in
from harness.waiting import until

pytestmark = pytest.mark.slow

LIBRARY = str(Path(barrel_p2p.__file__).parent)
WITH_A_PATH = "access listdir lstat mkdir open readlink remove rename replace rmdir scandir stat statvfs unlink utime"
FILE_FUNCTIONS = {io.open, os.fsync, *(getattr(os, name) for name in WITH_A_PATH.split() if hasattr(os, name))}


class Cart(Entity):
    kind = "cart"

    async def init(self, key, state=None):
        self.items = state

    @method
    async def put(self, items):
        await self.save(items)


@contextmanager
def uses_of_files():
    """Collect each function of the library that calls SQLite or the file system in this thread."""

    def note(frame, event, function):
        if event != "c_call":
            return
        is_sql = isinstance(getattr(function, "__self__", None), Sqlite) and function.__name__ != "in_transaction"
        if is_sql or function in FILE_FUNCTIONS:
            callers = []
            while frame is not None:
                path = frame.f_code.co_filename
                if "importlib" in path or "linecache" in path or "logging" in path:  # Python's own uses
                    return
                if path.startswith(LIBRARY):
                    callers.append(frame.f_code.co_qualname)
                frame = frame.f_back
            if callers:
                uses.add(tuple(callers))

    uses = set()
    sys.setprofile(note)
    try:
        yield uses
    finally:
        sys.setprofile(None)


async def test_the_event_loop_uses_no_file_but_for_the_programs_own_write(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr("barrel_p2p.disk.disk.WATCH_S", 0.02)
    monkeypatch.setattr("barrel_p2p.maps.disk.TICK_S", 0.05)
    monkeypatch.setattr("barrel_p2p.node.ready_file.PERIOD_S", 0.05)
    names = ("alice", "bob", "carol")
    nodes = alice, bob, carol = [
        await cluster.node(name, lease_ms=3000, ready_file=tmp_path / f"{name}.ready") for name in names
    ]
    fired = []
    for node in (alice, bob):
        node.entities.register(Cart)
        node.reminders.handle("invoice", lambda key, payload: fired.append(key))
    with uses_of_files() as uses:
        for node in (bob, carol):
            await node.join(alice.name)
        await carol.ping("nobody@127.0.0.1")
        maps = [await node.maps.aopen("prices", persist=True) for node in nodes]
        maps[0]["tea"] = 3
        await maps[0].flush()
        await alice.reminders.remind_after(("invoice", 1), 0)
        await carol.reminders.cancel(("invoice", 2))
        await until(lambda: fired)
        await Cart.ref("ann", node=carol).put(["tea"])
        async with bob.election.lock("till", quorum=2):
            pass
        await alice.rotate_identity()
        await alice.rotate_cert()
        await until(lambda: bob.keys.pins[alice.name] == alice.keys.public_key)
        await alice.entities.backup(Cart, tmp_path / "carts")
        await alice.entities.restore(Cart, tmp_path / "carts")
    own = {callers for callers in uses if "ReplicatedMap.__setitem__" in callers}
    assert own and uses == own


@pytest.mark.parametrize("is_refused_later", [False, True])
async def test_a_new_peer_is_let_in_while_its_pin_waits_for_the_disk(cluster, tmp_path, is_refused_later):
    alice, bob = await cluster.node("alice"), await cluster.node("bob")
    pins = tmp_path / "alice/keys/trusted"
    elsewhere = {"data_dir": tmp_path / "other", "discovery_dir": None}
    with ExitStack() as hang:
        hang.enter_context(alone_in(pins))  # Each write of a pin waits for this lock.
        await bob.connect(alice.name)
        assert await bob.ping(alice.name)
        assert not list(pins.glob("*.pub"))
        async with Node(bob.name, **cluster.options("bob", **elsewhere)) as other_key:
            with pytest.raises(barrel_p2p.AuthError):
                await other_key.connect(alice.name, alice.listen_address)
        if is_refused_later:
            (pins / f"{bob.name}.pub.tmp").mkdir()
    if is_refused_later:
        await until(lambda: bob.name not in alice.nodes())
        assert alice.keys.pins == {}
    else:
        await until(lambda: alice.keys.pins == {bob.name: bob.keys.public_key})
        assert await asyncio.to_thread((pins / f"{bob.name}.pub").read_bytes) == bob.keys.public_key


async def test_a_stop_waits_for_the_flush_of_a_new_pin(cluster, monkeypatch):
    """The thread is a daemon, so the exit of the program would not wait."""
    may_end, flushed = threading.Event(), []
    monkeypatch.setattr(TrustStore, "sync", lambda _, name: flushed.append(may_end.wait(60)))
    alice, bob = await cluster.node("alice"), await cluster.node("bob")
    await bob.connect(alice.name)
    stopping = asyncio.create_task(bob.stop())
    try:
        await asyncio.wait([stopping], timeout=1)
        assert not stopping.done()
    finally:
        may_end.set()
    await stopping
    assert flushed
