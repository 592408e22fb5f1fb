"""Two rosters have saved the same keys, and meet. Afterwards only the history that the store has kept is served."""

import asyncio

import pytest

from barrel_p2p import Entity, StaleEpoch, method
from barrel_p2p.entities.keys import Key
from harness.internals import service_behind
from harness.stories import story

KEYS = [f"user-{number}" for number in range(12)]


class Cart(Entity):
    kind = "cart"

    async def init(self, key, state=None):
        self.items = state or []

    @method
    async def add(self, items):
        for item in items:
            self.items.append(item)
            await self.save(self.items)
        return self.items


def app(node):
    node.entities.register(Cart)


def store_of(host):
    return service_behind(host.node.entities).hosts["cart"].states.embedded


async def add(host, items):
    return [await host.run(Cart.ref(key, timeout=30).add, items) for key in KEYS]


async def merge(world, older, younger):
    await younger.run(younger.node.join, older.name)
    await world.until(lambda: all(len(store_of(one).machine.roster.present.members) == 2 for one in (older, younger)))


@pytest.mark.slow
@pytest.mark.parametrize("saves", [(1, 2), (2, 1), (1, 1), (0, 1), (1, 0)], ids=str)
@story
async def test_no_process_answers_from_a_discarded_history(world, saves):
    hosts = [await world.start(name, app) for name in ("berlin", "lisbon")]
    for host, count in zip(hosts, saves, strict=True):
        await host.run(Cart.ref("another key", timeout=30).add, ["tea"])
        await add(host, [str(host.name)] * count)
    await merge(world, *hosts)
    stored = [await hosts[0].run(hosts[0].node.entities.state, Cart, key) for key in KEYS]
    assert {len(state) for state in stored} == {max(saves)}
    for pause in 0, 30:
        await asyncio.sleep(pause)
        assert [await add(host, []) for host in hosts] == [stored, stored]


@pytest.mark.slow
@pytest.mark.parametrize("loser", [0, 1])
@story
async def test_only_the_claim_of_the_longer_history_can_write(world, loser):
    hosts, claims, row = [await world.start(name, app) for name in ("berlin", "lisbon")], [], Key("ann").row()
    stores, winner = [store_of(host).registers for host in hosts], 1 - loser
    for host, store in zip(hosts, stores, strict=True):
        claims.append((await host.run(store.take, "cart", row))[0])
        for _ in range(1 if host is hosts[loser] else 3):
            await host.run(store.write, claims[-1], host.name.encode())
    await merge(world, *hosts)
    with pytest.raises(StaleEpoch):
        await hosts[loser].run(stores[loser].write, claims[loser], b"lost")
    await hosts[winner].run(stores[winner].write, claims[winner], b"kept")
    assert await hosts[loser].run(stores[loser].read, "cart", row) == b"kept"
