"""Durable background jobs on one host and on three, beside Celery on Redis. Also the cost of a reminder."""

from __future__ import annotations

import argparse
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib.metadata import version
from pathlib import Path
from typing import Any, Final

from benchmarks import page
from benchmarks.jobs.systems import WORKERS, System, celery_is_missing, start_celery, start_ours
from benchmarks.support import event_loop
from benchmarks.support.arguments import build_directory
from benchmarks.support.figures import summary
from benchmarks.support.publishing import Record, file_system, has_defaults, our_version

SETTLE_S: Final = 2.0  # Our callers acknowledge their replies within this time, which costs each key a write.
FLUSHES: Final = {"celery": True, "celery_memory": False}
WITH_COSTS: Final = ("three_hosts", "baseline")

Start = Callable[[ExitStack, Path], System]


@contextmanager
def running(start: Start, given: argparse.Namespace) -> Iterator[System]:
    """Start a system with empty disks, and warm it up."""
    with tempfile.TemporaryDirectory(prefix="jobs-", dir=given.directory) as top, ExitStack() as stack:
        system = start(stack, Path(top, "system").absolute())
        system.sample("job", given.jobs // 4, given.settle_s)
        yield system


def best_workers(given: argparse.Namespace, *, flushes: bool) -> str:
    rates = {}
    for workers in list(WORKERS)[: 1 if given.tiny else None]:
        with running(partial(start_celery, workers=workers, flushes=flushes), given) as system:
            rates[workers] = system.sample("job", given.jobs // 2, 0)["rate"]
        print(f"Celery {'with' if flushes else 'without'} flushes, {workers}: {rates[workers]:.0f} jobs/s", flush=True)
    return max(rates, key=rates.__getitem__)


def measure(starts: dict[str, Start], given: argparse.Namespace) -> list[dict[str, Any]]:
    samples: dict[tuple[str, str], list[dict[str, float]]] = {}
    for _ in range(given.runs):
        for name, start in starts.items():
            with running(start, given) as system:
                for work in page.JOB_COSTS if name in WITH_COSTS else ["job"]:
                    if work == "function":  # A node waits some seconds before it runs its first one.
                        system.sample(work, given.jobs // 4, given.settle_s)
                    sample = system.sample(work, given.jobs, given.settle_s)
                    samples.setdefault((name, work), []).append(sample)
                    print(f"{name}, {work}: {sample['rate']:.0f} jobs/s, {sample['cpu_us']:.0f} µs each", flush=True)
    return [
        {"work": work, "system": name, "figure": figure, **summary([sample[figure] for sample in its_samples])}
        for (name, work), its_samples in samples.items()
        for figure in ("rate", "cpu_us")
    ]


def options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=4000, help="in a sample")
    parser.add_argument("--runs", type=int, default=3, help="samples for each figure")
    parser.add_argument("--directory", type=Path, default=Path("/var/tmp"), help="for all data (default: %(default)s)")
    parser.add_argument("--baseline", type=build_directory, help="the directory of a build, such as the last release")
    parser.add_argument("--tiny", action="store_true", help="only see that it runs, on any file system")
    parser.add_argument("--json", type=Path, help="default: results/jobs.json, or results/local/ for other sizes")
    given = parser.parse_args()
    given.full_size = has_defaults(parser, given, but=("directory", "baseline"))
    given.settle_s = 0 if given.tiny else SETTLE_S
    if given.jobs < 4 or given.runs <= 0:
        parser.error("--jobs must be at least 4, and --runs at least 1")
    if not given.directory.is_dir():
        parser.error(f"{given.directory} is no directory")
    if given.tiny:
        given.jobs, given.runs = 40, 1
    elif file_system(given.directory) in ("tmpfs", "ramfs"):
        parser.error(f"{given.directory} is in memory, where a flush costs nothing: choose another --directory")
    return given


def main() -> None:
    given = options()
    record = Record("jobs", given.json, full_size=given.full_size)
    starts: dict[str, Start] = {"one_host": partial(start_ours, hosts=1), "three_hosts": partial(start_ours, hosts=3)}
    if given.baseline is not None:
        starts["baseline"] = partial(start_ours, hosts=3, build=given.baseline)
    versions = {"barrel_p2p": our_version(), "loop": event_loop.name()}
    workers, left_out = {}, {}
    if why := celery_is_missing():
        left_out["Celery"] = why
        print(f"left out: {why}")
    else:
        redis = subprocess.check_output(["redis-server", "--version"], text=True).split()[2].removeprefix("v=")
        versions |= {"Celery": version("celery"), "Redis": redis}
        for name, flushes in FLUSHES.items():
            workers[name] = best_workers(given, flushes=flushes)
            starts[name] = partial(start_celery, workers=workers[name], flushes=flushes)
    figures = {"file_system": file_system(given.directory), "versions": versions, "left_out": left_out}
    figures |= {"jobs": given.jobs, "runs": given.runs, "workers": workers, "rows": measure(starts, given)}
    print(f"\n{page.jobs(figures)}\n\n{page.job_targets(figures)}\n")
    record.write(figures)


if __name__ == "__main__":
    main()
