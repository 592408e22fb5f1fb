"""Random trees meet random outages. Afterwards all permanent children run, or their supervisor has ended."""

import asyncio
from random import Random

import pytest

from barrel_p2p import ChildSpec, GenServer, Pid, Supervisor, exit, is_alive, process_flag, self_pid
from barrel_p2p.servers.supervisor import STRATEGIES
from barrel_p2p.testing.world import World
from harness.samples import seeds

TREES = 5  # for each seed
RECOVERY_S = 60  # many times the longest pause


class Database:
    def __init__(self):
        self.is_up = True
        self.clients = []

    async def fail(self, rng):
        """Some clients notice the outage, each in its own time."""
        await asyncio.sleep(rng.uniform(0, 3))
        self.is_up = False
        for client in rng.sample(self.clients, rng.randint(0, len(self.clients))):
            exit(client, "connection_lost")
            await asyncio.sleep(rng.choice([0, 0.05, 1]))
        await asyncio.sleep(rng.choice([0.05, 0.5, 5]))
        self.is_up = True


class Client(GenServer):
    async def init(self, database, start_s, cleanup_s):
        await asyncio.sleep(start_s)
        if not database.is_up:
            raise ConnectionRefusedError
        database.clients.append(self_pid())
        yield
        database.clients.remove(self_pid())
        await asyncio.sleep(cleanup_s)


def random_tree(rng, databases, levels):
    """The id of a child begins with its ``restart``."""
    children = []
    for number in range(rng.randint(1, 4)):
        if levels > 1 and rng.random() < 0.3:
            start = random_tree(rng, databases, levels - 1)
        else:
            start = (Client, (rng.choice(databases), rng.choice([0, 0, 0.3]), rng.choice([0, 0, 0.3])))
        restart = rng.choice(["permanent", "permanent", "permanent", "transient", "temporary"])
        max_backoff = None if restart == "temporary" else rng.choice([None, 0.3, 1, 1, 5, 5])
        children.append(ChildSpec((restart, number), start, restart=restart, max_backoff=max_backoff))

    class Tree(Supervisor):
        strategy = rng.choice(STRATEGIES)
        intensity = rng.choice([1, 3, 10])

        async def init(self):
            return children

    return Tree


async def assert_all_run(supervisor):
    for (restart, _), child, kind, _ in await Supervisor.which_children(supervisor):
        if not isinstance(child, Pid):
            assert child == "undefined" and restart != "permanent"
        elif kind == "supervisor":
            await assert_all_run(child)
        else:
            assert is_alive(child)


async def outlast_outages(rng):
    databases = [Database(), Database()]
    root = await random_tree(rng, databases, levels=3).start_link()
    for _ in range(rng.randint(1, 3)):
        await asyncio.gather(*(each.fail(rng) for each in databases))
    await asyncio.sleep(RECOVERY_S)
    if is_alive(root):
        await assert_all_run(root)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3, for_release=200))
def test_all_permanent_children_run_after_an_outage(seed):
    async def program():
        process_flag("trap_exit", True)
        await asyncio.gather(*(outlast_outages(Random(TREES * seed + tree)) for tree in range(TREES)))

    async def play(world):
        (host,) = await world.cluster(1)
        await host.run(program)

    World(seed).play(play)
