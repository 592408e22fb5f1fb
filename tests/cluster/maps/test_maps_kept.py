"""Maps that are kept on disk: what a put promised holds after ``kill -9``, damage and a full disk."""

from __future__ import annotations

import asyncio
import logging
import os
import random
import signal
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p import Atom, ConfigError, MapClosed, Node, StoreError, receive, self_pid
from barrel_p2p.disk.database import Database
from barrel_p2p.maps import disk as map_disk
from barrel_p2p.replication.map_state import HARD_HORIZONS
from harness.cluster import Cluster, Member, ask, new_cluster
from harness.names import NAMES, STATES, TEXTS, nth
from harness.volumes import full_disk
from harness.waiting import until

#: How often a member is killed; ``make kill-maps`` sets 50.
KILLS = int(os.environ.get("TEST_KILLS", "3"))
KEYS = 300


def told(written: int) -> Iterator[dict[int, int]]:
    """The map after 0, 1, 2, ... steps of ``member.map_write``, from the one after ``written`` steps on."""
    content: dict[int, int] = {}
    for number in range(1 << 60):
        if number >= written:
            yield content
        key = number * 7919 % KEYS
        if number % 5 == 4:
            content.pop(key, None)
        else:
            content[key] = number


@pytest.mark.slow
@pytest.mark.usefixtures("closed_ports")
async def test_acknowledged_writes_survive_kill_9(tmp_path: Path) -> None:
    """A member writes without end and reports each write that returned. It is killed in the middle, and started again
    alone: its disk must hold all that was reported, and nothing out of order."""

    async with new_cluster(tmp_path, limit=30 + 20 * KILLS) as cluster:
        observer = await cluster.node("observer")
        rng = random.Random(KILLS)
        written = 0
        for _ in range(KILLS):
            member = await cluster.member("member")
            await ask(observer, member.name, "open_map", "m", {"persist": True})
            items = dict(await ask(observer, member.name, "map_items", "m"))
            steps, written = written, -1
            for number, content in enumerate(told(steps), steps):
                if content == items:
                    written = number
                    break
                assert number < steps + 5000, f"the disk holds no state after {steps} acknowledged steps"
            await ask(observer, member.name, "start_writer", "m", written, KEYS, self_pid())
            enough = written + rng.randrange(50, 3000)
            while True:
                try:
                    _, number = await receive(timeout=10 if written < enough else 0.5)
                except TimeoutError:
                    break  # what it had sent before it died is here
                assert number == written
                written += 1
                if written == enough:
                    await member.kill()
            assert written >= enough
            await until(lambda: not observer.nodes())  # else the next question goes to the dead one
        member = await cluster.member("member")
        size = await ask(observer, member.name, "open_map", "m", {"persist": True})
        items = dict(await ask(observer, member.name, "map_items", "m"))
        assert len(items) == size and items in (content for _, content in zip(range(5000), told(written), strict=False))


@pytest.mark.slow
@pytest.mark.usefixtures("closed_ports")
async def test_a_whole_cluster_that_is_killed_in_mid_write_has_it_all_again(tmp_path: Path) -> None:
    """Three members put without end; all are killed at once, some before they have told anybody, and started again."""

    async with new_cluster(tmp_path, 60 + 20 * KILLS) as cluster:
        observer = await cluster.node("observer")
        rng = random.Random(KILLS)
        names = ("one", "two", "three")
        counts = dict.fromkeys(names, 0)  # puts that were reported
        members: list[Member] = []
        for _ in range(KILLS):
            members = [await cluster.member(names[0])]
            members += [await cluster.member(name, contact_nodes=[members[0].name]) for name in names[1:]]
            for name, member in zip(names, members, strict=True):
                await ask(observer, member.name, "open_map", "m", {"persist": True})
                assert await ask(observer, member.name, "map_holds", "m", {name: counts[name]}), (
                    "its own are on its disk"
                )
            for member in members:
                await until(lambda member=member: ask(observer, member.name, "map_holds", "m", counts), 30)
            for name, member in zip(names, members, strict=True):
                await ask(observer, member.name, "start_counter", "m", name, counts[name], self_pid())
            ends, least = asyncio.get_running_loop().time() + rng.uniform(0.05, 0.3), min(counts.values()) + 10
            while asyncio.get_running_loop().time() < ends or min(counts.values()) <= least:
                counted(counts, await receive(timeout=5))
            await asyncio.gather(*(member.kill() for member in members))
            await until(lambda: not observer.nodes())  # else the next question goes to the dead one
            with suppress(TimeoutError):
                while True:
                    counted(counts, await receive(timeout=0.2))
        assert min(counts.values()) > 10 * KILLS


