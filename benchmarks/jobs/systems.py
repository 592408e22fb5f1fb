"""Start the programs of a system on loopback. All end with the ``stack``."""

from __future__ import annotations

import json
import os
import secrets
import shutil
import signal
import sys
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from benchmarks.support.child import Child, Daemon, python
from benchmarks.support.hosts import free_tcp_ports

TIMEOUT_S: Final = 180.0
#: The ways to run Celery's workers that a run tries: the pool, its size, and the number of such workers.
WORKERS: Final = {
    "2 solo workers": ("solo", 1, 2),
    "4 solo workers": ("solo", 1, 4),
    "8 solo workers": ("solo", 1, 8),
    "16 solo workers": ("solo", 1, 16),
    "a prefork worker with 4 processes": ("prefork", 4, 1),
}


@dataclass(frozen=True)
class System:
    submitter: Child
    servers: list[Child]

    def sample(self, work: str, jobs: int, settle_s: float) -> dict[str, float]:
        """The CPU time includes what the programs tidy up within ``settle_s`` after the last result."""
        before = self._cpu_seconds()
        (rate,) = self.submitter.ask(f"{work} {jobs}", TIMEOUT_S)
        time.sleep(settle_s)
        return {"rate": rate, "cpu_us": 1e6 * (self._cpu_seconds() - before) / jobs}

    def _cpu_seconds(self) -> float:
        pids = [pid for program in (self.submitter, *self.servers) for pid in (program.pid, *_children(program.pid))]
        return sum(time.clock_gettime((~pid << 3) | 2) for pid in pids)  # as ``Child.cpu_seconds``


def _children(pid: int) -> list[int]:
    return [int(word) for word in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def start_ours(stack: ExitStack, directory: Path, hosts: int, build: Path | None = None) -> System:
    """``build`` is a directory with another release."""
    names = [f"host{number}@127.0.0.1" for number in range(hosts)]
    shared = {"cookie": secrets.token_hex(), "contact_nodes": names[:1], "discovery_dir": f"{directory}/discovery"}
    env = {} if build is None else {"PYTHONPATH": str(build)}

    def start(role: str, **options: object) -> Child:
        child = Child(role, python("jobs.ours", role, json.dumps(shared | options)), env=env)
        stack.callback(child.stop)
        child.wait_ready(TIMEOUT_S)
        return child

    servers = [start("host", name=name, data_dir=f"{directory}/{name}") for name in names]
    return System(start("submitter", hosts=names), servers)


def celery_is_missing() -> str | None:
    is_installed = shutil.which("redis-server") and all(map(find_spec, ("celery", "redis", "hiredis", "msgpack")))
    return None if is_installed else "Celery or Redis isn't installed; run `make bench-rivals`"


def start_celery(stack: ExitStack, directory: Path, workers: str, *, flushes: bool) -> System:
    directory.mkdir()
    (port,) = free_tcp_ports(1)
    disk = ["--appendonly", "yes", "--appendfsync", "always"] if flushes else ["--appendonly", "no"]
    address = ["--port", str(port), "--bind", "127.0.0.1"]
    redis = Daemon("redis", ["redis-server", *address, "--dir", str(directory), "--save", "", *disk])
    stack.callback(redis.stop)
    redis.wait_for("Ready to accept")

    env = {"BENCH_REDIS": f"redis://127.0.0.1:{port}", "C_FORCE_ROOT": "1", "PYTHONUNBUFFERED": "1"}
    pool, size, count = WORKERS[workers]
    command = [sys.executable, "-m", "celery", "-A", "benchmarks.jobs.rival", "worker", "-P", pool, "-c", str(size)]
    command += ["--loglevel", "error", "--without-gossip", "--without-mingle", "--without-heartbeat"]
    servers = [Daemon("celery", [*command, "-n", f"worker{number}"], env=env) for number in range(count)]
    for worker in servers:
        stack.callback(_kill_with_pool, worker)
    for worker in servers:
        worker.wait_for("[queues]", TIMEOUT_S)  # the end of its banner
    submitter = Child("submitter", python("jobs.rival"), env=env)
    stack.callback(submitter.stop)
    submitter.wait_ready(TIMEOUT_S)
    return System(submitter, [redis, *servers])


def _kill_with_pool(worker: Daemon) -> None:
    pool = _children(worker.pid)
    worker.stop()
    for pid in pool:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
