"""Rare orders of events at the replicas of a key, which random faults hardly ever produce."""

import asyncio

import pytest

from barrel_p2p.storage.embedded import versions
from barrel_p2p.storage.embedded.orders import Merge
from barrel_p2p.storage.embedded.register import NEW_IN_A_ROW
from barrel_p2p.storage.embedded.service import EmbeddedStore
from barrel_p2p.storage.embedded.wire import Row
from harness.internals import service_of
from harness.storage.histories import KIND, app, is_settled, roster_of
from harness.stories import story

pytestmark = pytest.mark.slow

ANN, BOB = b"\x07ann", b"\x07bob"


def store(host):
    return service_of(host.node, EmbeddedStore).kinds[KIND]


async def start(host, hosts):
    await host.start(app, contact_nodes=[other.name for other in hosts])


async def three_hosts(world):
    hosts = [world.host(f"orders-{number}") for number in range(3)]
    for host in hosts:
        await start(host, hosts)
    await world.until(lambda: is_settled(hosts))
    return hosts


def written(host, data, *, epoch, promise):
    return Row(ANN, promise, versions.version(epoch, 1, roster_of(host).id), b"", len(data), data)


async def put(host, row):
    await host.run(store(host).driver.file.perform, Merge([row]))


async def take(host, key):
    return await host.run(store(host).registers.take, KIND, key)


@story
async def test_a_reply_to_the_process_before_a_restart_is_not_counted(world):
    hosts = asker, *others = await three_hosts(world)
    await put(asker, Row(ANN, 1))
    for other in others:
        await put(other, written(other, b"tea", epoch=1, promise=1))

    async def restart():
        asker.kill()
        await start(asker, hosts)
        await world.until(lambda: len(store(asker).machine.peers.names) == 3)

    await restart()
    for other in others:
        other.disk.delay = 4
    first = asker.run(store(asker).registers.take, KIND, ANN)
    await asyncio.sleep(0.2)
    first.cancel()
    await restart()
    for other in others:
        other.disk.delay = 0
    assert (await take(asker, BOB))[1] is None


@story
async def test_a_state_that_a_take_has_returned_is_not_replaced_by_a_failed_write(world):
    """Epochs 1 and 2 have each written to one replica. Then a catch-up has copied the older write to a second one."""
    first, second, third = await three_hosts(world)
    for host, epoch, data in (first, 1, b"tea"), (second, 1, b"tea"), (third, 2, b"jam"):
        await put(host, written(host, data, epoch=epoch, promise=2))
    world.cut(first, third)
    assert (await take(first, ANN))[1] == b"tea"
    assert (await take(third, ANN))[1] == b"tea"


async def leave_unfinished_write(world, state):
    """Return three hosts. Only the first has the write that follows ``state``."""
    hosts = await three_hosts(world)
    claim, _ = await take(hosts[0], ANN)
    if state:
        await hosts[0].run(store(hosts[0]).registers.write, claim, state)
    await asyncio.sleep(5)
    version = versions.version(claim.epoch, 2, roster_of(hosts[0]).id)
    await put(hosts[0], Row(ANN, claim.epoch, version, b"", 4, b"cake"))
    return hosts


@story
async def test_a_state_that_a_read_has_shown_does_not_vanish_with_its_host(world):
    first, second, third = await leave_unfinished_write(world, b"tea")
    world.cut(first, third)  # Otherwise the majority of the read may lack the unfinished write.
    assert await first.run(store(first).registers.read, KIND, ANN) == b"cake"
    first.kill()
    _, state = await take(second, ANN)
    assert state == b"cake"


@pytest.mark.parametrize("state", [b"tea", None])
@story
async def test_an_unfinished_write_does_not_return_after_a_failover(world, state):
    hosts = first, second, _ = await leave_unfinished_write(world, state)
    first.kill()
    await asyncio.sleep(12)
    claim, found = await take(second, ANN)
    assert found == state
    await start(first, hosts)
    await asyncio.sleep(20)
    assert [await host.run(store(host).registers.read, KIND, ANN) for host in hosts] == [state] * 3
    assert await second.run(store(second).registers.holds, claim)


@pytest.mark.parametrize("one_way", [False, True])
@story
async def test_a_take_that_is_given_up_as_a_cut_heals_ends_no_claim(world, one_way):
    cut, owner, other = await three_hosts(world)
    claim, _ = await take(owner, ANN)
    await owner.run(store(owner).registers.write, claim, b"tea")
    world.partition([owner, other], [cut], one_way=one_way)

    def is_alone():
        return len(store(cut).machine.peers.living(roster_of(cut))) == 1

    async def take_until_others_return():
        taking = asyncio.create_task(store(cut).registers.take(KIND, ANN))
        await asyncio.sleep(1)
        world.heal()
        while len(store(cut).machine.peers.names) == 1:
            await store(cut).driver.next_change(1)
        assert taking.cancel()

    await world.until(is_alone)
    await cut.run(take_until_others_return)
    await asyncio.sleep(20)
    await owner.run(store(owner).registers.write, claim, b"milk")
    assert (await take(cut, ANN))[1] == b"milk"


async def take_new_keys(host):
    for number in range(NEW_IN_A_ROW):
        assert (await take(host, b"\x07%d" % number))[1] is None


@pytest.mark.parametrize("is_on_own_disk", [False, True])
@story
async def test_a_take_that_expects_a_new_key_finds_the_state_of_an_old_one(world, is_on_own_disk):
    hosts = taker, *others = await three_hosts(world)
    await take_new_keys(taker)
    for host in hosts if is_on_own_disk else others:
        await put(host, written(host, b"tea", epoch=1, promise=1))
    claim, state = await take(taker, ANN)
    assert (claim.epoch, state) == (2, b"tea")
