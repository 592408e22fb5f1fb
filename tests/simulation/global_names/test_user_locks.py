"""``set_lock``, ``del_lock`` and ``trans`` among Python nodes."""

import asyncio
from contextlib import suppress

import pytest

from barrel_p2p import Atom, CallTimeout, ConfigError, EncodeError, exit, self_pid, spawn
from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.testing.world import World
from harness.internals import kernel_of
from harness.logs import warnings_of
from harness.samples import seeds
from harness.stories import story


async def is_free(host):
    async def attempt():
        lock = ("printer", self_pid())
        is_set = await host.node.global_.set_lock(lock, retries=0)
        await host.node.global_.del_lock(lock)
        return is_set

    return await host.run(attempt)


async def holder_on(host):
    async def hold():
        async with host.node.global_.trans(("printer", self_pid())):
            await asyncio.Future()

    pid = await host.run(spawn, hold)
    await asyncio.sleep(1)
    return pid


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2))
def test_members_and_clients_take_turns_also_when_attempts_are_cancelled(seed):
    inside, turns = [], []

    async def turn(node, rng):
        async with node.global_.trans(("printer", self_pid())):
            inside.append(node.name)
            try:
                turns.append(len(inside))
                await asyncio.sleep(rng.random() / 10)
            finally:
                inside.remove(node.name)

    async def work(node, rng, done):
        await turn(node, rng)
        for _ in range(3):
            with suppress(TimeoutError):
                async with asyncio.timeout(rng.random() ** 4):
                    await turn(node, rng)
        done.append(node.name)
        await asyncio.Future()  # Its end would free a forgotten lock.

    async def play(world):
        hosts = await world.cluster(8)
        hosts.append(await world.client(contact_nodes=[hosts[0].name]))
        done = []
        for host in hosts:
            await host.run(spawn, work, host.node, world.rng, done)
        await world.until(lambda: len(done) == len(hosts))
        await asyncio.sleep(1)
        assert set(turns) == {1} and await is_free(hosts[0])

    World(seed).play(play)


@story
async def test_a_lock_ends_with_its_process_or_its_node(world):
    one, other = await world.cluster(2)
    holder = await holder_on(one)
    with pytest.raises(CallTimeout, match="the lock of 'printer'"):
        await other.run(lambda: other.node.global_.set_lock(("printer", 1), timeout=2))
    await one.run(exit, holder, "kill")
    await holder_on(other)
    assert not await is_free(one)
    other.kill()
    await asyncio.sleep(3)
    assert await is_free(one)


@story
async def test_a_lock_stays_when_its_node_becomes_a_member(world):
    one, other = await world.start("one"), await world.start("other")
    await one.run(one.node.connect, other.name)
    await one.run(one.node.global_.sync)
    await holder_on(one)
    await one.run(one.node.join, other.name)
    await asyncio.sleep(5)
    assert not await other.run(other.node.global_.set_lock, ("printer", 1), [other.name], 0)


@pytest.mark.slow
@story
async def test_a_starting_node_respects_a_lock_that_is_older_than_its_contact(world):
    seed, other, _ = await world.cluster(3)
    await holder_on(other)
    await seed.restart()
    await asyncio.sleep(5)

    async def program(node):
        assert not await node.global_.set_lock(("printer", 1), retries=0)

    for number in range(4):
        await world.start(f"web{number}", program, contact_nodes=[seed.name])


@story
async def test_a_client_that_has_lost_its_neighbours_respects_the_lock_of_a_member_that_it_has_never_met(world):
    contact = await world.start("contact")
    client = await world.client(contact_nodes=[contact.name])
    await contact.stop()
    successor = await world.start("successor")
    await holder_on(successor)
    attempt = asyncio.create_task(is_free(client))
    await contact.start(contact_nodes=[successor.name])
    assert not await attempt


async def joining_contact(world, *, chain=1):
    """Return the last of some new nodes. Each has the one before as its contact, and the first can't reach a holder."""
    holder = await world.start("holder")
    await holder_on(holder)
    world.cut(holder, world.host("contact0"))
    contact = holder
    for number in range(chain):
        contact = await world.start(f"contact{number}", contact_nodes=[contact.name])
    return contact


async def assert_respects_the_holder(world, host):
    attempt = asyncio.create_task(is_free(host))
    await asyncio.sleep(1)
    world.heal()
    assert not await attempt


