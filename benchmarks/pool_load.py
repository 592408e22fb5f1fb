"""The rows of ``pool`` for workers under load. A worker does one job at a time, and jobs arrive at random.

Each job comes from one of many callers, which have connections of their own and know nothing of each other. Jobs only
sleep, so the number of cores doesn't matter. All systems get the same arrivals.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from random import Random
from typing import Final, NamedTuple

from benchmarks.support.figures import percentile

WORKERS: Final = 3
CLIENTS: Final = 20
JOB_S: Final = 0.1
JOB_TIMEOUT_S: Final = 2.0
CAPACITY: Final = WORKERS / JOB_S  # jobs per second
LIMIT: Final = 10  # The jobs that a limited rival accepts for each worker. They take half the timeout.

Job = Callable[[], Awaitable[object]]


class Clients(NamedTuple):
    """The callers of one system, and what they raise for a job that has timed out or was rejected."""

    jobs: Sequence[Job]
    error: type[Exception]


class Outcome(NamedTuple):
    """Its times are seconds since the load began."""

    arrived: float
    ended: float
    is_answered: bool


async def p99_ms(clients: Clients, seconds: float) -> float:
    """At 80 % of the capacity. A failed job counts with its timeout."""
    outcomes = await _offer(clients, 0.8 * CAPACITY, seconds)
    latencies = sorted(each.ended - each.arrived if each.is_answered else JOB_TIMEOUT_S for each in outcomes)
    return 1000 * percentile(latencies, 0.99)


async def goodput_percent(clients: Clients, seconds: float) -> float:
    """At three times the capacity. The first third doesn't count, because the queues still grow."""
    outcomes = await _offer(clients, 3 * CAPACITY, seconds)
    warm_up = seconds / 3
    answers = sum(each.is_answered and warm_up <= each.ended < seconds for each in outcomes)
    return 100 * answers / (CAPACITY * (seconds - warm_up))


async def _offer(clients: Clients, per_s: float, seconds: float) -> list[Outcome]:
    began = time.monotonic()

    async def request(job: Job, arrival: float) -> Outcome:
        try:
            await job()
        except clients.error:
            return Outcome(arrival, time.monotonic() - began, is_answered=False)
        return Outcome(arrival, time.monotonic() - began, is_answered=True)

    rng = Random(1)
    requests = []
    arrival = 0.0
    while arrival < seconds:
        pause = began + arrival - time.monotonic()
        if pause > 0:  # A slow event loop must not lower the load.
            await asyncio.sleep(pause)
        requests.append(asyncio.create_task(request(rng.choice(clients.jobs), arrival)))
        arrival += rng.expovariate(per_s)
    return await asyncio.gather(*requests)
