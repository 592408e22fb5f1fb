"""A claim whose row was collected renews itself, while requests get lost and a rival takes the key."""

import asyncio

import pytest

from barrel_p2p import StaleEpoch, StateUnavailable
from barrel_p2p.storage.embedded import collection, versions
from barrel_p2p.storage.embedded.orders import Merge
from barrel_p2p.storage.embedded.service import EmbeddedStore
from barrel_p2p.storage.embedded.wire import Get, Promise, Row
from harness.internals import service_of
from harness.storage.histories import KIND, app, is_settled, roster_of
from harness.stories import story

pytestmark = pytest.mark.slow

ANN, BOB = b"\x07ann", b"\x07bob"


def store(host):
    return service_of(host.node, EmbeddedStore).kinds[KIND]


async def take(host, key=ANN):
    claim, _ = await host.run(store(host).registers.take, KIND, key)
    return claim


def write(host, claim, state):
    return host.run(store(host).registers.write, claim, state)


def read(host):
    return host.run(store(host).registers.read, KIND, ANN)


def floor(host):
    return store(host).machine.record.floor


async def collect(hosts):
    for host in hosts:
        await host.run(collection.collect, store(host).driver)


async def collected_claim(world):
    """Return three hosts, and a claim of the first one whose row is gone."""
    hosts = await world.cluster(3, app)
    await world.until(lambda: is_settled(hosts))
    await write(hosts[0], await take(hosts[0], BOB), b"tea")
    claim = await take(hosts[0])
    await asyncio.sleep(1)
    await collect(hosts)
    assert claim.epoch < floor(hosts[0])
    return hosts, claim


def before_next(host, request_type, happen, *, repeats=False):
    """Await ``happen`` just before the host's next request of a type. With ``repeats``, its first copy is lost."""
    driver = store(host).driver
    ask = driver.ask

    async def ask_later(request, **options):
        if not isinstance(request, request_type):
            return await ask(request, **options)
        del driver.ask
        await happen()
        if repeats:
            asyncio.get_running_loop().call_soon(reconnect)
        return await ask(request, **options)

    def reconnect():
        roster = driver.machine.roster
        for reachable in (), driver.machine.peers.in_step(roster):
            driver.rounds.set_voters(roster, driver.machine.record.voter_id, reachable)

    driver.ask = ask_later


async def fail_renewal(world, hosts, claim, request_type, promised=()):
    """The first host is cut off at a request of its renewal. The hosts ``promised`` have got its promise."""
    first, *others = hosts

    async def cut_off():
        for host in promised:
            await host.run(store(host).driver.file.perform, Promise(ANN, floor(host) + 1, versions.NO_VERSION))
        world.partition([first], others)
        await asyncio.sleep(20)

    before_next(first, request_type, cut_off)
    with pytest.raises(StateUnavailable):
        await write(first, claim, b"lost")


async def heal(world, hosts):
    world.heal()
    await world.until(lambda: is_settled(hosts), 200)


# --- after a renewal without a quorum ---------------------------------------------------------------------------------


@pytest.mark.parametrize("request_type", [Get, Promise])
@story
async def test_a_claim_saves_after_a_renewal_that_has_reached_nobody(world, request_type):
    hosts, claim = await collected_claim(world)
    await fail_renewal(world, hosts, claim, request_type)
    await heal(world, hosts)
    await write(hosts[0], claim, b"jam")
    assert await read(hosts[1]) == b"jam"


@story
async def test_a_claim_saves_after_a_renewal_that_has_reached_a_minority(world):
    hosts, claim = await collected_claim(world)

    async def no_quorum():
        await store(hosts[0]).driver.file.perform(Promise(ANN, floor(hosts[0]) + 1, versions.NO_VERSION))
        raise StateUnavailable("no quorum", "no quorum")

    before_next(hosts[0], Promise, no_quorum)  # A partition would end with a repair, which spreads the promise.
    with pytest.raises(StateUnavailable):
        await hosts[0].run(store(hosts[0]).registers.holds, claim)
    await write(hosts[0], claim, b"jam")
    assert await read(hosts[1]) == b"jam"


