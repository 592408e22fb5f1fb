from __future__ import annotations

import asyncio
import itertools
import shutil
import time
from contextlib import ExitStack
from functools import partial

import pytest

from barrel_p2p import CallError, CallTimeout, GenServer, NodeDown, StateUnavailable, call, entity, is_alive, self_pid
from barrel_p2p.testing.world.connection import SimulatedConnection
from guarantees import program
from guarantees.hosts import LEASE_S, each, until
from guarantees.program import KIND, ask_entities, host_entities
from guarantees.promises import holds, promise
from harness.erlang.nodes import Epmd
from harness.names import STATES, many
from harness.stories import story
from harness.waiting import within

pytestmark = pytest.mark.slow

KEYS = many(34)
FEW_KEYS = KEYS[:8]


async def all_host(hosts, *callers):
    """Wait until all nodes agree on the owners, and each host owns a key and is in the roster."""

    async def agreed():
        first, *others = await each([*hosts, *callers], program.entity_owners, KEYS)
        return set(first) == {host.name for host in hosts} and all(other == first for other in others)

    async def all_vote():
        rosters = await each(hosts, "entities.hosts", KIND)
        return all({one.name for one in roster if one.votes} >= {host.name for host in hosts} for roster in rosters)

    await until(agreed)
    await until(all_vote)


async def keys_of(host, asked):
    return [
        key for key, owner in zip(KEYS, await asked.do(program.entity_owners, KEYS), strict=True) if owner == host.name
    ]


async def add(caller, line, keys=KEYS):
    answers = await caller.do(ask_entities, keys, ("add", line))
    assert all(isinstance(lines, list) for lines in answers), answers


async def read(caller, keys=KEYS):
    """The lines of each entity. Reading is idempotent, so a call that fails is repeated."""
    states = []

    async def all_answer():
        states[:] = await caller.do(ask_entities, keys, "read", 15)
        return all(isinstance(lines, list) for lines in states)

    await until(all_answer)
    return states


@promise("entities", "one-process", "at-most-once", "order", "changing-pid", "speed")
@pytest.mark.machines(4)
async def test_entities_move_under_load_while_a_host_joins_and_another_stops(site):
    caller = await site.start(0)
    hosts = [await site.start(machine, host_entities) for machine in (1, 2)]
    await all_host(hosts, caller)
    pids, *others = await each([caller, *hosts], ask_entities, KEYS, "pid")  # all ask first
    assert all(other == pids for other in others)
    assert sum(len(host.heard["started"]) for host in hosts) == len(KEYS)

    owner, costs = pids[0].node, []
    for pid in (pids[0], None):
        before = await caller.do(program.sent_to, owner)
        await caller.do(program.call_often, KEYS[0], 500, pid)
        costs.append(await caller.do(program.sent_to, owner) - before)
    assert 500 <= costs[1] < costs[0] + 250, "a call by key takes no more messages than a call of the pid"

    await caller.do(program.watch, pids)
    casting = asyncio.create_task(caller.do(program.cast_until_resumed, KEYS))
    hosts.append(await site.start(3, host_entities))
    await all_host(hosts, caller)
    await until(lambda: hosts[2].heard["started"])
    await hosts[0].stop()
    await all_host(hosts[1:], caller)
    await caller.do(program.resume)
    count, states = await casting
    if any(host.heard["hung"] for host in (caller, *hosts)):  # then the page promises no order
        await caller.do(ask_entities, KEYS, "pid")
        states = [sorted(lines) for lines in await read(caller)]
    assert states == [list(range(count))] * len(KEYS)

    now = await caller.do(ask_entities, KEYS, "pid")
    moved = {old for old, new in zip(pids, now, strict=True) if old != new}
    assert moved >= {pid for pid in pids if pid.node == hosts[0].name}
    await until(lambda: {pid for _, pid, _ in caller.heard["signal"]} >= moved)
    assert {reason for _, _, reason in caller.heard["signal"]} == {"noproc"}


