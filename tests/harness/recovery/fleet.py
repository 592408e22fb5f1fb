"""Runs a plan on simulated nodes, and disturbs them."""

import asyncio
import math
from collections import deque
from statistics import fmean

from barrel_p2p import Entity, GenServer, NodeDown, batched, cast, entity, method, via
from barrel_p2p.storage.contract import Claim, Store
from harness.recovery.load import Load
from harness.recovery.plans import BATCH_SIZE, MAX_CONCURRENCY, Traffic

RUSH = 3  # times the capacity
SLOWDOWN = 10  # of a slow dependency or store
SPARE = "spare"


class Dependency:
    """Whatever jobs wait for."""

    def __init__(self, world):
        self._world = world
        self.slow_until = 0
        self.next_delay_s = 0  # of one job

    def time_for(self, seconds):
        seconds += self.next_delay_s
        self.next_delay_s = 0
        slow_s = max(0, self.slow_until - self._world.now)
        return seconds + min((SLOWDOWN - 1) * seconds, slow_s)


class Database(Store):
    """Any number of writes run side by side. ``jobs`` has the seconds that the next ones need."""

    def __init__(self, dependency):
        self._dependency = dependency
        self.jobs = deque()

    async def take(self, kind, key):
        return Claim(kind, key, 1), None

    async def write(self, claim, state):
        await asyncio.sleep(self._dependency.time_for(self.jobs.popleft()))

    async def delete(self, claim): ...

    async def holds(self, claim):
        return True

    async def read(self, kind, key): ...

    def keys(self, kind): ...


class Worker(GenServer):
    fleet = None
    host = None

    async def init(self, key=None): ...

    @method
    async def plain(self, seconds):
        self.fleet.last_used = self.host
        seconds = self.fleet.dependency.time_for(seconds)
        if self.fleet.plan.blocks:
            self.host.block(seconds)
            seconds = 0
        await asyncio.sleep(seconds)

    @method
    async def quick(self, seconds):
        await self.plain(seconds)

    @method(cancellable=True)
    async def cancellable(self, seconds):
        await self.plain(seconds)

    @method(max_concurrency=MAX_CONCURRENCY)
    async def limited(self, seconds):
        await self.plain(seconds)

    @method(max_concurrency=2 * BATCH_SIZE, cancellable=True)
    async def shared(self, seconds):
        await self._shared(seconds)

    @batched(BATCH_SIZE)
    async def _shared(self, jobs):
        await self.plain(fmean(jobs))
        return jobs

    async def handle_cast(self, request):
        number, seconds = request
        await self.plain(seconds)
        self.fleet.handled_casts[number].set()


class IdempotentWorker(GenServer):
    """The interface for callers that let the pool retry."""

    @method(hedged=True)
    async def plain(self, seconds): ...

    quick = cancellable = limited = shared = plain


class Saver(Entity):
    kind = "work"

    def __init__(self, database):
        self.database = database

    async def init(self, key, state=None): ...

    @method
    async def saving(self, seconds):
        self.database.jobs.append(seconds)
        await self.save(seconds)


class Fleet:
    def __init__(self, world, plan):
        self.world = world
        self.plan = plan
        self.dependency = Dependency(world)
        self.handled_casts = []
        self.lost_calls = 0
        self.last_used = None  # a host
        self._saves = plan.main.method == "saving"
        self._callers = []
        self._hosts = []

    async def start(self):
        """Start the nodes, and return their load."""
        plan = self.plan
        self._callers = await self.world.cluster(plan.callers)
        self._hosts = [await self._start_host(f"w{number}") for number in range(plan.hosts)]
        spare = await self._start_host(SPARE) if plan.has_hung_spare else None
        await asyncio.sleep(10)
        warm_up = Traffic("saving" if self._saves else "plain", timeout=60)
        for user in range(max(plan.workers, plan.callers)):
            await self._attempt(warm_up, user, 0)
        if spare is not None:
            spare.block(1e6)
            await self.world.until(lambda: all(spare.name not in each.node.members() for each in self._callers))
        return Load(self.world, plan, self._attempt)

    async def disturb(self, load):
        """Return when the disturbance has passed."""
        main = self.plan.main
        victim = self.last_used
        seconds = self.plan.length * main.timeout
        match self.plan.disturbance:
            case "slow job":
                self.dependency.next_delay_s = seconds
                await self.world.until(lambda: not self.dependency.next_delay_s, within=math.inf)
                await asyncio.sleep(seconds)
            case "slow dependency" | "slow store":
                self.dependency.slow_until = self.world.now + seconds
                await asyncio.sleep(seconds)
            case "rush":
                rush = load.add_arrivals(Traffic(main.method, RUSH, headroom=0, timeout=main.timeout), "rush")
                await asyncio.sleep(seconds)
                rush.cancel()
            case "hang":
                victim.block(seconds)
                await asyncio.sleep(seconds)
            case "kill":
                victim.kill()
                await asyncio.sleep(seconds)
                await victim.start()
            case "deploy":
                for host in self._hosts:
                    await host.restart()
                    await asyncio.sleep(2)
            case "outage":
                victim.unplug()
                await asyncio.sleep(seconds)
                victim.plug_in()

    async def _start_host(self, name):
        return await self.world.start(name, self._serve, contact_nodes=(self._callers[0].name,))

    async def _serve(self, node):
        class LocalWorker(Worker):
            fleet = self
            host = self.world.hosts[node.name]

        if self._saves:
            database = Database(self.dependency)
            node.entities.register(Saver, lambda: Saver(database), store=database)
        elif self.plan.target == "entity":
            node.entities.register("work", LocalWorker)
        else:
            await LocalWorker.start(name=self._address(0))

    def _address(self, user):
        if self.plan.target == "entity":
            return entity("work", user % self.plan.workers)
        return via("pool" if self.plan.target == "pool" else "registry", "work")

    async def _attempt(self, traffic, user, seconds):
        caller = self._callers[user % self.plan.callers]
        address = self._address(user)
        if traffic.method == "cast":  # It fails if it isn't handled within the timeout.
            handled = asyncio.Event()
            number = len(self.handled_casts)
            self.handled_casts.append(handled)
            await caller.run(cast, address, (number, seconds))
            await asyncio.wait_for(handled.wait(), traffic.timeout)
        else:
            interface = IdempotentWorker if self.plan.is_idempotent else Worker
            handle = (Saver if self._saves else interface).at(address, timeout=traffic.timeout)
            try:
                await caller.run(getattr(handle, traffic.method), seconds)
            except NodeDown:
                self.lost_calls += 1
                raise