@pytest.mark.parametrize("repeats", [False, True])
@pytest.mark.parametrize("promise_of", ["the claim", "a rival"])
@story
async def test_a_claim_ends_if_a_majority_has_the_epoch_of_its_failed_renewal(world, promise_of, repeats):
    """The replicas have the same rows in both cases, so the claim must assume a rival."""
    hosts, claim = await collected_claim(world)
    first, second, third = hosts
    await fail_renewal(world, hosts, claim, Promise, promised=[second, third] if promise_of == "the claim" else [])
    rival = await take(second) if promise_of == "a rival" else None
    await heal(world, hosts)
    for host in second, third:
        reply = await host.run(store(host).driver.file.perform, Get(ANN))
        assert reply.rows == (Row(ANN, floor(host) + 1),)
    before_next(first, Promise, lambda: asyncio.sleep(0), repeats=repeats)
    with pytest.raises(StaleEpoch):
        await write(first, claim, b"jam")
    if rival is not None:
        await write(second, rival, b"cake")


@story
async def test_a_failed_write_that_a_rival_has_deleted_does_not_return(world):
    hosts, _ = await collected_claim(world)
    first, second, _ = hosts
    claim = await take(first)
    writing = write(first, claim, b"jam")
    await asyncio.sleep(0.0001)
    writing.cancel()
    await asyncio.sleep(1)
    assert await read(second) == b"jam"
    await write(second, await take(second), b"")
    await asyncio.sleep(1)
    await collect(hosts)
    with pytest.raises(StaleEpoch):
        await write(first, claim, b"jam and cake")


# --- a rival during the renewal ---------------------------------------------------------------------------------------


@story
async def test_a_repeated_renewal_spares_a_rival_that_has_saved(world):
    (first, second, _), claim = await collected_claim(world)
    rivals = []

    async def take_over():
        rivals.append(await take(second))
        await write(second, rivals[0], b"cake")

    before_next(first, Promise, take_over, repeats=True)
    with pytest.raises(StaleEpoch):
        await write(first, claim, b"jam")
    await write(second, rivals[0], b"more cake")


@story
async def test_a_repeated_renewal_spares_a_rival_whose_save_is_under_way(world):
    """The refusals show the write, but the majority of a read may lack it."""
    (first, second, third), claim = await collected_claim(world)
    rivals = []

    async def slow_down():
        first.disk.delay = 1

    async def take_over():
        rivals.append(await take(second))
        await asyncio.sleep(1)
        version = versions.version(rivals[0].epoch, 1, roster_of(second).id)
        row = Row(ANN, rivals[0].epoch, version, b"", 4, b"cake")
        await first.run(store(first).driver.file.perform, Merge([row]))
        before_next(first, Get, slow_down)

    before_next(first, Promise, take_over, repeats=True)
    with pytest.raises(StaleEpoch):
        await write(first, claim, b"jam")
    await write(second, rivals[0], b"cake")
    assert await read(third) == b"cake"


@story
async def test_a_renewal_that_meets_a_new_floor_spares_a_rival_that_has_saved(world):
    """The renewal's own replica has missed the rival, and refuses only because of the floor."""
    (first, second, third), claim = await collected_claim(world)
    epoch = floor(first) + 1
    row = Row(ANN, epoch, versions.version(epoch, 1, roster_of(first).id), b"", 4, b"cake")

    async def take_over():
        for host in second, third:
            await host.run(store(host).driver.file.perform, Merge([row]))
        await second.run(collection._sweep, store(second).driver, epoch + 5)

    before_next(first, Promise, take_over)
    with pytest.raises(StaleEpoch):
        await write(first, claim, b"jam")
    for host in second, third:
        reply = await host.run(store(host).driver.file.perform, Get(ANN))
        assert reply.rows == (row,)