@promise("entities", "at-most-once", "durable-saves")
@pytest.mark.machines(4)
async def test_calls_and_saves_when_processes_and_a_host_are_killed(site):
    caller = await site.start(0)
    for _, error, text in await caller.do(ask_entities, KEYS, ("add", "before any host"), 0.5):
        assert issubclass(error, CallTimeout) and "not sent" in text
    hosts = [await site.start(machine, host_entities) for machine in (1, 2, 3)]
    await all_host(hosts, caller)
    history = STATES["history"]
    await add(caller, history)

    for pid in await caller.do(ask_entities, KEYS, "pid"):  # the caller still remembers these
        await next(host for host in hosts if host.name == pid.node).do(program.end, pid)
    await add(caller, "after a crash")

    victim = hosts[0]
    keys = await keys_of(victim, caller)
    calls = asyncio.create_task(caller.do(ask_entities, keys, ("add and hang", "unanswered")))
    await until(lambda: len(victim.heard["waiting"]) == len(keys))
    await victim.kill()
    for _, error, _ in await calls:
        assert error in (NodeDown, CallError)
    await add(caller, "after the kill")
    assert await read(caller) == [
        [history, "after a crash", *(["unanswered"] if key in keys else []), "after the kill"] for key in KEYS
    ]


@promise("entities", "one-history")
@pytest.mark.machines(3)
async def test_a_host_with_a_blocked_event_loop_forks_no_history(site, tmp_path):
    one, blocked, other = hosts = await site.cluster(3, host_entities)
    await all_host(hosts)
    keys = await keys_of(blocked, one)
    await add(one, "first", keys)

    release = tmp_path / "release"
    blocking = asyncio.create_task(blocked.do(program.block, release))
    await until(lambda: blocked.heard["blocked"])
    second = asyncio.create_task(one.do(ask_entities, keys, ("add", "second")))

    async def taken_over():
        return not await keys_of(blocked, other)

    await within(2 * LEASE_S, taken_over)
    third = asyncio.create_task(other.do(ask_entities, keys, ("add later", "third")))
    await within(LEASE_S, lambda: len(one.heard["waiting"] + other.heard["waiting"]) == len(keys))
    assert blocked.name in await one.do("nodes")
    release.touch()
    await blocking
    await asyncio.wait([second], timeout=LEASE_S)
    await each(hosts, program.resume)

    answers = zip(await second, await third, strict=True)
    forks = sum(pair == (["first", "second"], ["first", "third"]) for pair in answers)
    holds(not forks, f"two processes saved and answered for {forks} of {len(keys)} keys")


@promise("entities", "one-process")
@promise("election", "one-leader")
async def test_a_large_message_on_a_slow_link_doubles_no_entity_and_no_leader(site):
    sender, receiver = hosts = await site.cluster(2)
    await each(hosts, host_entities, always=KEYS)
    await each(hosts, program.stand, ["nightly report"])
    await all_host(hosts)

    async def doubles():
        here, there = await each(hosts, "entities.running", KIND)
        return len(set(here) & set(there)), await each(hosts, "election.is_leader", "nightly report")

    async def settled():
        return await doubles() == (0, [True, False])

    await until(settled)
    site.throttle(sender, "8mbit")
    await sender.do(program.start_sender, await receiver.do(program.start_reader), [20_000_000])
    while not receiver.heard["read"]:
        twice, leaders = await doubles()
        assert await receiver.do("nodes") == [sender.name]
        holds(not twice and sum(leaders) < 2, f"{twice} entities run on both nodes, and {sum(leaders)} nodes lead")
        await asyncio.sleep(0.2)


async def try_to_add(caller, line, acknowledged, timeout):
    """A call may fail while hosts are missing. Note the keys whose save has returned."""
    for saved, answer in zip(acknowledged, await caller.do(ask_entities, KEYS, ("add", line), timeout), strict=True):
        if isinstance(answer, list):
            saved.append(line)


async def nothing_is_lost(caller, acknowledged):
    lost = sum(not set(saved) <= set(lines) for saved, lines in zip(acknowledged, await read(caller), strict=True))
    holds(not lost, f"{lost} of {len(KEYS)} entities have lost a save that had returned")


