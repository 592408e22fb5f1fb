"""Processes compete for locks while random members and clients come and go.

No resource ever has two living holders, every waiter gets its turn, and no lock stays behind.
"""

import asyncio
from contextlib import suppress
from itertools import count

import pytest

from barrel_p2p import Atom, CallTimeout, GenServer, call, exit, method, self_pid, spawn
from barrel_p2p.testing.world import World
from harness.samples import seeds

pytestmark = pytest.mark.slow

RESOURCES = (Atom("printer"), Atom("scanner"))
SHORT_HOLDS_S = (0, 0.01, 0.1, 0.5, 2)
LONG_HOLDS_S = (15,)  # Such a lock outlasts several restarts.
STEPS = 10


class Server(GenServer):
    async def init(self, worker):
        self.worker = worker

    @method(concurrent=True)
    async def take_turn(self):
        await self.worker.take_turn()


class Worker:
    """A process that takes locks by itself, in two tasks, or in two concurrent calls of a server."""

    def __init__(self, history, node):
        self.history = history
        self.node = node
        self.rng = history.rng
        self.locks = node.global_

    @property
    def is_running(self):
        return self.history.is_running(self.node)

    async def run(self):
        self.pid = self_pid()
        self.history.workers.append(self)
        try:
            self.server = await Server.start_link(self)
            work = self.rng.choice([self.take_turn, self.in_tasks, self.in_server])
            while not self.history.is_over:
                await work()
                await asyncio.sleep(self.rng.random())
        except Exception as error:
            if self.node not in self.history.disturbed:
                self.history.faults.append(f"{self.node.name} has raised {error!r}")
        finally:
            self.history.workers.remove(self)
        await asyncio.Future()  # The end of the process would free a forgotten lock.

    async def in_tasks(self):
        async with asyncio.TaskGroup() as group:
            group.create_task(self.take_turn())
            group.create_task(self.take_turn())

    async def in_server(self):
        await asyncio.gather(*(call(self.server, (Atom("take_turn"),), None) for _ in range(2)))

    async def take_turn(self):
        lock = (self.rng.choice(RESOURCES), next(self.history.numbers))
        timeout_s = 2 * self.rng.random() ** 5
        match self.rng.choice(["wait", "wait", "time out", "cancel", "retry"]):
            case "wait":
                async with self.locks.trans(lock):
                    await self.hold(lock)
            case "time out":
                with suppress(CallTimeout):
                    async with self.locks.trans(lock, timeout=timeout_s):
                        await self.hold(lock)
            case "cancel":
                with suppress(TimeoutError):
                    async with asyncio.timeout(timeout_s), self.locks.trans(lock):
                        await self.hold(lock)
            case "retry":
                if await self.locks.set_lock(lock, retries=self.rng.randrange(3)):
                    await self.hold(lock)
                    with suppress(TimeoutError):
                        async with asyncio.timeout(self.rng.choice([0, 0.001, None])):
                            await self.locks.del_lock(lock)

    async def hold(self, lock):
        history = self.history
        holders = history.holders[lock[0]]
        if rivals := [holder.node.name for holder in holders if holder.is_running]:
            history.faults.append(f"at {history.world.now} s, {self.node.name} has got the lock of {rivals}")
        holders.append(self)
        try:
            await asyncio.sleep(0 if history.is_over else self.rng.choice(history.holds_s))
        finally:
            holders.remove(self)


class History:
    def __init__(self, world, holds_s):
        self.world = world
        self.rng = world.rng
        self.holds_s = holds_s
        self.numbers = count()
        self.holders = {resource: [] for resource in RESOURCES}
        self.members = []
        self.clients = []
        self.workers = []
        self.disturbed = []  # the nodes whose workers may raise errors
        self.steps = []
        self.faults = []
        self.is_over = False

    async def play(self):
        self.members = await self.world.cluster(self.rng.choice([2, 3, 5, 8]))
        for host in self.rng.sample(self.members, min(5, len(self.members))):
            await host.run(self.app, host.node)
        for _ in range(STEPS):
            await asyncio.sleep(self.rng.choice([0, 0.05, 1, 3, 8]))
            await self.take_step()
        await asyncio.sleep(5)
        self.is_over = True
        await self.world.until(lambda: not any(worker.is_running for worker in self.workers))
        await asyncio.sleep(2)
        assert not self.faults, self.steps
        for host in self.members + self.clients:
            for resource in RESOURCES:
                assert await host.run(host.node.global_.set_lock, (resource, "last"), [host.name], 0)

    def is_running(self, node):
        host = self.world.hosts[node.name]
        return host.running and host.node is node

    def app(self, node):
        spawn(Worker(self, node).run, node=node)

    async def take_step(self):
        host, contact = self.rng.sample(self.members, 2)
        step = self.rng.choice(["join", "end", "end", "restart", "restart", "exit", "client", "end client"])
        self.steps.append(f"{self.world.now} s: {step}, {host.name}, contact {contact.name}")
        match step:
            case "end" if len(self.members) > 2:
                self.members.remove(host)
                await self.end(host)
            case "restart":
                await self.end(host)
                await self.start(host, contact)
            case "exit":
                await host.run(self.replace_worker, host.node)
            case "client":
                self.clients.append(await self.world.client(self.app, contact_nodes=[contact.name]))
                await asyncio.sleep(0.5)
            case "end client" if self.clients:
                await self.end(self.clients.pop())
            case _:
                new = self.world.host(f"{self.rng.choice('az')}{len(self.steps)}")  # It sorts first or last.
                self.members.append(new)
                await self.start(new, contact)

    async def start(self, host, contact):
        """The node joins before the next step, or it could form a separate cluster with a restarted contact."""
        await host.start(self.app, contact_nodes=[contact.name])
        await self.world.until(lambda: host.node.ready)
        await asyncio.sleep(0.5)

    async def end(self, host):
        self.disturbed.append(host.node)
        if self.rng.random() < 0.5:
            host.kill()
        else:
            await host.stop()

    def replace_worker(self, node):
        self.disturbed.append(node)
        for worker in [worker for worker in self.workers if worker.node is node]:
            exit(worker.pid, self.rng.choice(["kill", "oops"]))
        self.app(node)


@pytest.mark.parametrize("seed", seeds(2, for_release=200))
def test_locks_exclude_each_other_while_nodes_come_and_go(seed):
    holds_s = SHORT_HOLDS_S if seed % 4 == 0 else LONG_HOLDS_S
    World(seed).play(lambda world: History(world, holds_s).play())
