"""``node.election.lock`` lets one task of the cluster in at a time. ``TEST_SEEDS=200`` runs more random faults."""

import asyncio
from contextlib import suppress
from contextvars import Context
from random import Random

import pytest

from barrel_p2p import CallTimeout, LockLost, NameTaken, exit, spawn
from barrel_p2p.cluster.election import votes
from barrel_p2p.cluster.election.locks import Locks
from barrel_p2p.testing.world import Killed, World
from harness.internals import service_of
from harness.samples import seeds
from harness.stories import story


async def voters(world, size=3):
    hosts = await world.cluster(size)
    await asyncio.sleep(11)  # A new node doesn't vote for one lease.
    return hosts


async def turn(host, seconds=0, *, name="job", quorum=2, timeout=None):
    async with host.node.election.lock(name, quorum, timeout) as fence:
        await asyncio.sleep(seconds)
    return fence


async def holding(world, host, seconds=1000):
    held = host.run(turn, host, seconds)
    await world.until(lambda: host.node.election.is_leader("job"))
    await asyncio.sleep(0.5)
    return held


@pytest.mark.slow
@story
async def test_tasks_of_one_node_take_turns_in_order_and_leave_nothing_behind(world):
    host, *_ = await voters(world)
    fences = await host.run(lambda: asyncio.gather(*(turn(host, 0.1, timeout=5) for _ in range(20))))
    assert fences == sorted(set(fences))
    assert not service_of(host.node, Locks)._queues and host.node.election.leader("job") is None


@pytest.mark.slow
@story
async def test_clients_and_distant_members_get_their_turns_beside_a_hung_voter(world):
    hung, *others = await voters(world, 9)
    others.append(await world.client(contact_nodes=[others[0].name]))
    hung.freeze(100)
    fences = await asyncio.gather(*(host.run(turn, host, 0.1, quorum=5, timeout=60) for host in others))
    assert len(set(fences)) == 9


@story
async def test_a_holder_that_is_cut_off_is_cancelled_before_the_next_one_enters(world):
    first, *others = await voters(world)
    held = await holding(world, first)
    world.partition([first], others)
    await others[0].run(turn, others[0], timeout=20)
    assert isinstance(held.exception(), LockLost)


@pytest.mark.slow
@story
async def test_a_block_that_catches_its_cancellation_still_raises(world):
    first, *others = await voters(world)

    async def stubborn():
        with pytest.raises(LockLost, match="no quorum has renewed"):
            async with first.node.election.lock("job", 2):
                world.partition([first], others)
                with suppress(asyncio.CancelledError):
                    await asyncio.Future()
        assert not asyncio.current_task().cancelling()

    await first.run(stubborn)


@pytest.mark.parametrize(("seconds", "is_lost"), [(7, False), (12, True)])
@story
async def test_a_block_may_keep_the_event_loop_busy_within_the_lease(world, seconds, is_lost):
    host, *_ = await voters(world)

    async def busy():
        async with host.node.election.lock("job", 2):
            host.block(seconds)
            await asyncio.sleep(0.001)

    [outcome] = await asyncio.gather(host.run(busy), return_exceptions=True)
    assert isinstance(outcome, LockLost) if is_lost else outcome is None


@story
async def test_an_error_or_a_kill_releases_the_lock_and_resign_does_not(world):
    first, second, _ = await voters(world)

    async def fail():
        async with first.node.election.lock("job", 2):
            first.node.election.resign("job")
            assert first.node.election.is_leader("job")
            raise TimeoutError("its own")

    with pytest.raises(TimeoutError, match="its own"):
        await first.run(fail)
    pid = await second.run(spawn, turn, second, 1000)
    await world.until(lambda: first.node.election.leader("job") == pid, 2)
    await second.run(exit, pid, "kill")
    await first.run(turn, first, timeout=2)


@pytest.mark.slow
@story
async def test_a_timeout_says_what_it_waited_for(world):
    first, second, third = await voters(world)
    held = await holding(world, first, 5)
    for host in first, second:
        with pytest.raises(CallTimeout, match=f"held on {first.name}"):
            await host.run(turn, host, timeout=1)
    await held
    world.partition([first], [second, third])
    with pytest.raises(CallTimeout, match="no quorum of 2 has voted"):
        await first.run(turn, first, timeout=2)
    with pytest.raises(CallTimeout, match="living Python members is 1"):
        await first.run(turn, first, timeout=30)
    assert sum("nobody gets it" in line.text for line in world.log) == 1