def counted(counts: dict[str, int], message: Any) -> None:
    _, tag, number = message
    counts[tag] = number + 1


async def test_a_map_that_is_closed_and_opened_again_is_the_same(alice: Node) -> None:
    m = alice.maps.open("a map/of *ours*", persist=True)
    values = {
        1: "a",
        1.5: [1.0, "", b""],
        "é": None,
        Atom("x"): {Atom("k"): True},
        (1, "t"): 10**30,
        "big": "x" * 9999,
    }
    for key, value in values.items():
        m[key] = value
    m["gone"] = 1
    del m["gone"]
    alice.maps.close("a map/of *ours*")
    again = alice.maps.open("a map/of *ours*", persist=True)
    assert again == values and again is not m
    assert again["é"] is None and again[Atom("x")] == {Atom("k"): True} and again[1.5] == [1.0, "", b""]
    again.clear()
    again["last"] = 1
    alice.maps.close("a map/of *ours*")
    assert list(alice.maps.open("a map/of *ours*", persist=True).items()) == [("last", 1)]
    long = alice.maps.open("ü" * 232, persist=True)
    long["k"] = 1
    assert alice.maps.delete("ü" * 232) and not alice.maps.delete("ü" * 232)
    assert len(alice.maps.open("ü" * 232, persist=True)) == 0
    assert alice.maps.open("not kept") == {} and not alice.maps.delete("not kept")


@pytest.mark.slow
async def test_maps_of_any_name_have_any_key_and_value_again_after_a_restart(cluster: Cluster) -> None:
    names = [name[:232] for name in TEXTS.values()] + [(TEXTS["japanese"] * 232)[:232]]
    content = {key: nth(number, STATES) for number, key in enumerate(NAMES.values())}
    alice = await cluster.node("alice")
    for name, removed in zip(names, reversed(content), strict=False):
        m = alice.maps.open(name, persist=True)
        m.update(content)
        del m[removed]
    await alice.stop()
    alice = await cluster.node("alice")
    for name, removed in zip(names, reversed(content), strict=False):
        assert alice.maps.open(name, persist=True) == {key: content[key] for key in content if key != removed}


async def test_a_removal_is_remembered_across_a_restart(cluster: Cluster) -> None:
    """Bob is away when alice removes a key and restarts; what he brings back stays removed."""

    alice, bob = await cluster.neighbours("alice", "bob")
    m, other = alice.maps.open("m", persist=True), bob.maps.open("m")
    m["k"], m["l"] = 1, 1
    await until(lambda: len(other) == 2)
    await bob.leave()
    bob.disconnect(alice.name)
    await until(lambda: not alice.active_view())
    del m["k"]
    alice.maps.close("m")
    m = alice.maps.open("m", persist=True)
    assert dict(m) == {"l": 1}
    await bob.join(alice.name)
    await until(lambda: "k" not in other)
    assert dict(m) == {"l": 1}


