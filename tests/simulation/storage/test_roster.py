"""How rosters are bootstrapped, shrink, split and meet, and what callers see meanwhile."""

import asyncio

import pytest

from barrel_p2p import GenServer, StateUnavailable, call, entity
from barrel_p2p.storage.contract import PARTS
from barrel_p2p.storage.embedded.compare import Interrupted, pull
from barrel_p2p.storage.embedded.service import EmbeddedStore
from barrel_p2p.storage.embedded.wire import List
from harness.internals import service_of
from harness.logs import logged, warnings_of
from harness.storage.histories import KIND, LEASE, Lines, is_settled, roster_of
from harness.stories import story

KEYS = [f"customer-{number}" for number in range(12)]


def lines(server=Lines, **options):
    return lambda node: node.entities.register(KIND, server, **options)


async def settled(world, hosts):
    await world.until(lambda: is_settled(hosts) and all(host.node.ready for host in hosts), 200)
    await world.until(lambda: len({host.node.entities.owner(KIND, KEYS[0]) for host in hosts}) == 1)
    await asyncio.sleep(2)
    return hosts


async def hosts_of(world, size, app=None):
    return await settled(world, await world.cluster(size, app or lines()))


async def ask(host, line, keys=KEYS, timeout=30):
    calls = [host.run(call, entity(KIND, key), line, timeout) for key in keys]
    return await asyncio.gather(*calls, return_exceptions=True)


async def unavailable(host, line=None, keys=KEYS):
    """The text of the error that each call gets within the default timeout."""
    errors = await ask(host, line, keys, timeout=5)
    assert [type(error) for error in errors] == [StateUnavailable] * len(keys)
    return str(errors[0])


def driver_of(host):
    return service_of(host.node, EmbeddedStore).kinds[KIND].driver


async def rows_on(host):
    file = driver_of(host).file
    return [row for row in (await host.run(file.perform, List(b"", bytes(range(256))))).rows if row.size]


# --- without a majority -----------------------------------------------------------------------------------------------


@pytest.mark.slow
@story
async def test_a_host_that_restores_the_majority_does_not_wait_for_one_that_died_long_ago(world):
    first, second, third = await hosts_of(world, 3)
    await ask(first, "before")
    second.kill()
    third.kill()
    await asyncio.sleep(3 * LEASE)
    await third.start(lines())
    await world.until(lambda: third.node.ready)
    assert await ask(first, None, timeout=5) == [["before"]] * len(KEYS)


@pytest.mark.slow
@story
async def test_a_new_client_is_told_of_hosts_that_died_before_it_came(world):
    alone, *others = await hosts_of(world, 3)
    await ask(alone, "before")
    for other in others:
        other.kill()
    await asyncio.sleep(3 * LEASE)
    client = await world.client(contact_nodes=(alone.name,))
    text = await unavailable(client)
    assert all(other.name in text.partition("Missing")[2] for other in others)


@pytest.mark.slow
@story
async def test_the_smaller_side_says_who_is_missing_and_answers_nothing_old(world):
    alone, *others = hosts = await hosts_of(world, 3)
    await ask(alone, "before")
    world.partition([alone], others)
    await asyncio.sleep(LEASE + 3)
    assert await ask(others[0], "meanwhile") == [["before", "meanwhile"]] * len(KEYS)
    for key in KEYS:  # some ran here before, and some didn't
        text = await unavailable(alone, keys=[key])
        assert all(other.name in text.partition("Missing")[2] for other in others) and "forget-host" in text
    world.heal()
    await settled(world, hosts)
    assert await ask(alone, None) == [["before", "meanwhile"]] * len(KEYS)


@pytest.mark.slow
@story
async def test_a_caller_with_time_waits_for_the_majority(world):
    first, *others = await hosts_of(world, 3)
    await ask(first, "before")
    for host in others:
        host.power_off()
    await asyncio.sleep(LEASE + 3)
    waiting = asyncio.ensure_future(ask(first, "patient", timeout=120))
    await asyncio.sleep(50)
    await others[0].start()
    assert await waiting == [["before", "patient"]] * len(KEYS)


