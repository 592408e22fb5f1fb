"""A file of a later release is refused and stays as it is. A state that can't be read is an error."""

from __future__ import annotations

import asyncio
import hashlib
import os
import re
import signal
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from barrel_p2p import CallError, ConfigError, StateUnavailable, call, entity
from barrel_p2p.auth.endorsement import LINK_SIZE
from barrel_p2p.disk.database import Database
from barrel_p2p.entities.hosts import discovery
from barrel_p2p.entities.keys import Key
from barrel_p2p.net import certificate
from barrel_p2p.storage.embedded.service import EmbeddedStore
from harness.cluster import Cluster, run
from harness.internals import service_behind, service_of
from harness.member import Lines
from harness.os_process import processes
from harness.waiting import until

KIND = "conversation"
KEY = "customer/4711/Zürich"
STATES = f"entities/{KIND}.db"


@pytest.fixture(autouse=True)
def quick_discovery(monkeypatch):
    monkeypatch.setattr(discovery, "SETTLE_S", 0.01)


async def use_everything(cluster: Cluster):
    alice = await cluster.node("alice")
    alice.maps.open("prices", persist=True)["green tea"] = 450
    await alice.reminders.remind_after("invoice 17", 3600)
    alice.entities.register(KIND, Lines)
    await call(entity(KIND, KEY), ("save", "hello"), timeout=30)
    await until((cluster.directory / "alice" / "kinds.db").exists, 30)
    await alice.rotate_identity()


def files_like(path: Path) -> dict[str, bytes]:
    """The file, its log, and any copy that was set aside. The index of the log holds no data."""
    return {file.name: file.read_bytes() for file in path.parent.glob(f"{path.name}*") if file.suffix != ".db-shm"}


def execute(path: Path, script: str):
    with closing(sqlite3.connect(path)) as file:
        file.executescript(script)


def other_tables(path: Path):
    execute(path, "ALTER TABLE rows RENAME TO records; DROP TABLE notes; PRAGMA user_version = 99")


def unreadable_pages(path: Path):
    execute(path, "PRAGMA user_version = 1000")
    data = path.read_bytes()
    path.write_bytes(data[:100] + bytes(len(data) - 100))


def upgrade_and_die(path: Path):
    file = sqlite3.connect(path, isolation_level=None)
    file.execute("PRAGMA user_version = 99")
    os.kill(os.getpid(), signal.SIGKILL)


def version_in_the_log_only(path: Path):
    present = path.read_bytes()[60:64]
    child = processes.Process(target=upgrade_and_die, args=(path,))
    child.start()
    child.join()
    assert path.read_bytes()[60:64] == present


@pytest.mark.slow
@pytest.mark.parametrize("make_later", [other_tables, unreadable_pages, version_in_the_log_only])
@pytest.mark.parametrize(
    ("name", "reads"),
    [
        ("maps/prices.db", "maps up to version 1"),
        ("reminders.db", "reminders up to version 1"),
        (STATES, "entity states up to version 3"),
        ("kinds.db", "kinds with saved states up to version 1"),
    ],
)
def test_a_database_of_a_later_version_is_refused(tmp_path, name, reads, make_later):
    run(use_everything, tmp_path)
    path = tmp_path / "alice" / name
    make_later(path)
    before = files_like(path)
    with pytest.raises(ConfigError, match=f"newer version.*{name}.*reads {reads}.*Upgrade this node"):
        run(use_everything, tmp_path)
    assert files_like(path) == before


@pytest.mark.slow
@pytest.mark.parametrize("size", [77, 2 * LINK_SIZE])
@pytest.mark.parametrize(
    "name", ["keys/node.key", "keys/node.pub", "keys/endorsements", "quic/node.crt", "quic/node.key", "quic/reset.key"]
)
def test_a_key_file_of_an_unknown_layout_is_refused(tmp_path, name, size):
    async def rotate(cluster: Cluster):
        await (await cluster.node("alice")).rotate_identity()

    run(rotate, tmp_path)
    path = tmp_path / "alice" / name
    path.write_bytes(hashlib.shake_128(b"a later layout").digest(size))
    before = {file: file.read_bytes() for file in path.parent.rglob("*") if file.is_file()}
    with pytest.raises(ConfigError, match=f"{name}.*later release.*upgrade this node"):
        run(rotate, tmp_path)
    assert {file: file.read_bytes() for file in path.parent.rglob("*") if file.is_file()} == before


@pytest.mark.parametrize("name", ["node.crt", "node.key"])
def test_no_rotation_replaces_a_certificate_of_an_unknown_layout(tmp_path, name):
    certificate.load_or_create(tmp_path)
    (tmp_path / name).write_bytes(b"a later layout")
    with pytest.raises(ConfigError, match=f"{name} has an unknown layout"):
        certificate.rotate(tmp_path)
    (tmp_path / "rotating").touch()  # a rotation was interrupted
    with pytest.raises(ConfigError, match=f"{name} has an unknown layout"):
        certificate.load_or_create(tmp_path)
    assert (tmp_path / name).read_bytes() == b"a later layout"


