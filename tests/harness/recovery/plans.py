"""Draws a fleet, a workload and a disturbance from a seed. The workload repeats itself in *rounds*."""

import math
from dataclasses import dataclass, field
from random import Random

MAX_CONCURRENCY = 2  # of the method `limited`
BATCH_SIZE = 4  # of the method `shared`. A batch takes the mean time of its jobs.
TIGHT = 1.2  # With this headroom, one wrong estimate or unlucky pick can fail a call even without a disturbance.
SLOW_STORE_EVERY = 10  # seeds
BATCHES_EVERY = 5  # seeds, unless they have a slow store
DISTURBANCES = ("slow job", "slow dependency", "rush", "hang", "kill", "deploy", "outage")
#: Each has a mean of about 1.
JOB_TIMES = {
    "constant": lambda rng: 1,
    "bimodal": lambda rng: 5.5 if rng.random() < 0.1 else 0.5,
    "heavy": lambda rng: min(rng.paretovariate(1.5) / 2.7, 15),
}


@dataclass
class Traffic:
    """Requests of one kind. They arrive at random at ``load``, or ``users`` keep one call open each."""

    method: str
    load: float = 0  # a share of the capacity
    users: int = 0
    job_size: float = 1  # a multiple of the plan's `job_s`
    attempts: int = 1
    headroom: float = 2  # The timeout is this multiple of the model's worst latency. Below 1, failures don't count.
    timeout: float = math.inf


@dataclass
class Plan:
    seed: int
    target: str  # "pool", "entity" or "server"
    workers: int  # instances or keys
    hosts: int
    callers: int  # nodes
    job_s: float
    job_times: str
    disturbance: str
    length: float  # of the disturbance, in timeouts of the main traffic
    blocks: bool = False  # Jobs block their event loop.
    has_hung_spare: bool = False  # A further worker hangs for good, and counts as dead.
    is_idempotent: bool = False  # The pool retries a call whose worker is lost.
    traffic: list[Traffic] = field(default_factory=list)

    @property
    def main(self):
        return self.traffic[0]

    @property
    def slots(self):
        """The jobs of the main traffic that can run at once."""
        return self.workers * {"limited": MAX_CONCURRENCY, "shared": BATCH_SIZE}.get(self.main.method, 1)

    @property
    def capacity(self):
        """In jobs per second."""
        return self.slots / self.job_s

    @property
    def round_s(self):
        return self.job_s * max(40, 3 * self.main.users / self.slots)


def draw(seed):
    """The timeouts of the result are still infinite."""
    pick = Random(seed).choice
    if seed % SLOW_STORE_EVERY == 0:
        return _draw_slow_store(seed, pick)
    target = pick(["pool", "pool", "pool", "entity", "entity", "server"])
    blocks = pick([False, False, False, True])
    is_crowd = not blocks and pick([False, target == "entity"])  # Only a crowd meets the limits of a calling node.
    is_single = target == "server" or is_crowd or (blocks and target == "entity")
    workers = 1 if is_single else pick([1, 1, 2, 2, 2, 3, 4, pick([5, 6, 7, 8])])
    plan = Plan(
        seed,
        target,
        workers,
        hosts=min(workers, 3) if target == "entity" else workers,
        callers=1 if is_crowd else pick([1, 1, 2, 3]),
        job_s=0.05 if is_crowd else pick([0.1, 0.25]),
        job_times=pick(list(JOB_TIMES)),
        blocks=blocks,
        has_hung_spare=target == "pool" and pick([False, False, False, True]),
        disturbance=pick(DISTURBANCES),
        length=pick([0.8, 1.2, 2]),
    )
    if blocks and target == "pool" and workers <= 2:  # Virtual time is costly in larger fleets.
        plan.job_s = pick([0.25, 1, 4])
    _add_traffic(plan, pick, is_crowd)
    plan.is_idempotent = target == "pool" and pick([False, True])
    return plan


def _add_traffic(plan, pick, is_crowd):
    methods = ["plain", "cancellable"] if plan.blocks else ["plain", "plain", "cancellable", "limited", "limited"]
    main = Traffic(pick(methods), attempts=pick([1, 1, 2, 3]), headroom=pick([TIGHT, 1.5, 2, 3]))
    if plan.seed % BATCHES_EVERY == 0 and not plan.blocks:
        main.method = "shared"
    plan.traffic.append(main)
    if is_crowd:
        main.users = pick([70, 100])
    elif pick([False, True]):
        main.users = plan.slots * pick([1, 2, 3, 4, 8])
    else:
        main.load = pick([0.3, 0.5, 0.7])
    if plan.target == "server":  # A plain server also handles expired calls, so it must have room for all attempts.
        main.load /= main.attempts
    others = [
        Traffic(pick(methods), load=0.05, job_size=pick([0.2, 1, 2]), headroom=pick([1.5, 4])),
        Traffic(main.method, load=0.05, headroom=pick([0.1, 0.5])),
        Traffic("cast", load=0.02, job_size=0.2, headroom=4),
    ]
    if main.users and main.method not in ("limited", "shared"):
        others.append(Traffic("quick", users=pick([1, 3]) * plan.slots, job_size=0.5, headroom=pick([1.5, 4])))
    plan.traffic += [each for each in others if pick([False, False, True])]


def _draw_slow_store(seed, pick):
    """Jobs are saves. Only a crowd with many keys meets the calling node's limit for a host."""
    users = pick([4, 70, 100])
    return Plan(
        seed,
        "entity",
        workers=pick([1, 4, users]),
        hosts=1,
        callers=1,
        job_s=pick([0.1, 0.5]),
        job_times=pick(list(JOB_TIMES)),
        disturbance="slow store",
        length=pick([0.8, 1.2, 2]),
        traffic=[Traffic("saving", users=users, attempts=pick([1, 2]), headroom=pick([1.5, 3, 6]))],
    )