@pytest.mark.slow
@story
async def test_a_save_that_finds_no_majority_ends_in_state_unavailable(world):
    first, *others = await hosts_of(world, 3)
    keys = [key for key in KEYS if first.node.entities.owner(KIND, key) == first.name]
    await ask(first, "before")
    world.partition([first], others)
    errors = await ask(first, "cut off", keys, timeout=None)
    assert all(isinstance(error, StateUnavailable) and others[0].name in str(error) for error in errors)


@pytest.mark.slow
@story
async def test_of_two_hosts_that_lose_sight_of_each_other_none_goes_on(world):
    one, other = hosts = await hosts_of(world, 2)
    await ask(one, "before")
    world.cut(one, other)
    await asyncio.sleep(90)
    await unavailable(one)
    await unavailable(other)
    world.heal()
    await settled(world, hosts)
    assert await ask(other, None) == [["before"]] * len(KEYS)


@pytest.mark.slow
@story
async def test_a_killed_host_of_two_does_not_go_on_alone_after_its_successor(world):
    one, other = hosts = await hosts_of(world, 2)
    await ask(one, "both")
    other.kill()
    await asyncio.sleep(3)
    assert await ask(one, "alone", timeout=5) == [["both", "alone"]] * len(KEYS)
    one.kill()
    await other.start()
    await asyncio.sleep(60)
    await unavailable(other)
    await one.start()
    await settled(world, hosts)
    assert await ask(other, None) == [["both", "alone"]] * len(KEYS)
    assert not logged(world, "two histories")


@pytest.mark.slow
@story
async def test_a_kind_that_has_never_saved_runs_on_each_side(world):
    alone, *others = await hosts_of(world, 3)
    await ask(alone, None)
    world.partition([alone], others)
    await asyncio.sleep(LEASE + 3)
    for host in (alone, others[0]):
        assert await ask(host, None, timeout=5) == [[]] * len(KEYS)
    assert await ask(others[0], "first save") == [["first save"]] * len(KEYS)
    await unavailable(alone, "would be a second history")
    world.heal()
    await settled(world, [alone, *others])
    assert await ask(alone, None) == [["first save"]] * len(KEYS)


class Echo(GenServer):
    async def init(self, key):
        pass

    async def handle_call(self, request, from_):
        return request


@story
async def test_a_kind_that_takes_no_state_needs_no_roster(world):
    host = await world.start("web", lines(Echo), contact_nodes=[world.host("absent").name])
    assert await ask(host, "hello") == ["hello"] * len(KEYS)
    assert roster_of(host) is None


# --- bootstrap --------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@story
async def test_a_new_host_bootstraps_nothing_while_a_contact_is_away(world):
    old, new = world.host("old"), world.host("new")
    await old.start(lines())
    await ask(old, "before")
    await old.stop()
    await new.start(lines(), contact_nodes=[old.name, new.name])
    await asyncio.sleep(60)
    assert old.name in await unavailable(new) and not new.node.ready
    await old.start()
    assert await ask(new, None, timeout=90) == [["before"]] * len(KEYS)


@pytest.mark.slow
@story
async def test_a_contact_that_hosts_nothing_remembers_that_there_are_states(world):
    contact = await world.start("contact")
    old = await world.start("old", lines(), contact_nodes=[contact.name])
    await ask(contact, "before")
    await asyncio.sleep(2)
    old.power_off()
    await contact.restart()
    new = await world.start("new", lines(), contact_nodes=[contact.name])
    await asyncio.sleep(30)
    assert old.name in await unavailable(new)
    await old.start()
    await settled(world, [old, new])
    assert await ask(contact, None) == [["before"]] * len(KEYS)