@pytest.mark.slow
def test_a_pin_of_an_unknown_layout_keeps_its_node_out(tmp_path, caplog):
    async def meet(cluster: Cluster):
        await cluster.neighbours("alice", "bob")

    async def refuse(cluster: Cluster):
        alice, bob = await cluster.node("alice"), await cluster.node("bob")
        assert not await alice.ping(bob.name) and not await bob.ping(alice.name)

    run(meet, tmp_path)
    pin = tmp_path / "alice" / "keys" / "trusted" / "bob@127.0.0.1.pub"
    later = b"\x02" + pin.read_bytes()
    pin.write_bytes(later)
    run(refuse, tmp_path)
    assert pin.read_bytes() == later and "later release" in caplog.text


# --- states that can't be read ----------------------------------------------------------------------------------------


def damage_rows(path: Path):
    execute(path, "UPDATE states SET sum = sum + 1")


def damage_pages(path: Path):
    with closing(sqlite3.connect(path)) as file:
        ((root,),) = file.execute("SELECT rootpage FROM sqlite_master WHERE name = 'states'")
    data = path.read_bytes()
    path.write_bytes(data[: (root - 1) * 4096] + bytes(4096) + data[root * 4096 :])


def damage_header(path: Path):
    path.write_bytes(bytes(100) + path.read_bytes()[100:])


DAMAGES = pytest.mark.parametrize("damage", [damage_rows, damage_pages, damage_header])
KEYS = [f"{KEY}/{number}" for number in range(12)]


async def lines(key=KEY):
    return await call(entity(KIND, key), "get", timeout=30)


async def is_refused(text, key=KEY):
    """A call waits for as long as it may. Its error then says why, once the host has told its node."""
    while True:
        with pytest.raises(CallError) as refusal:
            await call(entity(KIND, key), "get", timeout=0.7)
        if isinstance(refusal.value, StateUnavailable) and re.search(text, str(refusal.value)):
            return


def roster_of(node):
    return service_behind(node.entities).hosts[KIND].states.embedded.driver


async def hosts(cluster: Cluster, *names):
    nodes = await cluster.neighbours(*names)
    for node in nodes:
        node.entities.register(KIND, Lines)
    return nodes


def save_on(directory: Path, *names):
    """Leave the files that a power failure leaves: all hosts are in the roster. Each has every state."""

    def stored(name):
        with closing(Database(directory / name / STATES)) as file:
            return file.execute("SELECT count(*) FROM states WHERE length(data)")[0][0]

    async def save(cluster: Cluster):
        machines = [roster_of(node).machine for node in await hosts(cluster, *names)]
        await until(lambda: all(machine.is_voter() and not machine.roster.next for machine in machines), 30)
        for key in KEYS:
            await call(entity(KIND, key), ("save", key), timeout=30)
        await until(lambda: all(stored(name) == len(KEYS) for name in names), 30)
        for name in names:
            with closing(Database(directory / name / STATES)) as file:
                file.execute("VACUUM INTO ?", f"{directory / name}.db")

    run(save, directory)
    for name in names:
        (directory / f"{name}.db").replace(directory / name / STATES)


@pytest.mark.slow
@DAMAGES
def test_a_damaged_state_is_an_error_also_after_a_restart(tmp_path, damage):
    async def read(cluster: Cluster):
        await hosts(cluster, "alice")
        await is_refused(rf"damaged.*{KIND}\.db")

    run(use_everything, tmp_path)
    damage(tmp_path / "alice" / STATES)
    run(read, tmp_path)
    run(read, tmp_path)


def test_entities_begin_anew_once_the_operator_has_accepted_the_loss(tmp_path):
    run(use_everything, tmp_path)
    damage_header(tmp_path / "alice" / STATES)

    async def story(cluster: Cluster):
        (alice,) = await hosts(cluster, "alice")
        await is_refused("damaged file.*barrel entities forget-host")
        assert "damaged file" in (await alice.entities.forget_host(KIND, accept_loss=True)).text
        assert await lines() == []

    run(story, tmp_path)


@pytest.mark.slow
@DAMAGES
@pytest.mark.parametrize("names", [("alice", "bob"), ("alice", "bob", "carol")], ids=len)
def test_a_good_copy_on_another_host_serves(tmp_path, names, damage):
    async def read(cluster: Cluster):
        nodes = await hosts(cluster, *names)
        if len(names) == 2 and damage is not damage_rows:  # a voter has lost its votes, and one of two is no majority
            await is_refused("barrel entities forget-host", KEYS[0])
            bob = service_of(nodes[1], EmbeddedStore).kinds[KIND]
            await until(lambda: "new disk" in bob.unavailable_reason(None), 60)
            await nodes[1].entities.forget_host(KIND, accept_loss=True)
        assert await asyncio.gather(*map(lines, KEYS)) == [[key] for key in KEYS]
        assert await lines("a new customer") == []

    save_on(tmp_path, *names)
    damage(tmp_path / "alice" / STATES)
    run(read, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("saved_on", [("alice",), ("alice", "bob")], ids=len)
def test_all_copies_are_damaged_whichever_host_owns_the_key(tmp_path, saved_on):
    async def read(cluster: Cluster):
        alice, bob = await hosts(cluster, "alice", "bob")
        await until(lambda: {bob.entities.owner(KIND, key) for key in KEYS} == {alice.name, bob.name}, 30)
        await asyncio.gather(*(is_refused(f"damaged on {alice.name}.*{Key(key).row().hex()}", key) for key in KEYS))
        assert await lines("a new customer") == []

    save_on(tmp_path, *saved_on)
    for name in saved_on:
        damage_rows(tmp_path / name / STATES)
    run(read, tmp_path)
