"""A node whose own lease has ended releases its partitions when it is back. No other node loses its keys."""

import asyncio

import pytest

from barrel_p2p import GenServer, method, receive
from guarantees.promises import promise
from harness.stories import story

pytestmark = pytest.mark.slow


class Cache(GenServer):
    """Keeps a value for each partition, until the partition is released."""

    async def init(self, node, database):
        self.database = database
        self.values = {}
        self.owned = {part for part in range(64) if node.placement.owner(part) == node.name}
        node.placement.subscribe()

    @method
    async def get(self, parts):
        return {self.values.setdefault(part, self.database["value"]) for part in parts}

    @method
    async def partitions(self):
        return sorted(self.owned)

    async def handle_info(self, message):
        _, (what, part) = message
        assert (what == "acquired") != (part in self.owned), f"{message} is out of turn"
        self.owned ^= {part}
        self.values.pop(part, None)


class Cached:
    """A cache on ``owner`` that has read the old value of all its partitions. The database has a new one."""

    @classmethod
    async def start(cls, owner, caller):
        self, database = cls(), {"value": "old"}
        self._caller = caller
        self._cache = Cache.at(await owner.run(Cache.start, owner.node, database), caller.node, timeout=None)
        self._parts = await caller.run(self._cache.partitions)
        assert await self.values() == {"old"}
        database["value"] = "new"
        return self

    async def values(self):
        return set(await self._caller.run(self._cache.get, self._parts))

    async def has_its_partitions(self):
        return await self._caller.run(self._cache.partitions) == self._parts


@promise("placement", "rejoin")
@pytest.mark.parametrize("seconds", [10.5, 14, 40, 400])
@pytest.mark.parametrize("fault", ["freeze", "block", "unplug"])
@story
async def test_an_owner_that_was_away_serves_no_old_value(world, fault, seconds):
    front, owner, other = await world.cluster(3)
    cache, healthy = await Cached.start(owner, front), await Cached.start(other, front)
    if fault == "unplug":
        owner.unplug()
    else:
        getattr(owner, fault)(seconds)
    await asyncio.sleep(seconds)
    owner.plug_in()
    await asyncio.sleep(1)
    await world.until(lambda: owner.name in front.node.members())
    await asyncio.sleep(0 if seconds > 12 else 5)  # After a short absence, the front may not have noticed anything.
    assert await cache.values() == {"new"}
    await world.until(lambda: all(len(host.node.members()) == 3 for host in (owner, other)))
    assert await cache.has_its_partitions()
    assert await healthy.values() == {"old"}


@pytest.mark.parametrize("fault", ["freeze", "block"])
@story
async def test_a_queued_call_does_not_overtake_the_release(world, fault):
    front, owner = await world.cluster(2)
    cache = await Cached.start(owner, front)
    getattr(owner, fault)(14)
    assert await cache.values() == {"new"}


@story
async def test_a_selective_receive_finds_the_release(world):
    _, owner = await world.cluster(2)

    async def next_event(node):
        node.placement.subscribe()
        node.pubsub.subscribe("noise")
        for number in range(200):
            node.pubsub.broadcast("noise", number)
        return await receive(lambda message: isinstance(message, tuple))

    waiting = owner.run(next_event, owner.node)
    await asyncio.sleep(1)
    owner.freeze(14)
    _, (what, _) = await waiting
    assert what == "released"


@pytest.mark.parametrize(("paused", "seconds"), [(0, 5.9), (1, 7.5)], ids=["owner", "its only peer"])
@story
async def test_a_pause_within_the_lease_changes_nothing(world, paused, seconds):
    """The owner may have had no sign for two heartbeats that its own arrive, so it can count on 60 % of its lease."""
    hosts = await world.cluster(2)
    cache = await Cached.start(hosts[0], hosts[0])
    for _ in range(4):
        hosts[paused].block(seconds)
        await asyncio.sleep(12.7)
    assert await cache.values() == {"old"}


@story
async def test_a_neighbour_with_a_long_lease_changes_nothing(world):
    owner = await world.start("owner")
    await world.start("slow", contact_nodes=[owner.name], lease_ms=120_000)
    await asyncio.sleep(2)
    cache = await Cached.start(owner, owner)
    await asyncio.sleep(80)
    assert await cache.values() == {"old"}


@pytest.mark.parametrize("away_s", [9, 30])
@pytest.mark.parametrize("end", ["stop", "kill"])
@story
async def test_a_lone_survivor_keeps_its_keys(world, end, away_s):
    survivor, other = await world.cluster(2)
    cache = await Cached.start(survivor, survivor)
    if end == "stop":
        await other.stop()
    else:
        other.kill()
    await asyncio.sleep(away_s)
    await other.restart()
    await asyncio.sleep(5)
    assert await cache.values() == {"old"}


@story
async def test_so_does_a_node_that_stays_cut_off(world):
    survivor, other = await world.cluster(2)
    cache = await Cached.start(survivor, survivor)
    other.power_off()
    await asyncio.sleep(60)
    survivor.block(20)
    await asyncio.sleep(25)
    assert await cache.values() == {"old"}


@story
async def test_the_first_node_releases_only_what_the_second_one_gains(world):
    first = await world.start("first")

    async def events(node):
        node.placement.subscribe()
        await world.until(lambda: len(node.members()) == 2)
        await asyncio.sleep(3)
        found = []
        with pytest.raises(TimeoutError):
            while True:
                found.append((await receive(timeout=1))[1])
        return found

    listening = first.run(events, first.node)
    await asyncio.sleep(1)
    first.freeze(20)
    await asyncio.sleep(30)
    second = await world.start("second", contact_nodes=[first.name])
    owner = first.node.placement.owner
    assert await listening == [("released", part) for part in range(64) if owner(part) == second.name]


@pytest.mark.parametrize("seconds", [8, 14, 90])
@story
async def test_a_node_keeps_its_keys_while_its_only_peer_is_blocked(world, seconds):
    healthy, busy = await world.cluster(2)
    cache = await Cached.start(healthy, healthy)
    for _ in range(5):  # in each phase of the heartbeats
        busy.block(seconds)
        await asyncio.sleep(seconds - 0.1)
        assert seconds < 10 or healthy.node.members() == [healthy.name]  # The transport renews no lease of the peer.
        await asyncio.sleep(12.5)
    assert await cache.values() == {"old"}


@story
async def test_a_blocked_peer_does_not_hide_that_the_node_was_cut_off(world):
    owner, busy = await world.cluster(2)
    cache = await Cached.start(owner, owner)
    busy.block(25)
    await asyncio.sleep(5)
    owner.unplug()
    await asyncio.sleep(14)
    owner.plug_in()
    await asyncio.sleep(15)
    assert await cache.values() == {"new"}
