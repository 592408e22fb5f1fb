"""Reminders on nodes that stop, fail and come back.

``TEST_SEEDS=50`` runs more random stories, and ``TEST_FIRST_SEED=1000`` others.
"""

import asyncio
import logging
from collections import Counter

import pytest

from barrel_p2p import NotConnected, StoreError, receive, spawn
from barrel_p2p.cluster.placement.rendezvous import partition
from barrel_p2p.cluster.reminders import copy, work
from barrel_p2p.cluster.reminders.absence import ALONE_S, REMEMBER_S, SILENT_S
from barrel_p2p.cluster.reminders.kinds import is_parked
from barrel_p2p.cluster.reminders.relay import MAX_PENDING
from barrel_p2p.cluster.reminders.runs import PER_TURN
from barrel_p2p.cluster.reminders.subscribers import SPARE
from barrel_p2p.replication.hlc import to_term
from barrel_p2p.replication.map_state import Put
from barrel_p2p.testing.world import World
from barrel_p2p.testing.world.world import GOOD_CLOCKS
from harness.internals import service_behind
from harness.logs import logged
from harness.replication.contents import keys_of, pairs_of
from harness.samples import seeds
from harness.stories import story

SEEDS = seeds(1)
KEYS = [f"invoice {number}" for number in range(12)]
DAY = 86_400


class Fired(Counter):
    """How often each key has fired. ``listen`` is the program of a node."""

    def __init__(self):
        super().__init__()
        self.tokens = set()

    def listen(self, node):
        async def listener():
            node.reminders.subscribe()
            while True:
                _, key, _, token = await receive()
                self[key] += 1
                self.tokens.add((key, token))

        spawn(listener)


def remind(host, keys, seconds):
    return host.run(lambda: asyncio.gather(*(host.node.reminders.remind_after(key, seconds) for key in keys)))


def stored(host):
    return service_behind(host.node.reminders).copy._state.map


# --- nodes that were away ---------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("writer", ["stops", "is killed", "is a client"])
def test_a_node_that_comes_back_after_the_tombstones_have_expired_repeats_nothing(writer):
    async def play(world):
        fired = Fired()
        away, *others = await world.cluster(3, fired.listen)
        await asyncio.sleep(5)
        host = await world.client(contact_nodes=[away.name]) if writer == "is a client" else away
        await remind(host, KEYS, 20)
        if host is not away:
            await host.stop()
        if writer != "stops":
            await asyncio.sleep(2)
            away.kill()
        await away.stop()
        await asyncio.sleep(2 * GOOD_CLOCKS.offset)  # The writers' clocks decide whether the cancel is the later write.
        await others[0].run(others[0].node.reminders.cancel, KEYS[0])
        await world.until(lambda: len(fired) == len(KEYS) - 1)
        for host in world.hosts.values():
            host.jump_clock(3 * DAY)
        await world.until(lambda: not any(stored(host).tombstones for host in others))
        await away.start()
        await asyncio.sleep(20)
        assert len(away.node.members()) == 3 and not stored(away)
        assert fired == Counter(KEYS[1:])

    World().play(play)


@pytest.mark.slow
@pytest.mark.parametrize("role", ["seed", "has contacts", "joins by hand"])
def test_a_node_that_starts_before_its_network_repeats_nothing(role):
    async def play(world):
        fired = Fired()
        seed, other = await world.cluster(2, fired.listen)
        away = {"seed": seed, "has contacts": other}.get(role) or await world.start("by_hand", fired.listen)
        stays = other if away is seed else seed
        if role == "joins by hand":
            await away.run(away.node.join, seed.name)
        await remind(away, KEYS, 10)
        await asyncio.sleep(2)
        away.power_off() if role == "has contacts" else await away.stop()
        await world.until(lambda: len(fired) == len(KEYS))
        away.unplug()
        await away.start()
        await remind(away, ["new"], 0)
        await asyncio.sleep(REMEMBER_S + 20 if role == "seed" else 2 * ALONE_S)
        assert len(logged(world, "can't be reached", logging.WARNING)) == 1
        await away.restart()
        await asyncio.sleep(2 * ALONE_S)
        away.plug_in()
        await asyncio.sleep(2)  # the join would share a dial that is about to time out
        await away.run(away.node.join, stays.name)
        await asyncio.sleep(15)
        assert fired == Counter([*KEYS, "new"]) and not stored(away)

    World().play(play)