@pytest.mark.slow
@story
async def test_hosts_that_start_together_found_one_roster(world):
    hosts = [world.host(f"shop-{number}") for number in range(6)]
    await asyncio.gather(*(host.start(lines(), contact_nodes=[one.name for one in hosts]) for host in hosts))
    assert all(isinstance(answer, list) for answer in await ask(hosts[3], "first"))
    await settled(world, hosts)
    assert not logged(world, "another roster")


@story
async def test_a_host_keeps_its_states_under_another_name(world):
    old = await world.start("app@10.0.1.7", lines())
    await ask(old, "before")
    await old.stop()
    new = world.host("app@10.0.2.9")
    new.disk.restore(old.disk.backup())
    await new.start(lines())
    assert await ask(new, None, timeout=5) == [["before"]] * len(KEYS)


@pytest.mark.slow
@story
async def test_a_copy_of_a_data_directory_is_not_the_same_voter(world):
    first = await world.start("first", lines())
    await ask(first, "before")
    copy = world.host("copy")
    copy.disk.restore(first.disk.backup())
    await ask(first, "after")
    await copy.start(lines(), contact_nodes=[first.name])
    await settled(world, [first, copy])
    assert len(roster_of(first).present.members) == 2
    assert await ask(copy, None) == [["before", "after"]] * len(KEYS)


@pytest.mark.slow
@story
async def test_a_client_that_hosts_a_kind_does_not_vote(world):
    hosts = await hosts_of(world, 2)
    client = await world.client(lines(), contact_nodes=[hosts[0].name])
    await asyncio.sleep(5)
    assert await ask(client, "saved") == [["saved"]] * len(KEYS)
    assert client.node.entities.running(KIND) and is_settled(hosts) and client.node.ready


# --- two rosters ------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@story
async def test_two_rosters_that_meet_keep_all_states_or_name_them(world):
    one, other = hosts = [await world.start(name, lines(idle_timeout=1)) for name in ("one", "other")]
    await ask(one, "only here", KEYS[:4])
    await ask(other, "only there", KEYS[4:8])
    await ask(one, "here", KEYS[8:])
    await ask(other, "there", KEYS[8:])
    await ask(other, "there again", KEYS[8:])
    await asyncio.sleep(3)
    await one.run(one.node.join, other.name)
    await settled(world, hosts)
    assert await ask(one, None) == [["only here"]] * 4 + [["only there"]] * 4 + [["there", "there again"]] * 4
    reports = logged(world, "two histories")
    assert {key for key in KEYS if any(repr(key) in report for report in reports)} == set(KEYS[8:])


@pytest.mark.slow
@pytest.mark.parametrize("idle_timeout", [1, 300])
def test_serving_in_a_partition_logs_each_history_that_it_discards(idle_timeout):
    @story
    async def play(world):
        alone, *others = hosts = await hosts_of(world, 3, lines(on_partition="serve", idle_timeout=idle_timeout))
        await ask(alone, "before")
        world.partition([alone], others)
        await asyncio.sleep(LEASE + 3)
        assert await ask(alone, "here", KEYS[:8], 5) == [["before", "here"]] * 8
        assert await ask(others[0], "there", KEYS[4:], 5) == [["before", "there"]] * 8
        await asyncio.sleep(3)
        world.heal()
        await settled(world, hosts)
        await asyncio.sleep(LEASE)
        states = await ask(alone, None)
        assert states[:4] == [["before", "here"]] * 4 and states[8:] == [["before", "there"]] * 4
        assert all(state in (["before", "here"], ["before", "there"]) for state in states[4:8])
        reports = logged(world, "two histories")
        assert {key for key in KEYS if any(repr(key) in report for report in reports)} == set(KEYS[4:8])

    play()


# --- how many copies --------------------------------------------------------------------------------------------------