@pytest.mark.slow
@pytest.mark.parametrize("chain", [1, pytest.param(3, marks=pytest.mark.slow)])
@story
async def test_a_member_respects_the_locks_of_the_cluster_that_its_contact_is_joining(world, chain):
    contact = await joining_contact(world, chain=chain)
    await assert_respects_the_holder(world, await world.start("web", contact_nodes=[contact.name]))


@story
async def test_a_node_that_joins_by_hand_respects_them_too(world):
    web = await world.start("web")
    assert await is_free(web)
    contact = await joining_contact(world)
    await web.run(web.node.join, contact.name)
    await assert_respects_the_holder(world, web)


@story
async def test_a_client_respects_them_too(world):
    contact = await joining_contact(world)
    await assert_respects_the_holder(world, await world.client(contact_nodes=[contact.name]))


@pytest.mark.slow
@story
async def test_a_client_respects_them_when_its_contact_restarts(world):
    contact = await world.start("contact")
    client = await world.client(contact_nodes=[contact.name])
    assert await is_free(client)
    await contact.stop()
    successor = await world.start("successor")
    await holder_on(successor)
    world.cut(contact, successor)
    await contact.start(contact_nodes=[successor.name])
    await world.until(lambda: contact.name in client.node.active_view())
    await assert_respects_the_holder(world, client)


@story
async def test_a_client_gets_no_lock_from_a_contact_that_finds_no_cluster(world):
    contact = await joining_contact(world)
    client = await world.client(contact_nodes=[contact.name])
    async with asyncio.timeout(11):
        assert not await is_free(client)
    with pytest.raises(CallTimeout, match=f"{contact.name} has not joined"):
        await client.run(lambda: client.node.global_.set_lock(("scanner", 1), timeout=3))
    world.heal()
    assert await client.run(client.node.global_.set_lock, ("scanner", 1))


@story
async def test_one_of_the_nodes_that_start_together_gets_the_lock_at_its_only_attempt(world):
    hosts = [world.host(name) for name in ("a", "b", "c")]
    results = []

    async def program(node):
        results.append(await node.global_.set_lock(("printer", node.name), retries=0))
        await asyncio.Future()

    def app(node):
        spawn(program, node, node=node)

    for host, contact in zip(hosts, hosts[1:] + hosts[:1], strict=True):
        await host.start(app, contact_nodes=[contact.name])
    await world.until(lambda: len(results) == len(hosts), within=2)
    assert sorted(results) == [False, False, True]


@story
async def test_a_lock_does_not_wait_for_a_new_member_that_misses_a_contact(world):
    seed, other = await world.cluster(2)
    new = await world.start("new", contact_nodes=[seed.name, world.host("absent").name])
    await world.until(lambda: new.name in other.node.members())
    assert await is_free(other) and await is_free(seed)
    assert not new.node.ready


@story
async def test_a_lock_does_not_wait_for_a_contact_that_runs_erlang(world):
    contact, other = await world.cluster(2)
    kernel_of(contact.node).serve(Atom(Feature.JOINED_CONTACTS.value), lambda channel, term: None)
    channel = kernel_of(other.node).channel(contact.name)
    channel.lacks |= {Feature.JOINED_CONTACTS}
    channel.is_python = False
    async with asyncio.timeout(1):
        assert await is_free(other)


@story
async def test_a_busy_contact_is_awaited_until_it_has_joined(world):
    contact = await joining_contact(world)
    client = await world.client(contact_nodes=[contact.name])
    contact.block(6)
    attempt = asyncio.create_task(is_free(client))
    await asyncio.sleep(7)
    world.heal()
    assert not await attempt


@pytest.mark.slow
@story
async def test_a_hung_contact_delays_a_lock_only_for_its_lease(world):
    contact, other, _ = await world.cluster(3)
    contact.block(30)
    async with asyncio.timeout(15):
        assert await is_free(other)


@story
async def test_a_client_without_a_cluster_gets_no_lock_and_waits_for_it_only_once(world):
    contact = await world.start("contact")
    client = await world.client(contact_nodes=[contact.name])
    await contact.stop()
    async with asyncio.timeout(11):
        assert not await is_free(client)
    async with asyncio.timeout(1):
        assert not await is_free(client)


async def replace(world, old, contact, how):
    """Restart a member, or start another one in its place. Return the host that runs."""
    if how == "kill":
        old.kill()
    else:
        await old.stop()
    new = world.host(f"new-{old.name.partition('@')[0]}") if how == "rename" else old
    await new.start(contact_nodes=[contact.name])
    await world.until(lambda: new.node.ready)
    await asyncio.sleep(3)  # The client notices a kill within two seconds.
    return new


