"""Map files with the row ids of the first build of 0.1.0 open whole, and removed keys stay removed."""

from __future__ import annotations

import asyncio
import sqlite3
import struct
import time
from contextlib import closing
from pathlib import Path
from zlib import crc32

import pytest

from barrel_p2p import Atom, ConfigError, MapClosed, Node
from barrel_p2p.disk.database import Database
from barrel_p2p.term.codec import decode, encode
from barrel_p2p.term.keys import canonical, key_bytes, term_key, term_map
from harness.cluster import Cluster, new_cluster
from harness.os_process import processes
from harness.volumes import full_disk
from harness.waiting import until

ALICE = Atom("alice@127.0.0.1")
NOW_MS = time.time_ns() // 1_000_000
LARGE = 30_000  # rows; several times SQLite's page cache, so an unfinished migration has reached the disk


def framed(kind, *parts):
    body = b"".join(struct.pack(">I", len(part)) + part for part in parts)
    return kind + struct.pack(">I", len(body)) + body


def leaf(term):
    return framed(b"e", encode(term))


#: Keys with the ids that the first build gave their rows. Floats, lists and maps had an encoding of their own.
FIRST_IDS = [
    ("customer/4711/Zürich", encode("customer/4711/Zürich".encode())),
    ("注文-17", encode("注文-17".encode())),
    (b"\x00\xff\x83", encode(b"\x00\xff\x83")),
    (Atom("eu_west"), encode(Atom("eu_west"))),
    (1, encode(1)),
    (1 << 70, encode(1 << 70)),
    (True, encode(True)),
    (None, encode(None)),
    (("order", 17), encode((b"order", 17))),
    (1.0, framed(b"t", framed(b"c", b"float"), leaf(struct.pack(">d", 1.0)))),
    ([7, "days"], framed(b"t", framed(b"c", b"list"), leaf(7), leaf(b"days"))),
    ({"shard": 3}, framed(b"t", framed(b"c", b"dict"), framed(b"m", framed(b"t", leaf(b"shard"), leaf(3))))),
]


def stamp(age_s):
    return (Atom("timestamp"), NOW_MS - 1000 * age_s, 0)


def value(key, content, age_s=60):
    return encode(term_map([(key, (Atom("value"), content, {(ALICE, stamp(age_s)): True}))]))


def removal(key, age_s=60):
    return encode(term_map([(key, (Atom("tombstone"), stamp(age_s)))]))


def first_id(text):
    return encode(text.encode())


def present_id(key):
    return key_bytes(term_key(key))


def write_file(directory: Path, rows) -> Path:
    """Write the map ``orders`` of alice, with the tables and the version that both releases use."""
    path = directory / "alice" / "maps" / "orders.db"
    path.parent.parent.mkdir(mode=0o700)
    path.parent.mkdir(mode=0o700)
    with closing(sqlite3.connect(path)) as file:
        file.executescript("""
            PRAGMA journal_mode = WAL;
            PRAGMA user_version = 1;
            CREATE TABLE rows (id BLOB PRIMARY KEY, data BLOB NOT NULL, sum INTEGER NOT NULL) WITHOUT ROWID;
            CREATE TABLE notes (name TEXT PRIMARY KEY, data BLOB NOT NULL) WITHOUT ROWID;
            INSERT INTO notes VALUES ('clean', x'31');
        """)
        file.executemany("INSERT INTO rows VALUES (?, ?, ?)", [(row, data, crc32(data)) for row, data in rows])
        file.commit()
    return path


def rows_of(path: Path) -> dict[bytes, bytes]:
    """Read a file of version 1, which 0.1.0 can open. The log of a killed writer stays as it is."""
    with closing(Database(path, read_only=True)) as file:
        assert file.execute("PRAGMA user_version") == [(1,)]
        assert file.execute("PRAGMA integrity_check") == [("ok",)]
        return dict(file.execute("SELECT id, data FROM rows"))


def order(number):
    return f"order/2026/{number:08}", {"customer": f"Müller {number}", "note": "fragile " * 30, "cents": number}


def large_rows():
    return {first_id(key): value(key, content) for key, content in map(order, range(LARGE))}


@pytest.mark.slow
async def test_keys_of_each_type_are_kept_and_stay_away_once_removed(tmp_path):
    path = write_file(tmp_path, [(row, value(key, number)) for number, (key, row) in enumerate(FIRST_IDS)])

    async with new_cluster(tmp_path) as cluster:
        alice = await cluster.node("alice")
        orders = alice.maps.open("orders", persist=True, tombstone_ttl_ms=10)
        assert [orders[key] for key, _ in FIRST_IDS] == list(range(len(FIRST_IDS)))
        assert rows_of(path) == {present_id(key): value(key, number) for number, (key, _) in enumerate(FIRST_IDS)}
        orders.clear()
        await until(lambda: not orders.statistics().tombstones, 100)
        alice.maps.close("orders")
        assert len(alice.maps.open("orders", persist=True)) == 0