@pytest.mark.costly
@pytest.mark.slow
@story
async def test_of_many_hosts_five_hold_each_state_and_any_two_may_fail(world):
    first, *others = hosts = await hosts_of(world, 8)
    await ask(first, "before")
    await asyncio.sleep(1)
    assert sum([len(await rows_on(host)) for host in hosts]) == 5 * len(KEYS)
    for _ in range(2):  # the roster drops the dead, so two more may fail later
        for host in (others.pop(), others.pop()):
            host.power_off()
        await asyncio.sleep(2 * LEASE)
        assert await ask(first, None, timeout=5) == [["before"]] * len(KEYS)
    hosts += [await world.start(f"new-{number}", lines(), contact_nodes=[first.name]) for number in range(4)]
    living = await settled(world, [host for host in hosts if host.running])
    assert sum([len(await rows_on(host)) for host in living]) == 5 * len(KEYS)


@pytest.mark.costly
@pytest.mark.slow
@story
async def test_a_comparison_that_outlasts_a_step_brings_no_row_of_a_lost_partition_back(world):
    first, *others = hosts = await hosts_of(world, 5)
    await ask(first, "before")
    driver = driver_of(first)
    held_before = bytes(range(PARTS))
    hosts += [await world.start(f"new-{number}", lines(), contact_nodes=[first.name]) for number in range(3)]
    await settled(world, hosts)
    kept = await rows_on(first)
    assert len(kept) < len(KEYS)
    for other in others:
        with pytest.raises(Interrupted):
            await first.run(pull, driver, driver_of(other).machine.record.voter_id, held_before)
    assert await rows_on(first) == kept


@pytest.mark.slow
@story
async def test_a_repair_that_outlasts_a_step_brings_no_row_of_a_lost_partition_back(world):
    first, *_ = hosts = await hosts_of(world, 5)
    await ask(first, "before")
    held_before = {row.key for row in await rows_on(first)}
    hosts += [await world.start(f"new-{number}", lines(), contact_nodes=[first.name]) for number in range(3)]
    await settled(world, hosts)
    kept = await rows_on(first)
    assert len(kept) < len(held_before)
    file = driver_of(first).file
    file.damage.keys |= held_before  # as if the damage had been found just before the step
    file.damage.to_restore |= held_before
    await first.run(file.damage.found)
    await world.until(lambda: not file.damage.keys)
    assert await rows_on(first) == kept


@pytest.mark.slow
@story
async def test_copies_makes_a_save_wait_for_more_disks_that_answer(world):
    first, _, slow = await hosts_of(world, 3, lines(copies=3))
    keys = [key for key in KEYS if first.node.entities.owner(KIND, key) == first.name]
    await ask(first, None, keys)
    slow.disk.delay = 0.5
    await ask(first, "on three disks", keys)
    slow.power_off()
    await slow.start()
    assert len(await rows_on(slow)) == len(keys)
    slow.power_off()
    assert all(isinstance(answer, list) for answer in await ask(first, "on two", keys, 5))


# --- the last holder --------------------------------------------------------------------------------------------------


@story
async def test_the_last_holder_waits_for_a_successor(world):
    old, new = await world.cluster(2)
    await old.run(lines(), old.node)
    await ask(old, "before")
    stopping = asyncio.ensure_future(old.stop())
    await asyncio.sleep(3)
    await new.run(lines(), new.node)
    await stopping
    assert await ask(new, None, timeout=5) == [["before"]] * len(KEYS)
    assert not logged(world, "no other host has taken over")


@story
async def test_the_last_holder_says_that_it_keeps_the_states(world):
    old, _ = await world.cluster(2)
    await old.run(lines(), old.node)
    await ask(old, "before")
    await old.stop()
    assert len(logged(world, "no other host has taken over")) == 1


@pytest.mark.slow
@pytest.mark.parametrize("is_at_once", [True, False])
@story
async def test_a_full_stop_logs_no_warning_about_the_states(world, is_at_once):
    hosts = await hosts_of(world, 3)
    await ask(hosts[0], "before")
    for group in [hosts] if is_at_once else [[host] for host in hosts]:
        await asyncio.gather(*(host.stop() for host in group))
    assert not warnings_of(world, "saved states")


