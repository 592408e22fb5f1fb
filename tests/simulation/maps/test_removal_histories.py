"""A removed key stays removed through any series of absences, if all nodes are back within a day."""

import asyncio

import pytest

from barrel_p2p.testing.world import World
from harness.replication.past import DAY_S, new_host, skip_time
from harness.samples import seeds

pytestmark = pytest.mark.slow

STEPS = 12
TIDY_AND_ROUND_S = 8
DIAL_S = 7  # the default of ``setup_timeout_ms``
ALMOST_A_DAY_S = DAY_S - 3600  # The story itself takes some minutes.


def copy_of(host):
    return host.node.maps.open("m")


class History:
    """Each key is put once, and removed at most once. So ``expected`` doesn't depend on any clock."""

    def __init__(self, world, ttls):
        self.world = world
        self.ttls = ttls
        self.hosts = []
        self.expected = set()
        self.events = []

    def shop(self, node):
        """Each run chooses its ``ttl_ms`` anew. No key lives long enough to expire."""
        node.maps.open("m", persist=True, ttl_ms=self.world.rng.choice(self.ttls))

    def running(self):
        return [host for host in self.hosts if host.running]

    async def write(self, step):
        for host in self.running():
            key = f"{host.name} {step}"
            await host.run(copy_of(host).update, {key: step})
            self.expected.add(key)
            if self.world.rng.random() < 0.5:
                removed = self.world.rng.choice(sorted(copy_of(host)))
                await host.run(copy_of(host).discard, removed)
                self.expected.discard(removed)

    async def disturb(self):
        host = self.world.rng.choice(self.hosts)
        if not host.running:
            event = self.start
        elif not host.port.plugged_in:
            event = self.plug_in
        else:
            event = self.world.rng.choice([self.stop, self.kill, self.unplug, self.replace])
        self.events.append((event.__name__, host.name))
        await event(host)

    async def start(self, host):
        await host.start(self.shop, contact_nodes=[other.name for other in self.running()])

    async def stop(self, host):
        await host.stop()

    async def kill(self, host):
        host.kill()

    async def unplug(self, host):
        host.unplug()

    async def plug_in(self, host):
        host.plug_in()

    async def replace(self, host):
        """The old host never returns, so its heir first gets what it has."""
        heir = await new_host(self.world, f"pod-{len(self.world.hosts)}").start(self.shop, contact_nodes=[host.name])
        await asyncio.sleep(TIDY_AND_ROUND_S)
        await host.stop()
        self.hosts[self.hosts.index(host)] = heir

    async def reunite(self):
        for host in self.hosts:
            host.plug_in()
        await asyncio.sleep(DIAL_S)  # A join would share the failure of a dial that began without a cable.
        for host in self.hosts:
            if not host.running:
                await self.start(host)
        first, *others = self.hosts
        for host in others:  # The sides of a split may have forgotten each other.
            await host.run(host.node.join, first.name)
        await self.world.until(lambda: all(dict(copy_of(host)) == dict(copy_of(first)) for host in others))


async def keys_after_history(world, ttls=(None,)):
    """Return the history, and the keys on which all copies have agreed."""
    history = History(world, ttls)
    history.hosts = await world.cluster(world.rng.randint(2, 4), history.shop)
    for step in range(STEPS):
        await history.write(step)
        await history.disturb()
        skip_time(world, ALMOST_A_DAY_S / STEPS)
        await asyncio.sleep(TIDY_AND_ROUND_S)
    await history.reunite()
    return history, set(copy_of(history.hosts[0]))


@pytest.mark.parametrize("seed", seeds(1, first=1, for_release=200))  # Odd seeds also have expiring keys.
def test_no_key_returns_or_is_lost_within_a_day(seed):
    ttls = (None, 2000 * DAY_S, 7000 * DAY_S) if seed % 2 else (None,)
    history, keys = World(seed).play(lambda world: keys_after_history(world, ttls))
    assert keys == history.expected, history.events


def test_the_histories_notice_tombstones_that_expire_too_early(monkeypatch):
    monkeypatch.setattr("barrel_p2p.replication.map_state.HARD_HORIZONS", 1)
    outcomes = (World(seed).play(keys_after_history) for seed in range(40))
    assert any(keys > history.expected for history, keys in outcomes)
