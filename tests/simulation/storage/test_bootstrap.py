"""Empty is not the same as new: when hosts bootstrap a roster, and how members find a contact with an empty disk."""

import asyncio
from functools import partial

import pytest

from barrel_p2p import Refused, StateUnavailable, StoreError, call, entity
from barrel_p2p.distribution.connect.connections import Connections
from barrel_p2p.membership.joining.redials import MAX_DIALLERS
from barrel_p2p.storage.embedded import wire
from barrel_p2p.storage.embedded.roster.messages import Hello
from barrel_p2p.storage.embedded.service import EmbeddedStore
from barrel_p2p.testing.world import World
from harness.internals import service_of
from harness.logs import logged
from harness.storage.histories import KIND, Lines, app, is_settled, roster_of, store_of
from harness.stories import story

KEYS = [f"customer-{number}" for number in range(6)]


async def ask(host, line, timeout=5):
    calls = [host.run(call, entity(KIND, key), line, timeout) for key in KEYS]
    return await asyncio.gather(*calls, return_exceptions=True)


def agree_on_owner(hosts, key):
    return len({host.node.entities.owner(KIND, key) for host in hosts}) == 1


async def seed_and_hosts(world, *, seed_app=None, **options):
    seed = world.host("seed")
    await seed.start(seed_app, contact_nodes=[seed.name], **options)
    return seed, [await world.start(f"old{number}", app, contact_nodes=[seed.name], **options) for number in range(3)]


# --- a contact that returns empty -------------------------------------------------------------------------------------


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize("seed_app", [None, app], ids=["the seed hosts nothing", "the seed is a host"])
@pytest.mark.parametrize(("end", "away"), [("stop", 0), ("stop", 22), ("kill", 3), ("kill", 130), ("power_off", 40)])
def test_a_new_host_behind_an_empty_seed_finds_the_saved_states(end, away, seed_app):
    async def replace_seed(world):
        seed, old = await seed_and_hosts(world, seed_app=seed_app)
        assert await ask(old[0], "before") == [["before"]] * len(KEYS)
        await asyncio.sleep(5)
        await (seed.stop() if end == "stop" else asyncio.sleep(0, getattr(seed, end)()))
        seed.disk.wipe()
        await asyncio.sleep(away)
        await seed.start()
        new = await world.start("new", app, contact_nodes=[seed.name])
        for key, answer in zip(KEYS, await ask(new, "during", timeout=30), strict=True):
            if "StaleEpoch" in str(answer):  # Until both groups agree on its owner, each may take the key.
                await world.until(partial(agree_on_owner, [new, *old], key))
                answer = await new.run(call, entity(KIND, key), "during")
            assert answer == ["before", "during"]
        assert not logged(world, "another roster")

    World().play(replace_seed)


@pytest.mark.slow
@story
async def test_hosts_that_have_restarted_without_their_seed_find_it_too(world):
    seed, old = await seed_and_hosts(world)
    await ask(old[0], "before")
    for host in (seed, *old):
        host.kill()
    seed.disk.wipe()
    for host in old:
        await host.start()
    await asyncio.sleep(100)
    await seed.start()
    new = await world.start("new", app, contact_nodes=[seed.name])
    assert await ask(new, None, timeout=30) == [["before"]] * len(KEYS)


@pytest.mark.costly
@pytest.mark.slow
@story
async def test_a_large_cluster_finds_its_seed_with_as_few_dials_as_a_small_one(world):
    seed, *members = await world.cluster(2 * MAX_DIALLERS + 5)
    await seed.stop()
    seed.disk.wipe()
    await asyncio.sleep(5)
    dials, attempt = [], Connections._attempt
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Connections, "_attempt", lambda *args: (dials.append(args[1]), attempt(*args)))
        await asyncio.sleep(10)
    assert 3 * 10 < dials.count(seed.name) < 10 * 10
    await seed.start()
    await world.until(lambda: len(seed.node.members()) > len(members), within=2.5)


@pytest.mark.slow
@story
async def test_the_first_call_of_a_new_cluster_succeeds_within_the_default_timeout(world):
    _, hosts = await seed_and_hosts(world)
    assert await ask(hosts[0], "first") == [["first"]] * len(KEYS)