async def out_of_reach(caller, *missing):
    """Wait until each call says which hosts are missing. No call may get an answer meanwhile."""

    async def all_say_so():
        answers = await caller.do(ask_entities, KEYS, "read", 2)
        holds(not any(isinstance(answer, list) for answer in answers), f"{caller.name} answers without a majority")
        return all(
            error is StateUnavailable and all(host.name in text for host in missing) for _, error, text in answers
        )

    await until(all_say_so)


@promise("entities", "durable-saves")
@pytest.mark.machines(3)
async def test_the_contact_node_may_die_and_restart(site):
    seed, *others = hosts = await site.cluster(3, host_entities)
    await all_host(hosts)
    await add(others[0], "before")
    await seed.kill()
    await all_host(others)
    await read(others[0])
    await add(others[0], "meanwhile")
    acknowledged = [["before", "meanwhile"] for _ in KEYS]

    site.split([seed], others)  # the others are slow to find it again; their retries come seconds apart
    seed = await site.start(0, host_entities)
    await try_to_add(seed, "after", acknowledged, 5)
    site.heal()
    # A join would share the dial that began during the split, whose next packet is due only at its timeout.
    await until(lambda: seed.do("ping", others[0].name))
    await seed.do("join", others[0].name)
    await all_host([seed, *others])
    await nothing_is_lost(others[0], acknowledged)


@promise("entities", "durable-saves", "unknown-is-not-empty")
@pytest.mark.machines(3)
async def test_the_host_that_stopped_first_starts_first_and_waits_for_the_last(site):
    hosts = await site.cluster(3, host_entities)
    await all_host(hosts)
    for host in hosts:
        await add(host, host.name)
        await host.stop()

    first = await site.start(0, host_entities)
    await out_of_reach(first)
    for machine in (1, 2):
        await site.start(machine, host_entities)
    assert await read(first) == [[host.name for host in hosts]] * len(KEYS)


@promise("entities", "unknown-is-not-empty", "lost-disks")
@pytest.mark.machines(3)
async def test_a_host_waits_for_two_lost_disks_until_an_operator_forgets_them(site):
    survivor, *victims = hosts = await site.cluster(3, host_entities)
    await all_host(hosts)
    await add(survivor, "before")
    for host in hosts:
        host.freeze()
    await asyncio.gather(*(host.kill() for host in hosts))
    for victim in victims:
        shutil.rmtree(victim.directory / "data" / victim.name / "entities")

    survivor = await site.start(0, host_entities)
    await site.start(1, host_entities)
    await out_of_reach(survivor, *victims)
    assert not survivor.heard["started"]
    await survivor.do("entities.forget_host", KIND, accept_loss=True)
    assert all(lines in (["before"], []) for lines in await read(survivor))  # its disk may have missed a save
    await add(survivor, "after")


@promise("entities", "rolling-update")
@pytest.mark.machines(5)
async def test_all_hosts_are_replaced_by_hosts_with_empty_disks_under_load(site):
    caller = await site.start(0)
    old = [await site.start(machine, host_entities) for machine in (1, 2)]
    await all_host(old, caller)
    large = "x" * 900_000
    await add(caller, large, ["large"])
    acknowledged = [[] for _ in KEYS]

    async def replace():
        for host in old:
            new = await site.start(host.machine + 2, host_entities)
            await until(partial(new.do, program.is_ready))
            await host.stop()

    replacing = asyncio.create_task(replace())
    for number in itertools.count():
        await try_to_add(caller, number, acknowledged, program.WAIT_S)
        if (await asyncio.wait([replacing], timeout=0.25))[0]:
            break
    await replacing
    assert all(acknowledged)
    await nothing_is_lost(caller, acknowledged)
    assert await read(caller, ["large"]) == [[large]]


@promise("entities", "separate-clusters")
async def test_clusters_that_began_apart_merge_their_states(site):
    one, other = hosts = [await site.start(n, host_entities, contact_nodes=[site.name(n)]) for n in (0, 1)]
    await add(one, "short", ["ann", "both"])
    await add(other, "long", ["ben", "both"])
    await add(other, "longer", ["both"])
    await other.do("join", one.name)

    async def merged():
        states = [await read(host, ["ann", "ben", "both"]) for host in hosts]
        return states == [[["short"], ["long"], ["long", "longer"]]] * 2

    def discarded():
        return [text for host in hosts for _, _, text in host.heard["log"] if "two histories" in text]

    await until(merged)
    await until(discarded)
    assert all("'both'" in text for text in discarded())