@pytest.mark.slow
@story
async def test_a_host_warns_if_the_hosts_that_stay_cannot_take_over(world):
    leaving, _, *killed = await hosts_of(world, 5)
    await ask(leaving, "before")
    for host in killed:
        host.kill()
    await asyncio.sleep(2 * LEASE)
    await leaving.stop()
    assert len(warnings_of(world, "no other host has taken over the saved states")) == 1


@pytest.mark.slow
@story
async def test_a_hand_over_sends_each_state_once(world):
    hosts = await hosts_of(world, 3, lines(idle_timeout=1))
    text, sent = "x" * 100_000, []
    await ask(hosts[0], text)
    await asyncio.sleep(3)
    world.links.tap = lambda sender, receiver, data: sent.append(len(data))
    new = await world.start("new", lines(), contact_nodes=[hosts[0].name])
    await settled(world, [*hosts, new])
    await hosts.pop().stop()
    assert len(text) * len(KEYS) < sum(sent) < len(text) * (len(KEYS) + 2)


# --- bad disks --------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("pause", [7.5, 9, 60])
@story
async def test_a_host_that_is_paused_in_a_write_does_not_blame_its_disk(world, pause):
    paused, *others = await hosts_of(world, 3, lines())
    await ask(paused, "before")
    paused.disk.delay = pause + 1  # Its thread is paused too.
    writing = asyncio.ensure_future(ask(others[0], "meanwhile", timeout=120))
    await asyncio.sleep(0.1)
    paused.disk.delay = 0
    paused.freeze(pause)
    await writing
    await asyncio.sleep(pause + 5)
    assert not logged(world, "has not answered for")


@pytest.mark.slow
@story
async def test_a_disk_that_hangs_holds_up_neither_calls_nor_a_stop(world):
    hanging, *others = hosts = await hosts_of(world, 4, lines(idle_timeout=1))
    await ask(hanging, "before")
    await asyncio.sleep(3)
    hanging.disk.delay = 600
    stopping = asyncio.ensure_future(hosts.pop().stop())
    assert await ask(others[0], "meanwhile", timeout=LEASE + 3) == [["before", "meanwhile"]] * len(KEYS)
    await asyncio.wait_for(stopping, 30)
    assert len(roster_of(others[0]).present.members) < 4 and logged(world, "has not answered for")


@pytest.mark.slow
@story
async def test_a_host_that_leaves_with_the_only_whole_copy_hands_it_over(world):
    damaged, lagging, whole = await hosts_of(world, 3, lines(idle_timeout=1))
    lagging.disk.full = True
    await ask(whole, "on two disks")
    await asyncio.sleep(3)
    lagging.disk.full = False
    await asyncio.sleep(3)
    for leaving, staying in ((whole, damaged), (damaged, whole)):  # whichever of them is the first source
        if roster_order(lagging, staying) < roster_order(lagging, leaving):
            break
    staying.disk.open[f"entities/{KIND}.db"].execute("UPDATE states SET data = data || x'00'")
    await leaving.stop()
    assert [row.is_damaged for row in await rows_on(lagging)] == [False] * len(KEYS)
    assert await ask(lagging, None) == [["on two disks"]] * len(KEYS)
    assert [row.is_damaged for row in await rows_on(staying)] == [False] * len(KEYS)


def roster_order(host, source):
    """A host copies from its sources in this order."""
    own, other = (service_of(one.node, EmbeddedStore).kinds[KIND].machine.record.voter_id for one in (host, source))
    return own ^ other


@pytest.mark.slow
@story
async def test_after_a_timeout_calls_wait_for_the_successor_of_a_blocked_host(world):
    caller, blocked, _ = await hosts_of(world, 3)
    keys = [key for key in KEYS if caller.node.entities.owner(KIND, key) == blocked.name]
    await ask(caller, "before", keys)
    blocked.block(60)
    await ask(caller, None, keys, timeout=5)
    assert await ask(caller, "later", keys, timeout=LEASE) == [["before", "later"]] * len(keys)