@pytest.mark.slow
@story
async def test_nodes_without_contacts_found_a_roster_without_that_wait(world):
    lone, joined = await world.start("lone", app), await world.start("joined")
    await world.until(lambda: roster_of(lone), within=0.5)
    await joined.run(joined.node.join, (await world.start("other")).name)
    await joined.run(app, joined.node)
    await world.until(lambda: is_settled([joined]), within=1.6)


# --- a partition while the hosts are bootstrapping --------------------------------------------------------------------


async def new_hosts(world, size, **options):
    hosts = [world.host(f"orders-{number}") for number in range(size)]
    for host in hosts:
        await host.start(app, contact_nodes=[one.name for one in hosts], **options)
    return hosts


async def until_one_bootstraps(hosts):
    while not any(service_of(host.node, EmbeddedStore).kinds[KIND].machine._bootstrapping for host in hosts):  # noqa: ASYNC110
        await asyncio.sleep(0.001)


async def only_a_majority_saves(world, hosts, split):
    world.partition(hosts[:split], hosts[split:])
    sides = {"left": hosts[:split], "right": hosts[split:]}
    answers = await asyncio.gather(*(ask(side[0], name, timeout=25) for name, side in sides.items()))
    saved = [name for name, side in sides.items() if 2 * len(side) > len(hosts)]
    for name, some in zip(sides, answers, strict=True):
        assert all(one == saved if name in saved else isinstance(one, StateUnavailable) for one in some)
    world.heal()
    await world.until(lambda: is_settled(hosts) and all(len(host.node.members()) == len(hosts) for host in hosts))
    assert not saved or await ask(hosts[0], None, timeout=25) == [saved] * len(KEYS)
    assert not logged(world, "two histories")


@pytest.mark.slow
@pytest.mark.parametrize(("size", "split"), [(2, 1), (3, 1), (3, 2)])
@pytest.mark.parametrize("seconds", [0.3, 2.0, None], ids=["as members", "as hosts", "as the roster is written"])
@story
async def test_a_new_cluster_that_splits_has_one_history(world, size, split, seconds):
    hosts = await new_hosts(world, size)
    await (until_one_bootstraps(hosts) if seconds is None else asyncio.sleep(seconds))
    await only_a_majority_saves(world, hosts, split)


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [0.3, 2.0])
@pytest.mark.parametrize("end", ["stop", "kill"])
@story
async def test_a_first_host_that_is_known_to_have_ended_holds_nobody_up(world, end, seconds):
    ended, other = await new_hosts(world, 2)
    await asyncio.sleep(seconds)
    await (ended.stop() if end == "stop" else asyncio.sleep(0, ended.kill()))
    assert await ask(other, "first", timeout=20) == [["first"]] * len(KEYS)


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [0.3, None])
@story
async def test_a_first_host_of_two_that_is_lost_is_named_and_can_be_forgotten(world, seconds):
    first, lost = hosts = await new_hosts(world, 2)
    await (until_one_bootstraps(hosts) if seconds is None else asyncio.sleep(seconds))
    lost.power_off()
    assert all(f"has lost {lost.name}" in str(error) for error in await ask(first, None, timeout=14))
    forgotten = await first.run(first.node.entities.forget_host, KIND, accept_loss=True)
    assert forgotten.hosts == (lost.name,)
    assert await ask(first, "first") == [["first"]] * len(KEYS)


@pytest.mark.slow
@story
async def test_members_that_a_host_hears_of_but_cannot_dial_hold_it_up_only_briefly(world):
    seed, *members = await world.cluster(4)
    world.partition([host := world.host("host")], members)
    await host.start(app, contact_nodes=[seed.name])
    assert await ask(host, "first", timeout=30) == [["first"]] * len(KEYS)


# --- auto_init=False --------------------------------------------------------------------------------------------------


async def asks_for_init(host):
    errors = await ask(host, "too early")
    return all(isinstance(error, StateUnavailable) and "barrel entities init" in str(error) for error in errors)


async def later_kind_works(host):
    await host.run(host.node.entities.register, "later", Lines)
    return await host.run(call, entity("later", "key"), "line", 5) == ["line"]