@story
async def test_a_node_that_has_always_been_alone_does_not_wait(world):
    fired = Fired()
    host = await world.start("alone")
    await remind(host, KEYS, 0)
    await host.stop()
    host.unplug()
    await host.start(fired.listen)
    await world.until(lambda: fired == Counter(KEYS), within=7)


@pytest.mark.slow
@pytest.mark.parametrize("others, wait", [("come back", 0), ("have stopped", ALONE_S), ("are silent", SILENT_S)])
def test_reminders_fire_after_the_whole_cluster_has_ended(others, wait):
    async def play(world):
        fired = Fired()
        first, second = await world.cluster(2)
        await remind(first, KEYS, 0)
        await asyncio.sleep(1)
        second.power_off() if others == "are silent" else second.kill()
        first.kill()
        await first.start(fired.listen)
        if others == "come back":
            await second.start()
        await asyncio.sleep(wait - 1)
        assert not fired
        await world.until(lambda: fired == Counter(KEYS), within=10)

    World().play(play, limit=2 * SILENT_S)


@pytest.mark.slow
@story
async def test_a_node_forgets_members_that_left_long_ago(world):
    fired = Fired()
    stays, leaves = await world.cluster(2)
    await remind(stays, KEYS, 0)
    leaves.power_off()
    await asyncio.sleep(REMEMBER_S + 20)
    await stays.stop()
    await stays.start(fired.listen)
    await world.until(lambda: fired == Counter(KEYS), within=7)


# --- unread reminders -------------------------------------------------------------------------------------------------


async def read_some(node, count, then):
    node.reminders.subscribe()
    read = [(await receive())[1] for _ in range(count)]
    await asyncio.sleep(5)
    await then()
    return read


@pytest.mark.slow
@story
async def test_the_unread_reminders_of_a_subscriber_that_ends_fire_again(world):
    fired, keys = Fired(), range(3 * SPARE)
    host = await world.start("alone")
    reminders = host.node.reminders

    async def change_two():
        assert not stored(host)
        await reminders.cancel(keys[-1])
        await reminders.remind_after(keys[-2], DAY)
        reminders.unsubscribe()

    for key in keys:
        await remind(host, [key], 0)
    assert await host.run(read_some, host.node, 3, change_two) == [0, 1, 2]
    await host.run(fired.listen, host.node)
    await asyncio.sleep(5)
    assert fired == Counter(keys[3:-2]) and keys_of(stored(host)) == [keys[-2]]


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3])
def test_the_unread_reminders_of_a_node_that_stops_fire_again_with_their_tokens(size):
    async def play(world):
        fired, keys = Fired(), range(3 * PER_TURN)
        stops, *others = await world.cluster(size)
        await stops.run(lambda: spawn(read_some, stops.node, 0, asyncio.Event().wait))
        await remind(stops, keys, 10)
        tokens = {(key, value[2][1] << 32 | value[2][2]) for key, value in pairs_of(stored(stops))}
        await world.until(lambda: not stored(stops))
        await stops.stop()
        heir = others[0] if others else await stops.start()
        await heir.run(fired.listen, heir.node)
        await asyncio.sleep(15)
        assert fired == Counter(keys) and fired.tokens == tokens

    World().play(play)


