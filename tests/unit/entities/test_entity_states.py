"""The versions of states, and the file that keeps them."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing

import pytest

from barrel_p2p import Node
from barrel_p2p.disk.database import Database
from barrel_p2p.entities.keys import Key, owners_of, preference_list
from barrel_p2p.storage.contract import PARTS
from barrel_p2p.storage.embedded import sqlite_file
from barrel_p2p.storage.embedded.file import StateFile
from barrel_p2p.storage.embedded.orders import Compare, Merge
from barrel_p2p.storage.embedded.versions import NO_VERSION, version
from barrel_p2p.storage.embedded.wire import DAMAGED_COPY, Get, List, Reply, Row
from barrel_p2p.term.keys import key_hash, term_key
from barrel_p2p.term.types import Atom
from harness.cluster import Cluster
from harness.internals import kernel_of

ALICE, BOB = (key_hash(term_key((Atom(f"{name}@sim"), 1))) for name in ("alice", "bob"))
ROSTER = 4711


def test_the_longer_history_has_the_greater_version() -> None:
    first, later = (version(1, saves, ALICE) for saves in (0, 2))
    successor = version(2, 0, BOB)
    assert NO_VERSION < first < version(1, 1, ALICE) < later < successor < version(2, 1, BOB)


def test_when_a_host_goes_only_its_own_keys_move_to_the_next_host() -> None:
    hosts = tuple(Atom(f"n{number}@sim") for number in range(5))
    before, after = owners_of(hosts), owners_of(hosts[:4])
    for part in range(PARTS):
        first, second, *_ = preference_list(hosts, part)
        assert before[part] == first
        assert after[part] == (second if first == hosts[4] else first)
    shares = [before.count(host) for host in hosts]
    assert min(shares) > PARTS // len(hosts) // 2
    assert owners_of(()) == ()


@asynccontextmanager
async def opened(node: Node) -> AsyncIterator[StateFile]:
    file = StateFile(kernel_of(node), "kind.db", lambda _: None, repr)
    try:
        yield file
    finally:
        await file.close()


async def merge(file: StateFile, key: bytes, version: bytes, data: bytes) -> Reply:
    return await file.perform(Merge([Row(key, 0, version, b"", len(data), data)]))


async def listed(file: StateFile, after: bytes = b"") -> list[tuple[bytes, bytes]]:
    return [(row.key, row.version) for row in (await file.perform(List(after, bytes(range(PARTS))))).rows]


async def test_the_newest_state_is_kept_and_survives_a_restart(cluster: Cluster) -> None:
    alice = await cluster.node("alice")
    old, new = version(1, 0, ALICE), version(1, 1, ALICE)
    keys = [Key(number).row() for number in range(3)]
    async with opened(alice) as file:
        assert (await file.perform(Get(keys[0]))).rows == (Row(keys[0]),)
        assert (await merge(file, keys[0], new, b"new")).rows[0].version == new
        assert (await merge(file, keys[0], old, b"old")).rows[0].version == new
        assert (await merge(file, keys[1], old, b"")).rows[0].version == old
    async with opened(alice) as file:
        (row,) = (await file.perform(Get(keys[0]))).rows
        assert (row.version, row.data) == (new, b"new")
        offered = [Row(keys[0], 0, new), Row(keys[1], 0, new), Row(keys[2], 0, old)]
        assert [row.key for row in (await file.perform(Compare(offered))).rows] == keys[1:]
        assert await listed(file) == sorted([(keys[0], new), (keys[1], old)])
        assert await listed(file, after=max(keys[:2])) == []


@pytest.mark.parametrize(
    ("loser", "winner", "has_ended", "is_reported"),
    [
        (version(3, 9, ROSTER), version(4, 1, ALICE), True, False),  # an old host has gone on from the roster's state
        (version(3, 9, ALICE), version(4, 1, ROSTER), True, False),  # an old host has passed the roster's state on
        (version(3, 1, ROSTER), version(3, 9, ALICE), True, True),  # both have gone on from one state
        (version(1, 9, ROSTER), version(4, 1, ALICE), False, True),  # a file of 0.1.0 has come too late
    ],
    ids=range(4),
)
async def test_only_a_second_history_is_reported_where_rosters_meet_states_of_0_1_0(
    cluster: Cluster, caplog: pytest.LogCaptureFixture, loser: bytes, winner: bytes, has_ended: bool, is_reported: bool
) -> None:
    key = Key("a").row()
    async with opened(await cluster.node("alice")) as file:
        await merge(file, key, loser, b"tea")
        if has_ended:  # as 0.2.0 has noted beside a host of 0.1.0
            with closing(Database(cluster.directory / "alice" / "kind.db")) as database:
                database.execute("INSERT INTO ended VALUES (?)", ROSTER)
        assert (await merge(file, key, winner, b"milk")).rows[0].version == winner
    assert ("two histories" in caplog.text) == is_reported


async def test_a_damaged_state_and_a_full_disk_are_reported(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    alice = await cluster.node("alice")
    key, first = Key("a").row(), version(1, 0, ALICE)
    async with opened(alice) as file:
        assert (await merge(file, key, first, b"state")).grants
    with closing(Database(cluster.directory / "alice" / "kind.db")) as database:
        database.execute("UPDATE states SET data = data || x'00'")
    monkeypatch.setattr(sqlite_file, "MAX_BYTES", 1 << 18)
    async with opened(alice) as file:
        assert await file.perform(Get(key)) is DAMAGED_COPY
        assert "full" in str((await merge(file, key, version(1, 1, ALICE), bytes(1 << 20))).failure)
