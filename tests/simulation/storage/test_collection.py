"""The rows of deleted keys disappear from all replicas, and nothing brings their states back."""

import asyncio

import pytest

from barrel_p2p import Entity, StaleEpoch, method
from barrel_p2p.entities.keys import Key
from barrel_p2p.storage.embedded import collection
from barrel_p2p.storage.embedded.register import NEW_IN_A_ROW
from barrel_p2p.storage.embedded.wire import List
from harness.internals import service_behind
from harness.storage.bits import query
from harness.storage.histories import is_settled
from harness.stories import story


class Cart(Entity):
    kind = "cart"

    async def init(self, key, state=None):
        self.items = state

    @method
    async def put(self, items):
        self.items = items
        await self.save(items)

    @method
    async def show(self):
        return self.items


def app(node):
    node.entities.register(Cart, idle_timeout=None)


def store_of(host):
    return service_behind(host.node.entities).hosts["cart"].states.embedded


def put(host, key, items):
    return host.run(Cart.ref(key, timeout=30).put, items)


def show(host, key):
    return host.run(Cart.ref(key, timeout=30).show)


async def rows(host):
    reply = await host.run(store_of(host).driver.file.perform, List(b"", bytes(range(256))))
    return {row.key for row in reply.rows}


async def collect(hosts):
    await asyncio.gather(*(host.run(collection.collect, store_of(host).driver) for host in hosts))


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3, 7])
@story
async def test_deleted_and_visited_keys_leave_no_row_and_their_processes_go_on(world, size, monkeypatch):
    monkeypatch.setattr(collection, "INTERVAL_S", 30.0)
    hosts = await world.cluster(size, app)
    await put(hosts[0], "kept", ["tea"])
    for key in range(20):
        await show(hosts[0], key) if key % 2 else (await put(hosts[0], key, ["tea"]), await put(hosts[0], key, None))
    await asyncio.sleep(70)
    assert set().union(*[await rows(host) for host in hosts]) == {Key("kept").row()}
    for key in range(10):
        await put(hosts[-1], key, ["milk"])
    assert [await show(hosts[0], key) for key in range(20)] == [["milk"]] * 10 + [None] * 10
    await put(hosts[0], "kept", ["bread"])
    assert await hosts[0].run(hosts[0].node.entities.state, Cart, "kept") == ["bread"]


@pytest.mark.slow
@story
async def test_a_deleted_key_is_gone_within_an_hour_although_the_first_attempt_fails(world):
    hosts = await world.cluster(3, app)
    await put(hosts[0], "ann", ["tea"])
    await put(hosts[0], "ann", None)
    deleted_at = world.now
    await asyncio.sleep(0.85 * collection.INTERVAL_S)
    hosts[1].disk.full = True
    await asyncio.sleep(0.3 * collection.INTERVAL_S)
    hosts[1].disk.full = False
    assert await rows(hosts[1]) == {Key("ann").row()}
    while any([await rows(host) for host in hosts]):
        assert world.now - deleted_at < 3600
        await asyncio.sleep(60)


@pytest.mark.slow
@story
async def test_a_claim_without_a_state_outlives_its_row_and_keeps_its_writes_in_order(world):
    hosts = await world.cluster(3, app)
    await put(hosts[0], "kept", ["tea"])
    store, row = store_of(hosts[0]).registers, Key("ann").row()
    claim, _ = await hosts[0].run(store.take, "cart", row)
    for _ in range(2):
        await collect(hosts)
        assert row not in await rows(hosts[1])
        await hosts[0].run(lambda: asyncio.gather(*(store.write(claim, b"%d" % number) for number in range(5))))
        assert await hosts[0].run(store.read, "cart", row) == b"4"
        await hosts[0].run(store.delete, claim)


@pytest.mark.slow
@pytest.mark.parametrize(("on_partition", "may_skip_epochs"), [("wait", True), ("serve", False)])
@story
async def test_new_keys_do_not_hide_a_state_from_before_a_collection(world, on_partition, may_skip_epochs):
    """Among hosts that serve alone, the greater epoch wins a merge. So a key must not get one for nothing."""
    first, *_ = hosts = await world.cluster(3, lambda node: node.entities.register(Cart, on_partition=on_partition))
    store, row = store_of(first).registers, Key("kept").row()
    old, _ = await first.run(store.take, "cart", row)
    await first.run(store.write, old, b"tea")
    await put(first, "ann", ["tea"])
    await put(first, "ann", None)
    await collect(hosts)
    for key in range(NEW_IN_A_ROW):
        await first.run(store.take, "cart", Key(key).row())
    new, state = await first.run(store.take, "cart", row)
    assert state == b"tea" and (new.epoch > old.epoch + 1) == may_skip_epochs
    assert not await first.run(store.holds, old)


