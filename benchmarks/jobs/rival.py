"""The same job in Celery. Workers import ``app``. Run as a program, this is their submitter, as in ``ours``."""

from __future__ import annotations

import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Final

import redis
from celery import Celery

POLL_S: Final = 0.02
SUBMITTERS: Final = 8  # More threads only compete for the GIL.
BROKER: Final = f"{os.environ['BENCH_REDIS']}/0"
RESULTS: Final = f"{os.environ['BENCH_REDIS']}/1"
SETTINGS: Final = {
    "task_acks_late": True,  # Otherwise the job of a worker that dies is lost.
    "task_reject_on_worker_lost": True,
    "worker_prefetch_multiplier": 64,
    "worker_disable_rate_limits": True,
    "worker_enable_remote_control": False,
    "task_serializer": "msgpack",
    "result_serializer": "msgpack",
    "accept_content": ["msgpack"],
    "broker_pool_limit": SUBMITTERS,
}

app = Celery("jobs", broker=BROKER, backend=RESULTS, changes=SETTINGS)


@app.task(name="double")
def double(number: int) -> int:
    return 2 * number


def main() -> None:
    sender = Celery("sender", broker=BROKER, changes=SETTINGS)  # With a backend, it would subscribe to each result.
    results = redis.Redis.from_url(RESULTS)

    def submit(numbers: range) -> None:
        with sender.producer_or_acquire() as producer:
            for number in numbers:
                sender.send_task("double", (number,), producer=producer, ignore_result=False)

    print("ready", flush=True)
    with ThreadPoolExecutor(SUBMITTERS) as threads:
        while (line := sys.stdin.readline()) not in ("", "stop\n"):
            jobs = int(line.split()[1])
            goal = results.dbsize() + jobs
            began = time.perf_counter()
            list(threads.map(submit, (range(first, jobs, SUBMITTERS) for first in range(SUBMITTERS))))
            while results.dbsize() < goal:
                time.sleep(POLL_S)
            print("result", jobs / (time.perf_counter() - began), flush=True)


if __name__ == "__main__":
    main()
