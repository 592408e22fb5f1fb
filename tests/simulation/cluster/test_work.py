"""Elections and reminders of real nodes that crash and split.

``TEST_SEEDS=1000`` runs many more of them, and ``TEST_FIRST_SEED=1000`` others.
"""

import asyncio
from collections import Counter

import pytest

from barrel_p2p import receive, spawn
from harness.crashes import crash, lossy_world, reunited, running, split, start_all
from harness.samples import seeds

pytestmark = pytest.mark.slow

SEEDS = seeds(1)
NODES = 7
QUORUMS = {"plain": None, "voted": 4}
PARTED = 70  # seconds; connections end after a minute
SETTLED = 30  # three leases


async def elections(world):
    """Everybody wants to lead, while nodes crash, resign, and are cut off."""
    tokens = {name: [] for name in QUORUMS}  # each with its node
    pids = {}

    def leaders(name, hosts):
        return [host for host in hosts if host.node.election.is_leader(name)]

    async def candidate(node, name, after=0):
        await asyncio.sleep(after)
        node.election.lead(name, quorum=QUORUMS[name])
        while True:
            match await receive():
                case ("barrel_p2p_leader", _, ("elected", token)):
                    elected(node, name, token)

    problems = []

    def elected(node, name, token):
        if name == "voted":
            if len(leading := leaders(name, running(world))) != 1:
                problems.append(f"after {world.now} s {leading} lead by votes")
            if any(token <= former for former, _ in tokens[name]):
                problems.append(f"after {world.now} s a leader has the token {token}, and a former one no lower")
        tokens[name].append((token, node))

    def stand(node, name, after=0):
        pids[node.name, name] = spawn(candidate, node, name, after)

    async def resign(at):
        await asyncio.sleep(at + world.rng.uniform(0, 3))
        for name in QUORUMS:
            for host in leaders(name, running(world)):
                await host.run(host.node.election.resign, name)
                await host.run(stand, host.node, name, world.rng.uniform(0, 2))

    def check(part):
        """The part has one leader, with the greatest token of the part. Only a majority has a leader by votes."""
        [leader] = leaders("plain", part)
        nodes = [host.node for host in part]
        assert leader.node.election.fence("plain") == max(token for token, node in tokens["plain"] if node in nodes)
        assert {node.election.leader("plain") for node in nodes} == {pids[leader.name, "plain"]}
        assert len(leaders("voted", part)) == (len(part) >= QUORUMS["voted"])

    hosts = await start_all(world, NODES, lambda node: [stand(node, name) for name in QUORUMS])
    await asyncio.gather(
        crash(world, 2, at=15, restart=7),
        split(world, 3, at=35, lasts=PARTED, check=check),
        crash(world, 1, at=38, restart=7),
        *(resign(at) for at in (25, 50, 45 + PARTED)),
    )
    await reunited(world)
    await asyncio.sleep(SETTLED)
    check(hosts)
    assert problems == []
    assert all(tokens.values())


@pytest.mark.parametrize("seed", SEEDS)
def test_each_part_has_one_leader_and_the_cluster_has_one_by_votes(seed):
    lossy_world(seed).play(elections)


async def reminders(world, *faults):
    """Set and replace reminders while nodes join. Return how often each one fired. The last one of a key must fire."""
    fired, wanted, rng = Counter(), {}, world.rng

    async def listen(node):
        node.reminders.subscribe()
        while True:
            _, key, payload, token = await receive()
            fired[key, payload, token] += 1

    def app(node):
        if int(node.name.partition("@")[0][-1]) % 2:
            spawn(listen, node)

    async def remind():
        for number in rng.sample(range(150), 150):
            await asyncio.sleep(rng.uniform(0.2, 0.5))  # longer than two clocks differ, so the last writer is known
            host, key = rng.choice(running(world)), number if number % 3 else number % 30
            await host.run(host.node.reminders.remind_after, key, rng.random() ** 2 * 20, number)
            wanted[key] = number

    async def join(name):
        await asyncio.sleep(rng.uniform(0, 50))
        await world.start(name, app, contact_nodes=[rng.choice(hosts).name])

    hosts = await start_all(world, NODES, app)
    newcomers = [world.host(f"new{number}").name for number in range(3)]
    await asyncio.sleep(10)
    await asyncio.gather(remind(), *map(join, newcomers), *faults)
    await reunited(world)
    await asyncio.sleep(20 + SETTLED)
    assert wanted.items() - {(key, payload) for key, payload, _ in fired} == set()
    return fired


@pytest.mark.costly
@pytest.mark.parametrize("seed", SEEDS)
def test_a_reminder_fires_once_if_no_node_fails(seed):
    assert set(lossy_world(seed).play(reminders).values()) == {1}


@pytest.mark.parametrize("seed", SEEDS)
def test_a_reminder_fires_whatever_happens(seed):
    lossy_world(seed).play(
        lambda world: reminders(
            world,
            crash(world, 2, at=7, restart=10),
            split(world, 3, at=20, lasts=20),
            crash(world, 2, at=30, restart=10),
        )
    )