@pytest.mark.slow
@story
async def test_no_roster_is_bootstrapped_until_somebody_runs_init(world):
    seed, hosts = await seed_and_hosts(world, auto_init=False)
    await asyncio.sleep(30)
    assert await asks_for_init(hosts[1])
    assert not any(roster_of(host) or host.node.ready for host in hosts)
    first, *later = logged(world, "barrel entities init")
    assert "no state" in first and len(later) == len(hosts) and all("is not ready" in one for one in later)
    with pytest.raises(Refused, match="barrel entities init"):
        await hosts[0].run(hosts[0].node.entities.forget_host, KIND, accept_loss=True)
    assert await seed.run(seed.node.entities.init) is True
    assert await ask(hosts[1], "first") == [["first"]] * len(KEYS)
    assert await hosts[2].run(hosts[2].node.entities.init) is False
    await world.until(lambda: all(host.node.ready for host in hosts))


@pytest.mark.slow
@story
async def test_a_host_that_serves_in_a_partition_waits_for_init_too(world):
    host = await world.start(
        "a", lambda node: node.entities.register(KIND, Lines, on_partition="serve"), auto_init=False
    )
    assert await asks_for_init(host)


@pytest.mark.slow
@story
async def test_init_outlives_a_power_failure_and_the_node_that_ran_it(world):
    first = await world.start("first", auto_init=False)
    await first.run(first.node.entities.init)
    first.power_off()
    await first.start()
    second = await world.start("second", contact_nodes=[first.name])
    await asyncio.sleep(2)
    await first.stop()
    await second.restart(contact_nodes=[])
    assert await later_kind_works(await world.start("third", contact_nodes=[second.name], auto_init=False))


@pytest.mark.slow
@pytest.mark.parametrize("line", [None, "saved"])
@story
async def test_a_cluster_that_has_a_roster_needs_no_init(world, line):
    old = await world.start("old", app)
    await ask(old, line)
    await old.restart(auto_init=False)
    assert await later_kind_works(await world.start("new", contact_nodes=[old.name], auto_init=False))


@pytest.mark.slow
@story
async def test_empty_nodes_behind_a_partition_found_nothing(world):
    seed, old = await seed_and_hosts(world, seed_app=app, auto_init=False)
    await seed.run(seed.node.entities.init)
    await ask(old[0], "before")
    await seed.stop()
    seed.disk.wipe()
    world.partition([seed, new := world.host("new")], old)
    await seed.start()
    await new.start(app, contact_nodes=[seed.name], auto_init=False)
    await asyncio.sleep(100)
    assert await asks_for_init(new)
    world.heal()
    assert await ask(new, None, timeout=30) == [["before"]] * len(KEYS)
    assert not logged(world, "another roster")


@pytest.mark.slow
@story
async def test_a_host_that_has_an_id_sends_it_with_the_news_of_a_save(world, monkeypatch):
    """After a partition, a host with another id would take that save for its own cluster's, and stay apart for good."""
    sent = []
    encode = wire.encode
    monkeypatch.setattr(wire, "encode", lambda message: sent.append(message) or encode(message))
    hosts = await new_hosts(world, 3, auto_init=False)
    await asyncio.sleep(5)
    await hosts[0].run(hosts[0].node.entities.init)
    await world.until(lambda: all(service_of(host.node, EmbeddedStore).known.cluster.value for host in hosts))
    assert await ask(hosts[0], "first", timeout=25) == [["first"]] * len(KEYS)
    ids = {message.cluster for message in sent if isinstance(message, Hello) and message.status.has_saved}
    assert ids == {service_of(hosts[0].node, EmbeddedStore).known.cluster.final_value}


@pytest.mark.slow
@story
async def test_a_partition_just_after_init_leaves_one_history(world):
    hosts = await new_hosts(world, 3, auto_init=False)
    await asyncio.sleep(5)
    world.partition(hosts[:1], hosts[1:])
    for host in hosts[:2]:
        await host.run(host.node.entities.init)
    await only_a_majority_saves(world, hosts, 1)


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [0.03, 0.08, 0.5])
@story
async def test_an_empty_host_that_is_cut_off_while_it_joins_begins_no_second_history(world, seconds):
    seed, old = await seed_and_hosts(world, auto_init=False)
    await seed.run(seed.node.entities.init)
    await ask(old[0], "before")
    new = await world.start("new", app, contact_nodes=[seed.name], auto_init=False)
    await asyncio.sleep(seconds)
    world.partition([new], [seed, *old])
    assert all(isinstance(error, StateUnavailable) for error in await ask(new, None, timeout=25))