@story
async def test_finished_names_leave_room_for_new_ones(world, monkeypatch):
    monkeypatch.setattr("barrel_p2p.cluster.election.voter.MAX_BALLOTS", 3)
    hosts = await voters(world)
    hosts[0].jump_clock(2)
    fences = [await hosts[0].run(turn, hosts[0], name=name, timeout=2) for name in range(10)]
    assert await hosts[1].run(turn, hosts[1], name=0, timeout=2) > fences[0]


@story
async def test_mistakes_are_reported(world):
    host, *_ = await voters(world)

    async def mistakes():
        for wrong in {"quorum": 0}, {"quorum": None}, {"timeout": 0}, {"timeout": "1"}, {"name": "x" * 10_000}:
            with pytest.raises(ValueError, match=next(iter(wrong))):
                await turn(host, **wrong)
        async with host.node.election.lock("job", 1):
            with pytest.raises(NameTaken, match="wait for itself"):
                await turn(host)
            with pytest.raises(NameTaken):
                host.node.election.lead("job", quorum=None)

    await host.run(mistakes)
    assert sum("two nodes can hold it" in line.text for line in world.log) == 1


@pytest.mark.slow
@pytest.mark.parametrize("cleanup_s", [0, 3])
@story
async def test_a_stop_lets_the_block_of_a_task_unwind_and_then_the_next_holder_follows(world, cleanup_s):
    first, second, _ = await voters(world)
    unwound = []

    async def hold():
        with suppress(LockLost):
            async with first.node.election.lock("job", 2):
                try:
                    await asyncio.Future()
                finally:
                    await asyncio.sleep(cleanup_s)
                    unwound.append(world.now)

    await first.run(lambda: [asyncio.create_task(hold(), context=Context())])
    await world.until(lambda: first.node.election.is_leader("job"))
    successor = second.run(turn, second)
    await asyncio.sleep(1)
    stop = asyncio.create_task(first.stop())
    await successor
    assert unwound[0] < world.now < unwound[0] + 1
    await stop


@pytest.mark.slow
@story
async def test_a_stop_returns_its_votes_over_a_slow_link(world):
    holder, successor, voter = await voters(world)
    await holder.run(spawn, turn, holder, 1000)
    await asyncio.sleep(3)
    waiting = successor.run(turn, successor)
    for host in (successor, voter):
        world.link(holder, host).bandwidth = 30_000
    await asyncio.sleep(0.5)

    await holder.stop()

    await world.until(waiting.done, within=1)


@story
async def test_a_stop_does_not_wait_for_a_voter_that_has_died_during_a_turn(world):
    holder, _, dead = await voters(world)
    held = await holding(world, holder, 20)
    dead.power_off()
    await held

    await asyncio.wait_for(holder.stop(), 1)


@story
async def test_a_block_that_does_not_unwind_keeps_its_lock_but_not_its_node(world):
    first, second, _ = await voters(world)

    async def hold():
        async with first.node.election.lock("job", 2):
            with suppress(asyncio.CancelledError):
                await asyncio.Future()
            await asyncio.sleep(1000)

    _holder = await first.run(lambda: [asyncio.create_task(hold(), context=Context())])
    await world.until(lambda: first.node.election.is_leader("job"))
    await asyncio.sleep(1)
    async with asyncio.timeout(7):
        await first.stop()
    with pytest.raises(CallTimeout):
        await second.run(turn, second, timeout=5)
    await second.run(turn, second, timeout=10)


@pytest.mark.slow
@pytest.mark.parametrize("rivals", [1, 3])
@story
async def test_nodes_whose_jobs_block_their_event_loops_get_a_lock(world, rivals):
    hosts = await voters(world)

    async def work_off_backlog(host):
        while True:
            seconds = world.rng.uniform(2.4, 3.6)
            host.block(seconds)
            await asyncio.sleep(seconds + 0.002)

    backlogs = [asyncio.create_task(work_off_backlog(host)) for host in hosts]
    fences = await asyncio.gather(*(host.run(turn, host, timeout=600) for host in hosts[:rivals]))
    assert len(set(fences)) == rivals and not any(task.done() for task in backlogs)