@pytest.mark.slow
@pytest.mark.parametrize("is_taken_again", [False, True])
@story
async def test_a_replaced_process_brings_no_state_back(world, is_taken_again):
    first, second, _ = hosts = await world.cluster(3, app)
    await put(first, "kept", ["tea"])
    old_store, store, row = store_of(first).registers, store_of(second).registers, Key("ann").row()
    old, _ = await first.run(old_store.take, "cart", row)
    await first.run(old_store.write, old, b"tea")
    await second.run(store.delete, (await second.run(store.take, "cart", row))[0])
    await collect(hosts)
    assert row not in await rows(first)
    if is_taken_again:
        new, _ = await second.run(store.take, "cart", row)
    assert not await first.run(old_store.holds, old)
    with pytest.raises(StaleEpoch):
        await first.run(old_store.write, old, b"tea and milk")
    assert await second.run(store.read, "cart", row) is None
    if is_taken_again:
        assert await second.run(store.holds, new)


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize(("size", "outage_s"), [(2, 20), (3, 20), (3, 330), (7, 30)])
@story
async def test_a_host_that_was_away_brings_no_state_back(world, size, outage_s):
    *others, away = hosts = await world.cluster(size, app)
    await asyncio.sleep(10)
    for key in range(12):
        await put(hosts[0], key, ["tea"])
    away.kill()
    await asyncio.sleep(outage_s)
    for key in range(6):
        await put(hosts[0], key, None)
    await collect(others)
    is_still_a_voter = size == 3 and outage_s < 300
    assert is_still_a_voter == any([Key(0).row() in await rows(host) for host in others])
    await away.start()
    await asyncio.sleep(30)
    await collect(hosts)
    for host in hosts:
        assert await rows(host) <= {Key(key).row() for key in range(6, 12)}
    assert [await show(away, key) for key in range(12)] == [None] * 6 + [["tea"]] * 6


@pytest.mark.slow
@story
async def test_old_claims_go_on_saving_while_the_roster_grows_above_a_floor(world):
    (first,) = await world.cluster(1, app)
    await put(first, "gone", ["tea"])
    store, keys = store_of(first).registers, [Key(key).row() for key in range(30)]
    claims = [(await first.run(store.take, "cart", row))[0] for row in keys]
    await first.run(lambda: asyncio.gather(*(store.write(claim, b"0") for claim in claims)))
    await put(first, "gone", None)
    await collect([first])
    joining = asyncio.gather(*(world.start(f"new{n}", app, contact_nodes=[first.name]) for n in range(2)))
    for _ in range(100):
        await first.run(lambda: asyncio.gather(*(store.write(claim, b"1") for claim in claims)))
        await asyncio.sleep(0.05)
    await joining
    assert len(store_of(first).machine.roster.present.members) == 3


@pytest.mark.slow
@pytest.mark.parametrize("rise", [1, 5])
@story
async def test_nothing_but_another_claim_makes_a_renewal_fail(world, rise):
    """The claims renew themselves a millisecond apart, so a sweep finds one in each phase, and repeats its round."""

    async def save(number, claim):
        await asyncio.sleep(number / 1000)
        await store.registers.write(claim, b"1")

    async def raise_floor(by):
        await host.run(collection._sweep, store.driver, store.machine.record.floor + by)

    host, *_ = await world.cluster(3, app)
    await put(host, "first", ["tea"])
    store = store_of(host)
    claims = [(await host.run(store.registers.take, "cart", Key(key).row()))[0] for key in range(40)]
    await collect(world.hosts.values())
    await raise_floor(1)
    saving = host.run(lambda: asyncio.gather(*(save(number, claim) for number, claim in enumerate(claims))))
    await asyncio.sleep(0.01)
    await raise_floor(rise)
    await saving


# --- when two rosters meet --------------------------------------------------------------------------------------------


async def states(host, keys):
    return [await host.run(host.node.entities.state, Cart, key) for key in keys]