@pytest.mark.slow
@story
async def test_a_member_that_has_heard_of_saved_states_needs_no_init(world):
    seed, old = await seed_and_hosts(world)
    await ask(old[0], "before")
    await asyncio.sleep(1)
    await asyncio.gather(*(host.stop() for host in old))
    assert await later_kind_works(await seed.restart(auto_init=False))


@story
async def test_init_says_when_the_disk_has_refused_it(world):
    host = await world.start("host", auto_init=False)
    host.disk.full = True
    with pytest.raises(StoreError):
        await host.run(host.node.entities.init)
    host.disk.full = False
    await host.run(host.node.entities.init)
    host.power_off()
    assert await later_kind_works(await host.start())


@story
async def test_another_node_runs_init_only_as_an_admin(world):
    host = await world.start("host", app, auto_init=False, admin_nodes=[(ops := world.host("ops")).name])
    client = await world.client(contact_nodes=[host.name])
    with pytest.raises(Refused, match="admin_nodes"):
        await client.run(client.node.entities.init)
    assert await asks_for_init(host)
    await ops.start()
    assert await ops.run(ops.node.entities.init, through=host.name)
    assert await ask(host, "first") == [["first"]] * len(KEYS)


# --- clients ----------------------------------------------------------------------------------------------------------


@story
async def test_the_last_host_does_not_leave_its_states_to_a_client(world):
    host = await world.start("host", app)
    client = await world.client(app, contact_nodes=[host.name])
    await ask(client, "tea")
    await host.stop()
    await asyncio.sleep(30)
    assert all(isinstance(error, StateUnavailable) for error in await ask(client, "milk"))
    await client.stop()
    await host.start()
    assert await ask(host, "jam", 30) == [["tea", "jam"]] * len(KEYS)


@story
async def test_a_client_beside_another_host_does_not_warn(world):
    host = await world.start("host", app)
    client = await world.client(app, contact_nodes=[host.name])
    await ask(client, "tea")
    await asyncio.sleep(5)
    await client.stop()
    assert not logged(world, "no lasting disk") and not logged(world, "A client's copy")


# --- the first voters -------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("sign", ["ready", "saved"])
@pytest.mark.parametrize("seed", range(3))
def test_three_new_hosts_survive_their_creator_from_the_first_sign_of_life(seed, sign):
    async def lose_creator(world):
        creator, *others = hosts = [world.host(f"shop-{number}") for number in range(3)]
        for host in hosts:
            host.disk.delay = 0.0 if host is creator else 0.05
            await host.start(app, contact_nodes=[other.name for other in hosts])
        if sign == "saved":
            store = store_of(creator)
            claim, _ = await creator.run(store.take, KIND, b"key")
            await creator.run(store.write, claim, b"first")
        else:
            while not all(host.node.ready for host in others):  # noqa: ASYNC110
                await asyncio.sleep(0.001)
        creator.power_off()
        assert await ask(others[0], "after", timeout=30) == [["after"]] * len(KEYS)
        assert await others[1].run(store_of(others[1]).read, KIND, b"key") == (b"first" if sign == "saved" else None)

    World(seed).play(lose_creator)


@pytest.mark.slow
def test_hosts_that_register_together_save_before_a_second_has_passed():
    """The slower ones are still opening their files when the first inquiry comes."""

    async def register_and_save(world):
        hosts = await world.cluster(3)
        await asyncio.sleep(10)
        for host in hosts[1:]:
            host.disk.delay = 0.01
        began = world.now
        await asyncio.gather(*(host.run(app, host.node) for host in hosts))
        assert await ask(hosts[0], "first") == [["first"]] * len(KEYS)
        assert world.now - began < 0.9

    World().play(register_and_save)