@promise("entities", "broken-path")
@pytest.mark.machines(3)
async def test_no_call_crosses_a_broken_path(site):
    near, far = hosts = await site.cluster(2, host_entities)
    caller = await site.start(2)
    await all_host(hosts, caller)
    near_keys, far_keys = await keys_of(near, caller), await keys_of(far, caller)
    await add(caller, "before")
    site.split([caller], [far])
    answers = await caller.do(ask_entities, far_keys, ("add", "across"), 2)
    assert not any(isinstance(answer, list) for answer in answers)
    assert await read(caller, near_keys) == [["before"]] * len(near_keys)
    assert await read(near) == [["before"]] * len(KEYS)


@promise("entities", "broken-path")
@pytest.mark.machines(3)
async def test_entities_leave_the_ends_of_a_broken_path_over_tcp(site):
    tick_s = 10
    with ExitStack() as epmds:
        for machine in site.switch.hosts:
            epmds.enter_context(Epmd(machine.address, machine.inside, port=4369))
        hosts = await site.cluster(
            3, host_entities, proto_dist="inet_tcp", epmd_port=4369, net_ticktime_ms=tick_s * 1000
        )
        one, other, third = hosts
        await all_host(hosts)
        await add(one, "before")
        began = time.monotonic()
        site.split([one], [other])

        async def have_moved():
            await one.do(ask_entities, KEYS, "read", 1)  # an idle link isn't examined
            return await keys_of(third, one) == KEYS

        await until(have_moved, 60)
        assert time.monotonic() - began > tick_s / 2  # the last tick may have come a while before the fault
        assert await read(one) == [["before"]] * len(KEYS)


@promise("entities", "erlang-nodes")
async def test_entities_run_over_tcp_too(cluster, epmd, monkeypatch):
    monkeypatch.setattr(program, "report", lambda *details: None)  # these nodes run within the test
    nodes = await cluster.neighbours("shop-1", "shop-2", proto_dist="inet_tcp", epmd_port=epmd.port)
    for node in nodes:
        host_entities(node)
    await until(lambda: all(len(set(program.entity_owners(node, KEYS))) == 2 for node in nodes))
    for key in KEYS:
        await call(entity(KIND, key), ("add", STATES["record"]), timeout=30)
    assert all(node.entities.running(KIND) for node in nodes)
    await nodes[0].stop()
    for key in KEYS:
        assert await call(entity(KIND, key), "read", timeout=30) == [STATES["record"]]


# --- in the simulator: power failures, clocks, firewalls and long waits -----------------------------------------------


class Diary(GenServer):
    """Appends lines, and saves them before it answers."""

    async def init(self, key, state=None):
        self.lines = state or []

    async def handle_call(self, request, from_):
        match request:
            case "pid":
                return self_pid()
            case ("add", line, seconds):
                await asyncio.sleep(seconds)
                self.lines.append(line)
                await self.save(self.lines)
        return self.lines


async def diaries(world, size):
    hosts = await world.cluster(size, lambda node: node.entities.register(KIND, Diary))
    await asyncio.sleep(5)
    return hosts


def ask(host, request, keys=FEW_KEYS, timeout=60):
    calls = [host.run(call, entity(KIND, key), request, timeout) for key in keys]
    return asyncio.gather(*calls, return_exceptions=True)


@promise("entities", "durable-saves")
@story
async def test_saves_survive_power_failures_in_partitions_with_wrong_clocks(world):
    hosts = await diaries(world, 3)
    history = []
    for number, (apart, writer, other) in enumerate(itertools.permutations(hosts)):
        world.partition([apart], [writer, other])
        apart.jump_clock(3600)  # a history with later times must not win
        history.append(number)
        await asyncio.sleep(2 * LEASE_S)
        assert await ask(writer, ("add", number, 0)) == [history] * len(FEW_KEYS)
        for host in hosts:
            host.power_off()
        await apart.start()
        assert all(isinstance(error, StateUnavailable) for error in await ask(apart, "read", timeout=5))
        apart.jump_clock(-3600)
        world.heal()
        await other.start(contact_nodes=(apart.name,))
        assert await ask(other, "read") == [history] * len(FEW_KEYS)
        await writer.start(contact_nodes=(apart.name,))
        await asyncio.sleep(LEASE_S)


