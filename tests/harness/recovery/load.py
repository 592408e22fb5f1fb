"""Makes the requests of a plan, and counts them by the round in which they end."""

import asyncio
import itertools
import math
from collections import Counter, defaultdict
from random import Random
from statistics import fmean

from barrel_p2p import BarrelError
from barrel_p2p.testing.world import World
from harness.recovery.plans import BATCH_SIZE, JOB_TIMES, MAX_CONCURRENCY

MODEL_ROUNDS = 8
ROUND_TRIP_S = 0.008  # the longest one in the simulator


class Load:
    """``attempt(traffic, user, seconds)`` makes one request for a job of that length.

    Attributes:
        answers: To users, by round. The number of other answers doesn't vary, unless requests fail.
        failures: The errors of the requests that should succeed, by round.
        errors: The texts of all errors.
    """

    def __init__(self, world, plan, attempt):
        self._world = world
        self._plan = plan
        self._attempt = attempt
        self._began = world.now
        self._tasks = []
        self.answers = Counter()
        self.failures = defaultdict(list)
        self.errors = set()
        for number, traffic in enumerate(plan.traffic):
            if traffic.load:
                self.add_arrivals(traffic, f"{plan.seed} {number}")
            for user in range(traffic.users):
                self._spawn(self._keep_calling(traffic, user))

    def round(self):
        return int((self._world.now - self._began) / self._plan.round_s)

    async def end_of(self, round_):
        end = self._began + (round_ + 1) * self._plan.round_s
        await asyncio.sleep(end - self._world.now + 0.001)

    def add_arrivals(self, traffic, seed):
        """Return the task that makes the requests."""
        return self._spawn(self._arrive(traffic, Random(seed)))

    def _spawn(self, coroutine):
        task = asyncio.create_task(coroutine)
        self._tasks.append(task)
        return task

    async def _arrive(self, traffic, rng):
        """Each round has the same arrivals, and exactly the planned work."""
        plan = self._plan
        count = math.ceil(traffic.load * plan.capacity * plan.round_s / traffic.job_size)
        moments = sorted(rng.uniform(0, plan.round_s) for _ in range(count))
        jobs = [JOB_TIMES[plan.job_times](rng) for _ in moments]
        scale = traffic.job_size * count / sum(jobs)
        for began in itertools.count(self._world.now, plan.round_s):
            for user, moment in enumerate(moments):
                await asyncio.sleep(began + moment - self._world.now)
                self._spawn(self._request(traffic, user, jobs[user] * scale))

    async def _keep_calling(self, traffic, user):
        job_time = JOB_TIMES[self._plan.job_times]
        while True:
            round_ = self.round()
            rng = Random(f"{self._plan.seed} user {user}")
            while self.round() == round_:
                await self._request(traffic, user, traffic.job_size * job_time(rng))

    async def _request(self, traffic, user, job):
        for _ in range(traffic.attempts):
            earliest_retry = self._world.now + traffic.timeout / 5
            try:
                await self._attempt(traffic, user, job * self._plan.job_s)
            except (BarrelError, TimeoutError) as error:
                self.errors.add(str(error))
                if traffic.headroom > 1:
                    self.failures[self.round()].append(f"{traffic.method} {type(error).__name__}")
                await asyncio.sleep(earliest_retry - self._world.now)
            else:
                self.answers[self.round()] += bool(traffic.users)
                return


class _Batches:
    """The batches of one worker of the model. The oldest waiting job runs the next one."""

    def __init__(self):
        self.slots = asyncio.Semaphore(2 * BATCH_SIZE)
        self._turn = asyncio.Lock()
        self._waiting = {}

    async def run(self, seconds):
        job = object()
        self._waiting[job] = seconds
        async with self._turn:
            if job in self._waiting:
                batch = list(self._waiting)[:BATCH_SIZE]
                await asyncio.sleep(fmean(map(self._waiting.pop, batch)))


class _Model:
    """Plain queues without any node. A call to a pool goes where its caller has the fewest open calls, and stays."""

    def __init__(self, world, plan):
        self._world = world
        self._plan = plan
        self._open = Counter()
        self._mailboxes = defaultdict(asyncio.Lock)
        self._slots = defaultdict(lambda: asyncio.Semaphore(MAX_CONCURRENCY))
        self._batches = defaultdict(_Batches)
        self._worst_s = 0

    async def worst_latency_s(self):
        await Load(self._world, self._plan, self._attempt).end_of(MODEL_ROUNDS - 1)
        return self._worst_s + ROUND_TRIP_S

    async def _attempt(self, traffic, user, seconds):
        began = self._world.now
        caller = user % self._plan.callers
        worker = self._worker_for(user, caller)
        is_call = traffic.method != "cast"
        self._open[caller, worker] += is_call
        if traffic.method == "limited":
            async with self._slots[worker]:
                async with self._mailboxes[worker]:
                    pass  # It begins between two plain handlers.
                await asyncio.sleep(seconds)
        elif traffic.method == "shared":
            async with self._batches[worker].slots:
                async with self._mailboxes[worker]:
                    pass
                await self._batches[worker].run(seconds)
        else:
            async with self._mailboxes[worker]:
                await asyncio.sleep(seconds)
        self._open[caller, worker] -= is_call
        self._worst_s = max(self._worst_s, self._world.now - began)

    def _worker_for(self, user, caller):
        if self._plan.target != "pool":
            return user % self._plan.workers
        return min(range(self._plan.workers), key=lambda each: self._open[caller, each] + self._world.rng.random())


def set_timeouts(plan):
    """Give each traffic its headroom above the worst latency of plain queues."""
    worst_s = World(plan.seed).play(lambda world: _Model(world, plan).worst_latency_s(), limit=math.inf)
    for traffic in plan.traffic:
        traffic.timeout = round(traffic.headroom * worst_s, 3)