@pytest.mark.slow
@pytest.mark.parametrize("collects", ["never", "before the return", "after a brief return"])
@pytest.mark.parametrize("size", [2, 3])
@story
async def test_a_forgotten_host_sets_its_states_aside_if_it_has_missed_a_collection(world, size, collects):
    steady, *forgotten = hosts = await world.cluster(size, app)
    for key in range(6):
        await put(steady, key, ["tea"])
    await show(steady, "visited")
    await asyncio.sleep(1)
    for host in forgotten:
        host.power_off()
    await asyncio.sleep(20)
    await steady.run(steady.node.entities.forget_host, Cart, accept_loss=True)
    for key in range(3):
        await put(steady, key, None)
    if collects == "after a brief return":
        steady.disk.full = True  # so the donor can't join
        await forgotten[0].start()
        await world.until(lambda: store_of(forgotten[0]).machine.record.has_unmerged_states)
        await asyncio.sleep(1)
        forgotten[0].power_off()
        await asyncio.sleep(20)
        steady.disk.full = False
    await steady.restart()
    await asyncio.sleep(20)
    if collects != "never":
        await collect([steady])
        assert Key(0).row() not in await rows(steady)
    for host in forgotten:
        await host.start()
    await world.until(lambda: is_settled(hosts, "cart"))
    assert await states(forgotten[0], range(6)) == [None] * 3 + [["tea"]] * 3
    assert (Key("visited").row() in await rows(steady)) == (collects == "never")
    aside = query(forgotten[0].disk.open["entities/cart.db"], "SELECT id FROM discarded")
    assert len(aside) == (0 if collects == "never" else 6)
    assert any("set aside in entities/cart.db" in line.text for line in world.log) == bool(aside)


@pytest.mark.slow
@pytest.mark.parametrize("collecting", [(0,), (1,), (0, 1)], ids=str)
@pytest.mark.parametrize("size", [2, 3, 5])
@story
async def test_both_sides_of_a_partition_keep_their_saves_and_their_deletions(world, size, collecting, monkeypatch):
    monkeypatch.setattr("barrel_p2p.storage.embedded.roster.plan.GONE_S", 10.0)
    hosts = await world.cluster(size, lambda node: node.entities.register(Cart, on_partition="serve"))
    for key in "untouched", "deleted 0", "deleted 1", "changed 0", "changed 1":
        await put(hosts[0], key, ["tea"])
    await asyncio.sleep(5)
    sides = hosts[: size // 2], hosts[size // 2 :]
    world.partition(*sides)
    await world.until(lambda: all(is_settled(side, "cart") for side in sides))
    for number, side in enumerate(sides):
        for key, items in (
            ("deleted", None),
            ("changed", ["jam"]),
            ("new", ["jam"]),
            ("brief", ["jam"]),
            ("brief", None),
        ):
            await put(side[0], f"{key} {number}", items)
        if number in collecting:
            await collect(side)
            assert Key(f"brief {number}").row() not in await rows(side[0])
    world.heal()
    await world.until(lambda: is_settled(hosts, "cart"), 200)
    kept = {"untouched": ["tea"]} | {f"{key} {number}": ["jam"] for key in ("changed", "new") for number in (0, 1)}
    assert await states(hosts[0], [*kept, "deleted 0", "deleted 1"]) == [*kept.values(), None, None]
    # A collection needs all replicas, and one may still count as silent just after the partition.
    await world.until(lambda: not any(store_of(host).driver.rounds._silent for host in hosts), 10)
    await collect(hosts)
    assert await rows(hosts[0]) == {Key(key).row() for key in kept}


@story
async def test_clusters_that_began_apart_keep_all_states_although_both_have_collected(world):
    hosts = [await world.start(name, app) for name in ("berlin", "lisbon")]
    for number, host in enumerate(hosts):
        for key, items in (number, ["tea"]), ("gone", ["tea"]), ("gone", None):
            await put(host, key, items)
    await collect(hosts)
    await hosts[1].run(hosts[1].node.join, hosts[0].name)
    await world.until(lambda: is_settled(hosts, "cart"))
    assert await states(hosts[0], range(2)) == [["tea"]] * 2


@story
async def test_a_claim_whose_row_was_collected_ends_when_a_merge_brings_a_state(world):
    older, younger = hosts = [await world.start(name, app) for name in ("berlin", "lisbon")]
    store, row = store_of(older).registers, Key("ann").row()
    claim, _ = await older.run(store.take, "cart", row)
    await older.run(store.write, claim, b"tea")
    await older.run(store.delete, claim)
    await collect([older])
    other = store_of(younger).registers
    await younger.run(other.write, (await younger.run(other.take, "cart", row))[0], b"jam")
    await younger.run(younger.node.join, older.name)
    await world.until(lambda: is_settled(hosts, "cart"))
    assert await older.run(store.read, "cart", row) == b"jam"
    assert not await older.run(store.holds, claim)