@pytest.mark.slow
@pytest.mark.parametrize("how", ["stop", "kill", "rename"])
@story
async def test_the_lock_of_a_client_outlasts_a_rolling_update(world, how):
    one, other = await world.cluster(2)
    client = await world.client(contact_nodes=[one.name, other.name])
    done = asyncio.Event()

    async def hold():
        async with client.node.global_.trans(("printer", self_pid())):
            await done.wait()
        await asyncio.Future()  # Its end would free a forgotten lock.

    await client.run(spawn, hold)
    await asyncio.sleep(1)
    one = await replace(world, one, other, how)
    other = await replace(world, other, one, how)
    assert not await is_free(one) and not await is_free(other)
    await client.run(done.set)
    await asyncio.sleep(1)
    assert await is_free(one)


@pytest.mark.slow
@story
async def test_a_client_sets_its_lock_on_a_distant_member_that_restarts_before_its_end_is_noticed(world):
    contact, *others = await world.cluster(4)
    client = await world.client(contact_nodes=[contact.name])
    await holder_on(client)
    distant = next(host for host in others if host.name not in client.node.active_view())
    await replace(world, distant, contact, "kill")
    assert not await distant.run(distant.node.global_.set_lock, ("printer", 1), [distant.name], 0)


@story
async def test_a_client_sets_its_lock_again_when_its_only_member_returns(world):
    member = await world.start("member")
    client = await world.client(contact_nodes=[member.name])

    async def hold():  # Unlike the block of `trans`, it can't be told of a loss.
        await client.node.global_.set_lock(("printer", self_pid()))
        await asyncio.Future()

    holder = await client.run(spawn, hold)
    await asyncio.sleep(1)
    await member.restart()
    await asyncio.sleep(3)
    assert warnings_of(world, "no member holds the lock")
    assert not await is_free(member)
    await client.run(exit, holder, "kill")
    await member.restart()
    await asyncio.sleep(3)
    assert await is_free(member)


@story
async def test_a_client_sets_its_lock_on_a_new_member_where_a_rival_was_first(world):
    old, new = await world.start("old"), await world.start("new")
    client = await world.client(contact_nodes=[old.name])
    await holder_on(client)
    rival = await holder_on(new)
    await new.run(new.node.join, old.name)
    await asyncio.sleep(3)
    await new.run(exit, rival, "kill")
    await asyncio.sleep(2)
    await old.stop()
    assert not await is_free(new)


@pytest.mark.slow
@story
async def test_a_new_member_gets_no_lock_that_a_client_has_freed_or_has_set_on_chosen_nodes(world):
    old = await world.start("old")
    client = await world.client(contact_nodes=[old.name])

    async def hold():
        locks = client.node.global_
        await locks.set_lock(("printer", 1))
        await locks.del_lock(("printer", 1))
        await locks.set_lock(("printer", 1), [old.name])
        await asyncio.Future()

    await client.run(spawn, hold)
    await asyncio.sleep(1)
    new = await world.start("new", contact_nodes=[old.name])
    await asyncio.sleep(2)
    assert await new.run(new.node.global_.set_lock, ("printer", 2), [new.name], 0)


@story
async def test_a_hung_member_delays_a_lock_for_its_lease_and_keeps_nothing(world):
    one, _, hung = await world.cluster(3)
    hung.block(30)

    async def use():
        for timeout in (15, 1):
            async with asyncio.timeout(timeout), one.node.global_.trans(("printer", 1)):
                pass
        await asyncio.sleep(30)
        return await one.node.global_.set_lock(("printer", 2), [hung.name], retries=0)

    assert await one.run(use)


@story
async def test_wrong_arguments_are_refused(world):
    host = await world.start("one")
    for error, *arguments in [
        (TypeError, "printer"),
        (EncodeError, ("printer", object())),
        (ValueError, (Atom("global"), 1)),
        (ValueError, (bytes(100_000), 1)),
        (TypeError, ("printer", 1), host.name),
        (ConfigError, ("printer", 1), ["nonsense"]),
        (ValueError, ("printer", 1), None, -1),
    ]:
        with pytest.raises(error):
            await host.run(host.node.global_.set_lock, *arguments)


@story
async def test_the_arguments_of_otp_get_advice(world):
    host = await world.start("one")
    with pytest.raises(TypeError, match=r"takes no function.*async with node.global_.trans\(lock\)"):
        host.node.global_.trans(("printer", 1), print)
    with pytest.raises(TypeError, match=r"nodes is a list of node names.*not 3"):
        await host.run(host.node.global_.set_lock, ("printer", 1), 3)