@promise("entities", "broken-path")
@story
async def test_entities_move_for_a_broken_path_only_to_a_host_without_one(world):
    one, other, third = await diaries(world, 3)
    caller = await world.start("caller", contact_nodes=(third.name,))

    async def owners_after_calls(asking):
        for _ in range(2 * LEASE_S):
            await asyncio.gather(ask(asking, "read", timeout=1), asyncio.sleep(1))
        return {third.node.entities.owner(KIND, key) for key in KEYS}

    world.cut(caller, one)
    assert await owners_after_calls(caller) == {one.name, other.name, third.name}
    world.cut(one, other)
    assert await owners_after_calls(one) == {third.name}
    await third.stop()
    await third.start(lambda node: None, contact_nodes=(one.name, other.name))  # it passes heartbeats on
    assert await owners_after_calls(one) == {one.name, other.name}


@promise("entities", "one-history")
@story
async def test_a_process_that_was_replaced_during_a_sleep_of_its_machine_cannot_save(world):
    first, *others = await diaries(world, 3)
    await ask(first, ("add", "before", 0))
    sleeper = next(host for host in others if host.node.entities.running(KIND))
    keys = sleeper.node.entities.running(KIND)
    pids = await asyncio.gather(*(sleeper.run(call, entity(KIND, key), "pid") for key in keys))
    late = ask(sleeper, ("add", "late", 1), keys, timeout=120)
    await asyncio.sleep(0.5)
    sleeper.freeze(3 * LEASE_S)
    await asyncio.sleep(2 * LEASE_S)
    assert await ask(first, ("add", "meanwhile", 0), keys) == [["before", "meanwhile"]] * len(keys)
    assert all(isinstance(error, CallError) for error in await late)
    await asyncio.sleep(LEASE_S)
    assert not any([await sleeper.run(is_alive, pid) for pid in pids])
    assert await ask(sleeper, "read", keys) == [["before", "meanwhile"]] * len(keys)


@promise("entities", "first-save")
@story
async def test_a_host_that_has_missed_the_first_save_cannot_save(world):
    *most, apart = await diaries(world, 3)
    world.partition([apart], most)
    await asyncio.sleep(2 * LEASE_S)
    await ask(most[0], ("add", "first", 0))
    assert await ask(apart, "read") == [[]] * len(FEW_KEYS)
    assert all(isinstance(error, StateUnavailable) for error in await ask(apart, ("add", "apart", 0)))
    world.heal()
    await world.until(lambda: len(apart.node.members()) == 3)
    await asyncio.sleep(LEASE_S)
    assert await ask(apart, "read") == [["first"]] * len(FEW_KEYS)


@promise("entities", "rejected-packets")
@story
async def test_two_hosts_that_reject_each_other_go_on_alone_and_merge(world):
    one, other = await diaries(world, 2)
    await ask(one, ("add", "before", 0), ["ann", "ben"])
    with pytest.MonkeyPatch.context() as firewalls:
        firewalls.setattr(SimulatedConnection, "_is_refused", True)  # each packet gets "port unreachable"
        firewalls.setattr(SimulatedConnection, "_notice_reset", lambda _: None)  # and none reaches the other node
        world.cut(one, other)
        await asyncio.sleep(2 * LEASE_S)
        assert await ask(one, ("add", "one", 0), ["ann"]) == [["before", "one"]]
        assert await ask(other, ("add", "other", 0), ["ben"]) == [["before", "other"]]
    world.heal()
    await world.until(lambda: len(one.node.members()) == 2)
    await asyncio.sleep(LEASE_S)
    for host in (one, other):
        assert await ask(host, "read", ["ann", "ben"]) == [["before", "one"], ["before", "other"]]
