"""A host that is cut off from its store or from another host is cordoned, and returns when the fault is over."""

import asyncio
from contextlib import suppress

import pytest
from msgspec.structs import replace

from barrel_p2p import BarrelError, GenServer, call, entity, send
from barrel_p2p.distribution.connect import carrier
from barrel_p2p.entities.hosts import cordon
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.registry.service import RegistryService
from harness.internals import kernel_of, service_of
from harness.storage.database import Database
from harness.storage.histories import RECOVERY, is_settled
from harness.stories import story

pytestmark = pytest.mark.slow

KIND = "counter"
KEYS = [f"customer-{number}" for number in range(12)]


class Counter(GenServer):
    async def init(self, key, state=None):
        self.count = state or 0

    async def handle_call(self, request, from_):
        self.count += 1
        if request == "save":
            await self.save(self.count)
        return self.count

    def handoff(self):
        return self.count


async def with_disks(world, size, **options):
    hosts = await world.cluster(size, lambda node: node.entities.register(KIND, Counter, **options))
    await world.until(lambda: is_settled(hosts, KIND))
    await asyncio.sleep(10)
    await counts(hosts)
    return hosts


async def with_database(world):
    rows, databases = {}, {}

    def app(node):
        node.entities.register(KIND, Counter, store=databases.setdefault(node.name, Database(rows)))

    hosts = await world.cluster(3, app)
    await asyncio.sleep(10)
    await counts(hosts)
    return hosts, [databases[host.node.name] for host in hosts]


async def count(host, key, request):
    while True:
        with suppress(BarrelError):
            return await host.run(call, entity(KIND, key), request)
        await asyncio.sleep(0.1)


async def counts(callers, request="save"):
    """Each caller gets an answer of each key, in the time that a recovery may take."""
    async with asyncio.timeout(RECOVERY):
        return await asyncio.gather(*(count(host, key, request) for host in callers for key in KEYS))


def owners(host):
    return [host.node.entities.owner(KIND, key) for key in KEYS]


def reports(hosts):
    return [name for host in hosts for name in service_of(host.node, RegistryService).names() if cordon.is_report(name)]


async def without_reports(hosts, seconds):
    for _ in range(2 * seconds):
        await asyncio.sleep(0.5)
        assert reports(hosts) == []


@story
async def test_both_ends_of_a_broken_path_call_all_entities_and_take_their_keys_back(world):
    one, other, third = hosts = await with_disks(world, 3)
    before = owners(third)
    world.cut(one, other)
    await counts(hosts)
    for _ in range(20):  # also after the connection has timed out
        await asyncio.sleep(5)
        assert {owner for host in hosts for owner in owners(host)} == {third.name}
    assert is_settled(hosts, KIND)
    world.heal()
    await world.until(lambda: not reports(hosts), 30)
    assert owners(one) == before
    await counts(hosts)


@story
async def test_keys_return_when_a_link_has_worked_for_five_seconds_and_not_while_it_flaps(world):
    one, other, third = hosts = await with_disks(world, 3)
    before = owners(third)
    world.cut(one, other)
    await counts(hosts)
    for _ in range(3):
        world.heal()
        await asyncio.sleep(4.5)
        world.cut(one, other)
        await asyncio.sleep(3)
        assert set(owners(third)) == {third.name}
    world.heal()
    await world.until(lambda: owners(third) == before, 8)


@story
async def test_entities_take_their_unsaved_states_around_a_link_that_fails_in_one_direction(world):
    one, other, third = await with_disks(world, 3)
    before = await counts([third], "keep")
    world.cut(one, other, one_way=True)
    await world.until(lambda: set(owners(third)) == {third.name}, RECOVERY)
    assert await counts([third], "keep") == [number + 1 for number in before]


@story
async def test_the_ends_of_a_broken_path_take_over_if_the_last_other_host_stops(world):
    (one, other, third), _ = await with_database(world)
    await world.start("bridge", contact_nodes=[one.name, other.name])
    world.cut(one, other)
    await counts([one, other])
    await third.stop()
    await asyncio.sleep(1)
    assert set(owners(one)) == {one.name, other.name}
    await asyncio.gather(
        *(count(world.hosts[owner], key, "save") for key, owner in zip(KEYS, owners(one), strict=True))
    )


@story
async def test_a_host_that_keeps_its_lease_without_its_majority_is_cordoned_alone(world):
    alone, *others = hosts = await with_disks(world, 3)
    bridge = await world.start("bridge", contact_nodes=[host.name for host in hosts])
    await asyncio.sleep(10)
    await counts([bridge])
    world.partition([alone], others)
    await counts([*others, bridge])
    await asyncio.sleep(10)
    assert set(owners(bridge)) == {host.name for host in others}


@story
async def test_a_host_without_its_database_is_cordoned_until_it_has_it_again(world):
    hosts, databases = await with_database(world)
    client = await world.start("web", contact_nodes=[hosts[0].name])
    await asyncio.sleep(5)
    before, saved = owners(client), await counts([client])
    databases[0].is_cut = True
    answers = await counts([client, *hosts])
    assert all(answer > earlier for answer, earlier in zip(answers, saved, strict=False))
    await asyncio.sleep(60)
    assert hosts[0].name in set(before) - set(owners(client))
    assert hosts[0].node.entities.running(KIND) == []
    databases[0].is_cut = False
    await world.until(lambda: owners(client) == before, 30)
    await counts(hosts)