async def test_what_others_wrote_is_kept_whatever_its_key(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    m, other = alice.maps.open("m", persist=True), bob.maps.open("m")
    keys = [1, 1.0, True, "a", Atom("a"), [1], {"k": 1}, None, (1, [2.0])]
    for number, key in enumerate(keys):
        other[key] = number
    del other[[1]]
    await until(lambda: len(m) == 8 and [1] not in m)
    alice.maps.close("m")
    await bob.leave()
    assert sorted(alice.maps.open("m", persist=True).items(), key=repr) == sorted(other.items(), key=repr)


def rows_of(path: Path) -> int:
    with closing(Database(path)) as connection:
        (count,) = connection.execute("SELECT count(*) FROM rows")[0]
        return int(count)


@pytest.mark.slow
async def test_the_file_grows_with_the_keys_and_not_with_the_writes(tmp_path: Path, alice: Node) -> None:
    m = alice.maps.open("m", persist=True, tombstone_ttl_ms=1)
    path = tmp_path / "alice" / "maps" / "m.db"
    for number in range(5000):
        m[number % 50] = number
    assert rows_of(path) == 50
    m.clear()
    assert rows_of(path) == 50, "tombstones"
    await asyncio.sleep(2 * HARD_HORIZONS / 1000)
    await until(lambda: m.statistics().tombstones == 0, 10)
    await until(lambda: rows_of(path) == 0)  # Collected tombstones are deleted.


@pytest.mark.slow
@pytest.mark.unix("it freezes a node with SIGSTOP")
async def test_pruned_keys_are_gone_from_the_disk_and_may_come_back(cluster: Cluster, tmp_path: Path) -> None:
    alice = await cluster.node("alice", net_ticktime_ms=2000)
    bob = await cluster.member("bob", contact_nodes=[alice.name], lease_ms=1000, net_ticktime_ms=2000)
    m = alice.maps.open("m", persist=True, prune_on_peer_down=True)
    await ask(alice, bob.name, "open_map", "m", {})
    await ask(alice, bob.name, "map_put", "m", "of bob", 1)
    await until(lambda: "of bob" in m)
    bob.signal(signal.SIGSTOP)  # dead for all that anybody can tell
    await until(lambda: len(m) == 0)
    await until(lambda: rows_of(tmp_path / "alice" / "maps" / "m.db") == 0)
    alice.maps.close("m")
    m = alice.maps.open("m", persist=True, prune_on_peer_down=True)
    assert len(m) == 0
    bob.signal(signal.SIGCONT)
    await until(lambda: m.get("of bob") == 1, 30)
    assert await ask(alice, bob.name, "map_items", "m") == [("of bob", 1)]


@pytest.mark.unix("it fills the disk with RLIMIT_FSIZE")
async def test_a_put_that_the_disk_refuses_has_not_happened(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    m, other = alice.maps.open("m", persist=True, anti_entropy_ms=100), bob.maps.open("m", anti_entropy_ms=100)
    m["k"] = 1
    await until(lambda: "k" in other)
    other.subscribe()
    with full_disk():
        with pytest.raises(StoreError, match="could not write"):
            m["k"] = 2
        with pytest.raises(StoreError):
            del m["k"]
        with pytest.raises(StoreError):
            m["new"] = 1
        assert dict(m) == {"k": 1}
        with pytest.raises(TimeoutError):
            await receive(timeout=0.4)  # a few rounds
    m["k"] = 3
    await until(lambda: other["k"] == 3)
    alice.maps.close("m")
    assert dict(alice.maps.open("m", persist=True)) == {"k": 3}


@pytest.mark.slow
@pytest.mark.unix("it fills the disk with RLIMIT_FSIZE")
async def test_many_keys_are_written_at_once_and_tried_again_if_the_disk_refuses_them(cluster: Cluster) -> None:
    many = {number: f"value {number}" for number in range(2500)}

    alice = await cluster.node("alice")
    prices = alice.maps.open("prices", persist=True)
    prices.update(many)
    with full_disk(), pytest.raises(StoreError, match="could not write"):
        prices.update(dict.fromkeys(range(10), "refused"))
    prices.update({-1: "last"})
    await alice.stop()
    alice = await cluster.node("alice")
    prices = alice.maps.open("prices", persist=True)
    assert dict(prices) == many | dict.fromkeys(range(10), "refused") | {-1: "last"}
    prices.clear()
    await alice.stop()
    alice = await cluster.node("alice")
    assert dict(alice.maps.open("prices", persist=True)) == {}


@pytest.mark.slow
@pytest.mark.unix("it fills the disk with RLIMIT_FSIZE")
async def test_merges_that_the_disk_refuses_are_written_later(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(map_disk, "TICK_S", 0.2)

    alice, bob = await cluster.neighbours("alice", "bob")
    m, other = alice.maps.open("m", persist=True), bob.maps.open("m")
    path = tmp_path / "alice" / "maps" / "m.db"
    with full_disk():
        other.update(dict.fromkeys(range(100), "x" * 1000))
        await until(lambda: len(m) == 100)
        other.update(dict.fromkeys(range(50), "y"))
        del other[99]
        await until(lambda: m.get(0) == "y" and 99 not in m)
        await until(lambda: "could not write" in caplog.text)
        assert rows_of(path) == 0
    await until(lambda: rows_of(path) == 100, 5)
    errors = [record for record in caplog.records if "could not write" in record.message]
    assert len(errors) == 1 and errors[0].levelno == logging.ERROR, "told once"
    alice.maps.close("m")
    await bob.leave()
    m = alice.maps.open("m", persist=True)
    assert len(m) == 99 and m[0] == "y" and m[98] == "x" * 1000


def damage(path: Path, how: str) -> None:
    data = bytearray(path.read_bytes())
    if how == "no database":
        data[:100] = b"\xff" * 100
    elif how == "pages of zeros":
        middle = len(data) // 2 // 4096 * 4096
        data[middle : middle + 12288] = bytes(12288)
    elif how == "one bit":
        data[data.index(b"value 77 ") + 4] ^= 1
    elif how == "cut short":
        del data[len(data) // 3 :]
    path.write_bytes(data)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["no database", "pages of zeros", "one bit", "cut short"])
async def test_a_damaged_file_is_made_good_by_the_peers(
    cluster: Cluster, how: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    m, other = alice.maps.open("m", persist=True), bob.maps.open("m")
    values = {number: f"value {number} " * 20 for number in range(1000)}
    m.update(values)
    await until(lambda: len(other) == 1000)
    alice.maps.close("m")
    damage(tmp_path / "alice" / "maps" / "m.db", how)
    m = alice.maps.open("m", persist=True)
    assert any("damaged" in record.message for record in caplog.records if record.levelno == logging.ERROR)
    assert len(m) < 1000 and all(value == values[key] for key, value in m.items()), "nothing wrong is let in"
    aside = [name for name in os.listdir(tmp_path / "alice" / "maps") if ".corrupt-" in name]
    assert bool(aside) == (how != "one bit")
    await until(lambda: len(m) == 1000)
    assert dict(m) == values == dict(other)
    alice.maps.close("m")
    await bob.leave()
    assert dict(alice.maps.open("m", persist=True)) == values, "it is whole on disk again"


async def test_a_file_that_breaks_under_way_is_written_anew(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, alice: Node
) -> None:
    m = alice.maps.open("m", persist=True)
    path = tmp_path / "alice" / "maps" / "m.db"
    m.update(dict.fromkeys(range(500), "x" * 3000))

    def break_file() -> None:
        with closing(Database(path)) as connection:
            while connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")[0][0]:
                pass  # the thread is at it
        size = path.stat().st_size
        with path.open("r+b") as file:
            file.seek(4096)
            file.write(b"\xa5" * (size - 4096))

    break_file()
    values = dict.fromkeys(range(0, 500, 7), "y")
    m.update(values)
    assert any(".corrupt-" in name for name in os.listdir(path.parent))
    everything = dict(m)
    alice.maps.close("m")
    assert dict(alice.maps.open("m", persist=True)) == everything and len(everything) == 500


@pytest.mark.slow
async def test_a_large_map_is_opened_in_steps_which_all_callers_share(cluster: Cluster) -> None:
    content = {number: -number for number in range(5 * map_disk.ROWS_AT_ONCE)}

    maps = (await cluster.node("alice")).maps
    maps.open("m", persist=True).update(content)
    maps.open("m")._state.seen.advance(Atom("bob@127.0.0.1"), 1, 5)

    async def half_open() -> asyncio.Task[Any]:
        maps.close("m")
        opening = asyncio.create_task(maps.aopen("m", persist=True))
        for _ in range(3):
            await asyncio.sleep(0)
        assert not opening.done() and maps.names() == []
        return opening

    assert await (await half_open()) == content
    opening = await half_open()
    with pytest.raises(ConfigError, match="other options"):
        maps.open("m", max_entries=5)
    assert maps.open("m") is await opening
    (await half_open()).cancel()
    assert await maps.aopen("m", persist=True) == content
    opening = await half_open()
    maps.close("m")
    with pytest.raises(MapClosed, match="while it was being opened"):
        await opening
    assert maps.open("m", persist=True) == content
    assert maps.open("m")._state.seen.covers(Atom("bob@127.0.0.1"), 3, hard=4), "the version vector was kept"
    (await half_open()).cancel()  # the node stops with a map that is half open
