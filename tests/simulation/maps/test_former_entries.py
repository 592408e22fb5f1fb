"""A key with a list of enums reads what an earlier release stored under the same key with plain numbers."""

import asyncio
import enum
from dataclasses import dataclass

import pytest

from barrel_p2p import sendable
from barrel_p2p.maps.former import FormerEntries
from barrel_p2p.replication.map_state import HARD_HORIZONS
from harness.stories import story

pytestmark = pytest.mark.slow


@sendable("FormerEntries.Role")
class Role(enum.IntEnum):
    READ = 1


@dataclass
class Grant:
    roles: list


def keys(role):
    return [[role], ("ann", [role, 7]), {"roles": [[role]]}, Grant([role])]


def open_map(host):
    return host.run(host.node.maps.open, "m", persist=True, tombstone_ttl_ms=60_000)


@pytest.mark.parametrize("skew_s", [0, 30, 600])
@story
async def test_no_node_adopts_an_entry_of_this_release(world, skew_s):
    hosts = await world.cluster(2)
    hosts[0].jump_clock(skew_s)
    for host in hosts:
        copy = await open_map(host)
        await host.run(copy.synced)
        await host.run(copy.update, [(key, host.name) for key in keys(1)])
        await asyncio.sleep(1)
    for host in hosts:
        await host.restart()
        copy = await open_map(host)
        assert not any(key in copy for key in keys(Role.READ))
    for key in keys(Role.READ):
        await host.run(copy.update, [(key, "enum")])
        assert await host.run(copy.pop, key) == "enum"
    assert [copy[key] for key in keys(1)] == [host.name] * 4
    assert not any("0.3.0" in line.text for line in world.log)


@pytest.mark.parametrize("removal", ["discard", "popitem"])
@story
async def test_an_adopted_entry_stays_and_a_removed_key_does_not_come_back(world, monkeypatch, removal):
    (host,) = await world.cluster(1, lease_ms=60_000)
    copy = await open_map(host)
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(FormerEntries, "mark_next_put", lambda *_: None)
        await host.run(copy.update, [([1], "old")])
    assert copy[[Role.READ]] == copy.get([Role.READ]) == "old"
    assert sum("adopts the entry" in line.text for line in world.log) == 1
    if removal == "discard":
        await host.run(copy.discard, [Role.READ])
    else:
        await host.run(copy.update, [([Role.READ], "new")])
        assert await host.run(copy.popitem) == ([Role.READ], "new")
    await asyncio.sleep(60 * (HARD_HORIZONS + 2))
    assert copy.statistics().tombstones == 0
    assert [Role.READ] not in copy and copy[[1]] == "old"