@story
async def test_a_restart_of_the_database_moves_nothing(world):
    hosts, databases = await with_database(world)
    for database in databases:
        database.is_cut = True
    calls = asyncio.ensure_future(counts(hosts))
    await without_reports(hosts, 9)
    for database in databases:
        database.is_cut = False
        await asyncio.sleep(0.5)
    await without_reports(hosts, 10)
    await calls


@story
async def test_nobody_is_cordoned_for_a_partition_or_a_host_that_stands_still(world):
    first, *others = hosts = await with_disks(world, 3)
    for seconds in (4, 8, 30):
        world.partition([first], others)
        await without_reports(hosts, seconds)
        world.heal()
        await without_reports(hosts, 15)
    for fault in (first.block, first.freeze):
        fault(8)
        await without_reports(others, 20)


@story
async def test_hosts_that_are_two_releases_apart_count_as_a_broken_path(world, monkeypatch):
    hosts = []
    for name, oldest in ("between", 2), ("old", 1), ("new", 3):
        monkeypatch.setattr(carrier, "OURS", replace(carrier.OURS, oldest=oldest, newest=oldest + 1))
        contacts = [host.name for host in hosts[:1]]
        hosts.append(
            await world.start(name, lambda node: node.entities.register(KIND, Counter), contact_nodes=contacts)
        )
    between, old, new = hosts
    await world.until(lambda: old.name in kernel_of(new.node).incompatible_peers)
    await counts(hosts)
    assert set(owners(new)) == {between.name}


@story
async def test_a_broken_path_stalls_no_kind_with_a_quorum(world):
    one, other, _ = hosts = await with_disks(world, 3, quorum=2)
    world.cut(one, other)
    await counts(hosts)


@pytest.mark.costly
@story
async def test_hosts_that_are_no_neighbours_notice_their_broken_path_by_a_call(world):
    hosts = await with_disks(world, 9)
    one = hosts[0]
    neighbours = service_of(one.node, Overlay).active
    other = next(world.hosts[owner] for owner in owners(one) if owner != one.name and owner not in neighbours)
    world.cut(one, other)
    await counts([one, other])


class QueueingDatabase(Database):
    """It answers one request after the other."""

    def __init__(self, rows):
        super().__init__(rows)
        self.seconds, self._turn = 0, asyncio.Lock()

    async def _answer(self, *, writes=False):
        async with self._turn:
            await asyncio.sleep(self.seconds)
        await super()._answer(writes=writes)


@story
async def test_a_host_with_a_long_queue_at_its_database_keeps_its_keys(world):
    rows, databases = {}, {}

    def app(node):
        node.entities.register(KIND, Counter, store=databases.setdefault(node.name, QueueingDatabase(rows)))

    async def rush():
        await asyncio.gather(*(call(entity(KIND, key), "save", None) for key in range(300)))

    hosts = await world.cluster(3, app)
    await asyncio.sleep(10)
    databases[hosts[0].node.name].seconds = 0.2
    calls = hosts[1].run(rush)
    await without_reports(hosts, 40)
    await calls


@story
async def test_a_save_does_not_wait_behind_the_messages_of_users(world):
    hosts = await with_disks(world, 3)
    owner = world.hosts[owners(hosts[0])[0]]

    async def flood(others):
        for _ in range(100):
            for other in others:
                send(("nobody", other.name), bytes(10_000))

    for host in hosts:
        for other in hosts:
            if other is not host:
                world.link(host, other).bandwidth = 100_000
        await host.run(flood, [other for other in hosts if other is not host])
    began = world.now
    await owner.run(call, entity(KIND, KEYS[0]), "save", 60)
    assert world.now - began < 1, "the messages before it take ten simulated seconds"


@story
async def test_repeating_reminders_go_on_while_their_entities_wait_to_return(world):
    class Ticker(Counter):
        async def init(self, key, state=None):
            self.key, self.count = key, 0

        async def handle_call(self, request, from_):
            if request == "save":
                await self.remind_after("tick", 1)

        async def handle_reminder(self, name):
            ticked_at[self.key] = world.now
            await self.remind_after("tick", 1)

    ticked_at = {}
    one, other, third = hosts = await world.cluster(3, lambda node: node.entities.register(KIND, Ticker))
    await world.until(lambda: is_settled(hosts, KIND))
    world.cut(one, other)
    await counts(hosts)
    await world.until(lambda: set(owners(third)) == {third.name}, RECOVERY)
    await asyncio.gather(*(count(third, number, "keep") for number in range(300)))
    for key in KEYS:  # Keys return in the order of their partitions, so some of these wait for long.
        await count(third, key, "save")
    world.heal()
    await world.until(lambda: set(owners(third)) != {third.name}, 30)
    for _ in range(100):
        third.block(0.1)
        await asyncio.sleep(0.101)
        assert world.now - min(ticked_at.values()) < 4
    assert len(third.node.entities.running(KIND)) > 130, "the return is still under way"
