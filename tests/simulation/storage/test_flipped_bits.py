"""Each bit of one row and of its index entries is flipped in turn. ``TEST_ALL_BITS=1`` takes all, not a sample."""

import asyncio
import os
from contextlib import suppress

import pytest

from barrel_p2p import StateUnavailable
from barrel_p2p.disk.database import SqlError
from barrel_p2p.disk.store import Store
from barrel_p2p.errors import StoreError
from barrel_p2p.storage.embedded import repair
from barrel_p2p.testing.world import World
from barrel_p2p.testing.world.disk import SimulatedDisk
from harness.storage.bits import bits_of, copy_of, flipped, query
from harness.storage.histories import FILE, file_of, is_settled, stored_keys
from simulation.storage.test_roster import ask, hosts_of, lines

KEYS = ["ann", "bob", "cat"]
SAVED = [["tea"]] * len(KEYS)
IDLE_S = 0.5
INTERVAL_S = 4.0

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]  # all bits take minutes on a busy machine


@pytest.fixture(autouse=True)
def _files_can_be_set_aside(monkeypatch):
    """The simulated disk has no renaming of its own."""

    def begin_anew(store, error):
        disk, name = store._checkpoints, str(store.path)
        with suppress(StoreError):
            store.close()
        disk._drive.cached[f"{name}.corrupt"] = disk._drive.cached[name]
        disk.delete(name)
        return disk.open(name, store._kind)

    monkeypatch.setattr(Store, "begin_anew", begin_anew)
    monkeypatch.setattr(SimulatedDisk, "files_set_aside", lambda disk, name: [name] * disk.exists(f"{name}.corrupt"))


def sample(count: int, step: int) -> range:
    """An odd step reaches each position in a byte."""
    first = int(os.environ.get("TEST_FIRST_SEED", "1"))
    return range(count) if os.environ.get("TEST_ALL_BITS") else range(first % step, count, step)


async def saved_on(world, size):
    """Return the hosts, and the stored key of the row between two others."""
    hosts = await hosts_of(world, size, lines(idle_timeout=IDLE_S))
    assert await ask(hosts[0], "tea", KEYS) == SAVED
    await asyncio.sleep(2 * IDLE_S)
    _, key, _ = stored_keys(hosts[0])
    return hosts, key


def is_intact(file) -> bool:
    """An index entry that claims a few bytes after its end still reads correctly, so no query notices it."""
    ((found,), *more) = query(file, "PRAGMA integrity_check")
    return not more and (
        found == "ok" or found.splitlines()[-1].startswith(("Multiple uses for byte", "Fragmentation of"))
    )


def is_whole(hosts) -> bool:
    if not all(FILE in host.disk.open and not file_of(host).native.in_transaction() for host in hosts):
        return False
    with suppress(SqlError):
        if is_settled(hosts) and all(is_intact(file_of(host)) for host in hosts):
            first, *others = ([copy_of(file_of(host), key) for key in stored_keys(host)] for host in hosts)
            return len(first) == len(KEYS) and others == [first, first]
    return False


@pytest.mark.costly
def test_three_hosts_serve_the_state_and_repair_it(monkeypatch):
    monkeypatch.setattr(repair, "INTERVAL_S", INTERVAL_S)
    monkeypatch.setattr(repair, "SCRUB_EVERY", 1)

    async def story(world):
        hosts, key = await saved_on(world, 3)
        for turn, number in enumerate(sample(len(bits_of(file_of(hosts[0]), key)), 7)):
            file = file_of(hosts[turn % 3])  # one of them runs the key's process
            bits = bits_of(file, key)  # the row moves, and its numbers change their lengths
            file.native.deserialize(flipped(file.native.serialize(), bits[number % len(bits)]))
            assert await ask(hosts[0], None, KEYS, timeout=5) == SAVED, number
            deadline = world.now + 3 * INTERVAL_S
            await asyncio.sleep(2 * IDLE_S)
            while not is_whole(hosts):
                assert world.now < deadline, (number, query(file_of(hosts[turn % 3]), "PRAGMA integrity_check"))
                await asyncio.sleep(0.5)
            query(file_of(hosts[turn % 3]), "REINDEX")  # so that harmless flips don't add up

    World().play(story, limit=100_000)


@pytest.mark.costly
def test_one_host_serves_the_state_or_refuses_it():
    async def story(world):
        (host,), key = await saved_on(world, 1)
        bits, backup, refused = bits_of(file_of(host), key), host.disk.backup(), 0
        for number in sample(len(bits), 15):
            host.kill()
            host.disk.restore({**backup, FILE: flipped(backup[FILE], bits[number])})
            for _ in range(2):  # the host must still know of the damage after a restart
                await host.restart()
                answers = await ask(host, None, KEYS, timeout=5)
                assert all(one == ["tea"] or type(one) is StateUnavailable for one in answers), (number, answers)
                refused += answers != SAVED
        assert refused

    World().play(story, limit=100_000)