@pytest.mark.slow
@story
async def test_rivals_with_the_same_batch_get_their_locks_beside_a_mute_voter(world, monkeypatch):
    monkeypatch.setattr(votes, "MAX_ATTEMPTS", 10)
    *rivals, mute = await voters(world)
    mute.disk.full = True

    async def batch(host):
        return await asyncio.gather(*(turn(host, name=name, timeout=30) for name in range(30)))

    fences = await asyncio.gather(*(host.run(batch, host) for host in rivals))

    assert all(first != second for first, second in zip(*fences, strict=True))


@pytest.mark.slow
@story
async def test_a_batch_of_free_locks_on_a_slow_link_starves_neither_itself_nor_a_held_lock(world):
    host, *others = await voters(world)
    held = await holding(world, host)
    for other in others:
        world.link(host, other).bandwidth = 30_000  # The questions of the whole batch outlast a short lease.
    await host.run(lambda: asyncio.gather(*(turn(host, name=number, timeout=60) for number in range(1000))))
    assert not held.done()


async def random_faults(world):
    rng = Random(world.seed)
    hosts = await world.cluster(5, contact_nodes=[world.host(f"n{number}").name for number in range(1, 6)])
    inside = set()
    entries = []
    waiters = []

    async def work(host, seconds):
        while True:
            with suppress(LockLost):
                async with host.node.election.lock("job", 3) as fence:
                    entries.append((fence, set(inside)))
                    inside.add((host, fence))
                    try:
                        await asyncio.sleep(seconds)
                    finally:
                        inside.discard((host, fence))
                return

    for _ in range(12):
        for host in rng.choices(hosts, k=3):
            waiters.append(host.run(work, host, rng.choice([0, 0.1, 1, 15])))
        await asyncio.sleep(rng.choice([0.001, 0.1, 3]))
        rng.choice(waiters[-6:]).cancel()
        victim = rng.choice([host for host, _ in inside] * 5 + hosts)
        if world.rng.random() < 0.3:
            world.rng.choice([victim, *hosts]).fill_disk(world.rng.choice([1, 9, 25]))
        if rng.random() < 0.4:
            rng.choice([victim.kill, victim.power_off])()
            inside -= {entry for entry in inside if entry[0] is victim}
            await asyncio.sleep(rng.choice([0, 12]))
            await victim.start()
        else:
            some = [victim, rng.choice(hosts)]
            world.partition(some, [host for host in hosts if host not in some], one_way=rng.random() < 0.3)
            await asyncio.sleep(rng.choice([1, 9, 25]))
            world.heal()
    waiters += [host.run(work, host, 0) for host in hosts]
    async with asyncio.timeout(600):
        outcomes = await asyncio.gather(*waiters, return_exceptions=True)
    assert all(outcome is None or isinstance(outcome, (Killed, asyncio.CancelledError)) for outcome in outcomes)
    assert not any(others for _, others in entries)
    fences = [fence for fence, _ in entries]
    assert len(fences) >= 5 and fences == sorted(set(fences))


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, first=1))
def test_one_holder_at_a_time_growing_tokens_and_every_waiter_gets_through(seed):
    World(seed).play(random_faults)


@pytest.mark.slow
@pytest.mark.parametrize("size", [2, 3])
@story
async def test_candidates_wait_quietly_for_voters_that_have_just_started(world, size):
    hosts = await world.cluster(size)
    turns = [host.run(lambda host=host, name=name: turn(host, name=name)) for host in hosts for name in range(10)]
    await asyncio.sleep(2)
    messages = []
    world.links.tap = lambda sender, receiver, data: messages.append(data)
    await asyncio.sleep(5)
    assert not any(b"barrel_p2p_votes" in message for message in messages)
    await world.until(lambda: all(each.done() for each in turns), within=10)
    assert all(each.result() for each in turns)
    assert any(b"barrel_p2p_votes" in message for message in messages)


@pytest.mark.slow
@story
async def test_idle_holders_cost_one_renewal_for_each_voter_however_many_they_are(world):
    host, *_ = await voters(world)
    held = [host.run(lambda name=name: turn(host, 1000, name=name)) for name in range(50)]
    await asyncio.sleep(5)
    messages = []
    world.links.tap = lambda sender, receiver, data: messages.append(data)
    await asyncio.sleep(20)
    renewals, other_voters = 10, 2
    assert sum(b"barrel_p2p_votes" in message for message in messages) == renewals * other_voters * 2
    assert all(host.node.election.is_leader(name) for name in range(50)) and not any(each.done() for each in held)