# --- errors -----------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@story
async def test_a_failed_flush_is_an_error(world):
    host = await world.start("alone")
    host.disk.delay = 1
    written = remind(host, KEYS[:1], 60)
    await world.until(lambda: stored(host))
    host.disk.unreadable = True
    with pytest.raises(StoreError, match="could not flush"):
        await written


@story
async def test_a_client_loses_no_reminder_in_silence(world):
    fired = Fired()
    shop = await world.start("shop", fired.listen)
    client = await world.client()
    with pytest.raises(NotConnected, match="contact_nodes"):
        await remind(client, ["refused"], 0)
    assert await client.run(client.node.ping, shop.name)
    await remind(client, KEYS, 0)
    await client.stop()
    await world.until(lambda: fired == Counter(KEYS))
    assert not logged(world, "may lack entries", logging.WARNING)

    client = await world.client(contact_nodes=[shop.name])
    client.unplug()
    with pytest.raises(NotConnected, match="no member answers this client"):
        await remind(client, ["cut off"], 0)
    await client.stop()
    assert logged(world, "other nodes may lack entries of its reminders", logging.WARNING)


@story
async def test_a_client_with_a_copy_of_its_own_gets_the_error_of_the_members_disk(world):
    shop = await world.start("shop")
    client = await world.client(Fired().listen, contact_nodes=[shop.name])
    shop.fill_disk(60)
    with pytest.raises(StoreError, match="the disk of shop"):
        await remind(client, ["refused"], 100)


# --- clients ----------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@story
async def test_a_client_sets_and_cancels_reminders_without_a_copy(world):
    fired, handled = Fired(), []
    hosts = await world.cluster(3, fired.listen)
    await hosts[0].run(hosts[0].node.reminders.handle, "mail", lambda key, payload: handled.append(payload))
    await remind(hosts[0], KEYS, 20)
    client = await world.client(contact_nodes=[hosts[1].name])
    reminders = client.node.reminders
    await remind(client, range(3 * MAX_PENDING), 10)
    await client.run(reminders.cancel, KEYS[0])
    await client.run(reminders.remind_after, ("mail", 1), 10, {"to": "ann"})
    await asyncio.sleep(1)
    assert is_parked(stored(hosts[2]).entry(("mail", 1)))
    with pytest.raises(ValueError, match="more than 65536 bytes"):
        await client.run(reminders.remind_after, "large", 1, bytes(70_000))
    for host in hosts:
        stored(host)._max = len(stored(host))
    with pytest.raises(ValueError, match="too many reminders"):
        await remind(client, ["one more"], 1)
    await asyncio.sleep(30)
    assert fired == Counter([*KEYS[1:], *range(3 * MAX_PENDING)]) and handled == [{"to": "ann"}]
    assert not stored(client).tombstones and not stored(client)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["subscribes", "handles"])
def test_a_client_copies_the_reminders_when_it_begins_to_run_them(how):
    async def play(world):
        fired, keys = Fired(), [("mail", key) for key in KEYS]
        hosts = await world.cluster(2)
        client = await world.client(contact_nodes=[hosts[0].name])
        await remind(client, keys, 0)
        await asyncio.sleep(60)
        if how == "subscribes":
            await client.run(fired.listen, client.node)
        else:
            await client.run(client.node.reminders.handle, "mail", lambda key, _: fired.update([key]))
        await asyncio.sleep(20)
        assert fired == Counter(keys)

    World().play(play)


@pytest.mark.slow
@story
async def test_a_request_that_a_frozen_member_reads_late_does_not_undo_a_cancel(world):
    fired = Fired()
    hosts = await world.cluster(3, fired.listen)
    client = await world.client(contact_nodes=[hosts[0].name])
    await remind(client, ["first"], 30)
    frozen = world.hosts[service_behind(client.node.reminders)._relay._member]
    frozen.freeze(8)
    await remind(client, ["cancelled", "kept"], 30)
    await client.run(client.node.reminders.cancel, "cancelled")
    await asyncio.sleep(60)
    assert fired == Counter(["first", "kept"]) and not stored(client).tombstones