async def test_the_later_write_wins_if_both_releases_have_a_row_for_a_key(cluster: Cluster, tmp_path):
    """Each key has a row of each build of 0.1.0, and the row that must remain."""
    changed, removed, revived = value("changed", "new", 10), removal("removed", 10), value("revived", "new", 10)
    changed_back, removed_back = value("changed back", "new", 10), removal("removed back", 10)
    cases = {
        "changed": (value("changed", "old"), changed, changed),
        "removed": (value("removed", "old"), removed, removed),
        "revived": (removal("revived"), revived, revived),
        "changed back": (changed_back, value("changed back", "old"), changed_back),
        "removed back": (removed_back, value("removed back", "old"), removed_back),
    }
    first = [(first_id(key), rows[0]) for key, rows in cases.items()]
    path = write_file(tmp_path, first + [(present_id(key), rows[1]) for key, rows in cases.items()])

    alice = await cluster.node("alice")
    for _ in range(2):
        orders = alice.maps.open("orders", persist=True)
        assert dict(orders) == {"changed": "new", "revived": "new", "changed back": "new"}
        assert orders.statistics().tombstones == 2
        alice.maps.close("orders")
        assert rows_of(path) == {present_id(key): rows[2] for key, rows in cases.items()}


async def test_a_file_of_the_present_layout_is_not_migrated(tmp_path, caplog):
    rows = {present_id(key): value(key, "kept") for key, _ in FIRST_IDS}
    path = write_file(tmp_path, rows.items())
    caplog.set_level("INFO", "barrel_p2p.maps")

    async with new_cluster(tmp_path) as cluster:
        assert len((await cluster.node("alice")).maps.open("orders", persist=True)) == len(FIRST_IDS)

    assert rows_of(path) == rows and "migrating" not in caplog.text


@pytest.mark.slow
async def test_a_damaged_row_goes_and_a_row_that_is_too_large_for_this_node_stays(cluster, tmp_path):
    contents = {"whole": "tea", "damaged": "coffee", "large": bytes(5_000_000)}
    path = write_file(tmp_path, [(first_id(key), value(key, content)) for key, content in contents.items()])
    with closing(sqlite3.connect(path, isolation_level=None)) as file:
        file.execute("UPDATE rows SET sum = sum + 1 WHERE id = ?", (first_id("damaged"),))

    narrow = await cluster.node("alice", max_message=100_000)
    assert dict(narrow.maps.open("orders", persist=True)) == {"whole": "tea"}
    await narrow.stop()
    assert set((await cluster.node("alice")).maps.open("orders", persist=True)) == {"whole", "large"}
    assert set(rows_of(path)) == {present_id("whole"), present_id("large")}


async def open_until(node: Node, log: Path, log_bytes: int) -> asyncio.Task:
    """Let the map take one step at a time, until it is open or its migration has written so much to the log."""
    opening = asyncio.create_task(node.maps.aopen("orders", persist=True))
    while not opening.done() and size_of(log) <= log_bytes:  # noqa: ASYNC110  # each turn of the loop is one step
        await asyncio.sleep(0)
    return opening


def size_of(path: Path) -> int:
    return path.stat().st_size if path.exists() else 0


def migrate_until(directory: Path, log_bytes: int, line) -> None:
    """Open the map in a node, and stop for the kill once the migration has written so much to the log."""
    log = directory / "alice" / "maps" / "orders.db-wal"

    async def main():
        async with Node(ALICE, cookie="secret", data_dir=directory / "alice", discovery_dir=directory) as node:
            opening = await open_until(node, log, log_bytes)
            line.send(opening.done())
            line.recv()

    asyncio.run(main())


def kill_in_migration(directory: Path, log_bytes: int) -> bool:
    """Returns whether the migration had ended."""
    line, far = processes.Pipe()
    child = processes.Process(target=migrate_until, args=(directory, log_bytes, far))
    child.start()
    far.close()
    try:
        return line.recv()
    finally:
        child.kill()
        child.join()
        assert child.exitcode < 0


@pytest.mark.slow
async def test_a_migration_survives_kill_9(tmp_path):
    before = large_rows()
    path = write_file(tmp_path, before.items())
    size = path.stat().st_size
    for log_bytes in (size // 20, size // 3):
        assert not kill_in_migration(tmp_path, log_bytes), "the kill must come in the middle"
        assert rows_of(path) == before
    assert kill_in_migration(tmp_path, 100 * size), "the last kill comes right after the end"
    assert rows_of(path) == {canonical(next(iter(decode(data)))): data for data in before.values()}

    async with new_cluster(tmp_path) as cluster:
        alice = await cluster.node("alice")
        assert dict(await alice.maps.aopen("orders", persist=True)) == dict(map(order, range(LARGE)))


@pytest.mark.slow
@pytest.mark.unix("it fills the disk with RLIMIT_FSIZE")
async def test_a_migration_that_is_given_up_or_finds_no_room_changes_nothing(tmp_path):
    before = large_rows()
    path = write_file(tmp_path, before.items())
    log = Path(f"{path}-wal")

    async with new_cluster(tmp_path, limit=200) as cluster:
        alice = await cluster.node("alice")
        opening = await open_until(alice, log, 1 << 20)
        alice.maps.close("orders")
        with pytest.raises(MapClosed):
            await opening
        assert rows_of(path) == before

        with full_disk(1 << 20), pytest.raises(ConfigError, match=r"could not migrate .*orders\.db.*keeps its content"):
            await alice.maps.aopen("orders", persist=True)
        assert rows_of(path) == before and not alice.maps.names()