@pytest.mark.slow
@story
async def test_members_among_many_clients_still_repair_each_other(world):
    first, second = await world.cluster(2)
    for _ in range(8):
        await world.client(contact_nodes=[first.name, second.name])
    await asyncio.sleep(5)
    state = service_behind(first.node.reminders).copy._state
    state.write(Put("missed", (1 << 42, None, to_term(state.clock.last))), state.clock.last >> 32)  # no broadcast
    await world.until(lambda: keys_of(stored(second)) == ["missed"], within=70)


# --- costs ------------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@story
async def test_reminders_of_one_turn_share_their_broadcasts_and_each_copy_hashes_a_key_once(world, monkeypatch):
    done, hashed, messages = [], [], []
    keys = [("invoice", f"number {number}") for number in range(50)]
    hosts = await world.cluster(3, lambda node: node.reminders.handle("invoice", lambda key, _: done.append(key)))
    await asyncio.sleep(10)
    for module in (copy, work):
        monkeypatch.setattr(module, "partition", lambda key: hashed.append(key) or partition(key))
    world.links.tap = lambda sender, receiver, data: messages.append(data)

    await remind(hosts[0], keys, 0)
    await asyncio.sleep(0.9)  # Until the copies are compared.

    assert sorted(done) == sorted(keys)
    assert [hashed.count(key) for key in keys] == [len(hosts)] * len(keys)
    assert sum(b"number " in message for message in messages) < len(keys) / 2


# --- random stories ---------------------------------------------------------------------------------------------------


async def churn(world, *, kills):
    """Set, contest and cancel reminders while disks fail, and nodes come and go. Return how often each one fired."""
    fired, rng, wanted = Fired(), world.rng, []

    def app(node):
        if int(node.name.partition("@")[0][-1]) % 3:
            fired.listen(node)

    async def write():
        for key in range(100):
            await asyncio.sleep(rng.uniform(0.2, 0.8))
            writers = rng.sample(steady, rng.choice([1, 2]))
            cancelled = key % 5 == 0
            seconds = 5 + rng.random() * 20 if cancelled else 0.5 + rng.random() ** 2 * 20
            await asyncio.gather(*(remind(host, [key], seconds) for host in writers))
            if cancelled:
                await asyncio.sleep(0.2)  # longer than two clocks differ
                host = rng.choice(steady)
                await host.run(host.node.reminders.cancel, key)
            else:
                wanted.append(key)

    async def come_and_go(host):
        for _ in range(3):
            await asyncio.sleep(rng.uniform(0, 12))
            if host.running and rng.random() < 0.5:
                seconds = rng.uniform(0, 6)
                host.fill_disk(seconds)
                await asyncio.sleep(seconds + 0.01)
            if host.running and rng.random() < 0.5:
                host.disk.flush_fails = True
                await asyncio.sleep(rng.uniform(0, 6))
                host.disk.flush_fails = False
            if host.running:
                host.kill() if kills and rng.random() < 0.6 else await host.stop()
                await asyncio.sleep(rng.choice([0, 1, 15]) * rng.random())
            await host.start(app, contact_nodes=[steady[0].name])

    seed, *steady, fourth = await world.cluster(4, app)
    await asyncio.gather(write(), *map(come_and_go, [seed, fourth, world.host("n5"), world.host("n6")]))
    await asyncio.sleep(45)
    assert sorted(fired) == wanted and len(fired.tokens) == len(wanted)
    return fired


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_each_reminder_fires_once_while_nodes_join_stop_and_restart(seed):
    fired = World(seed).play(lambda world: churn(world, kills=False))
    assert [key for key, count in fired.items() if count > 1] == []


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_each_reminder_fires_and_no_cancelled_one_while_nodes_are_killed(seed):
    World(seed).play(lambda world: churn(world, kills=True))
