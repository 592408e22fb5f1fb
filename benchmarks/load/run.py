"""Goodput and latency of three hosts that get three times the calls that they can answer, and their recovery.

    python -m benchmarks load [--only embedded-hot-1,postgres-few-8,...] [--seconds 12]

Each call saves 1,000 bytes, and has the default timeout. It goes to one hot key, to one of 200, or to a new one. One or
eight nodes call. They share one core, and the hosts and PostgreSQL share another. Each combination has new hosts.

The capacity is the best goodput at any load: that of the rush, and that of 50 and 500 callers that wait for their
answers. These run before and after the rush, and the mean counts, because the store grows meanwhile. No goodput
exceeds 100 %. A rush has a fixed rate, see ``offering.py``, and a third of the capacity follows it. Only the second
half of each stretch counts.

``pool-new-1`` is the rival. It writes to PostgreSQL itself, through a pool of asyncpg, with the same timeout.
"""

from __future__ import annotations

import argparse
import contextlib
import math
import os
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import fmean
from typing import Any, Final

from barrel_p2p._native import PGO
from benchmarks.load.offering import CALLERS
from benchmarks.load.site import LIMIT_S, STORES, Site, ask
from benchmarks.support import event_loop
from benchmarks.support.figures import rounded, show
from benchmarks.support.publishing import Record, file_system, has_defaults

KEYS: Final = {"new": None, "hot": 1, "few": 200}
PARTS: Final = tuple(f"{store}-{keys}-{nodes}" for store in STORES for keys in KEYS for nodes in (1, 8))
RIVAL: Final = "pool-new-1"
LIGHT_LOAD: Final = 0.75  # times the capacity. No call may fail.
IDLE_S: Final = (
    1.0  # the ``idle_timeout`` of new keys, so that later rushes don't find more live entities than earlier ones
)
REST_S: Final = 5.0  # from the end of a rush until calls have to succeed
KEPT_RATE: Final = 0.95  # a generator that offers less of its rate has failed to offer it
GOODPUT_LOAD: Final = 3
GOODPUT: Final = 0.8  # the target at that load, as a share of the capacity
RECOVERED: Final = 0.99  # the target for the calls after a rush

Row = dict[str, Any]


@contextlib.contextmanager
def on_core(core: int) -> Iterator[None]:
    """The programs that start in this block stay on one core."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {core})
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)


def measure(part: str, given: argparse.Namespace) -> dict[str, Any]:
    store, keys, nodes = part.split("-")
    cores, seconds = sorted(os.sched_getaffinity(0)), given.seconds
    with contextlib.ExitStack() as stack:
        site = Site(stack, given.directory)
        with on_core(cores[0]):
            url = None if store == "embedded" else site.start_database()
            if store in STORES:
                site.start_hosts({store: url}, LIMIT_S if KEYS[keys] else IDLE_S)
        with on_core(cores[-1]):
            generators = [
                site.start_node() if store in STORES else site.start(0, "pooled", str(url)) for _ in range(int(nodes))
            ]
        threads, count = stack.enter_context(ThreadPoolExecutor(int(nodes))), int(nodes)
        list(threads.map(lambda at: ask(generators[at], "aim", store, KEYS[keys], at, count), range(count)))

        def ask_all(*command: Any) -> list[tuple[float, ...]]:
            return list(zip(*threads.map(lambda each: ask(each, *command), generators), strict=True))

        def capacity() -> list[float]:
            return [sum(ask_all("capacity", callers // count, max(seconds / 6, 0.5))[0]) for callers in CALLERS]

        def offer(load: float, *times: float) -> list[float]:
            """The latencies are those of the slowest node."""
            offered, answered, median, slow, *counts = ask_all("rush", before / count, load, *times)
            return [sum(offered), sum(answered), max(median), max(slow), *map(sum, counts)]

        if not (before := max(first := capacity())):
            sys.exit(f"{part}: no call has succeeded, so there is no capacity to measure against")
        light, rush = offer(LIGHT_LOAD, seconds / 2, 0, 0), offer(GOODPUT_LOAD, seconds, given.rest, seconds / 6)
        capacities = [*map(fmean, zip(first, capacity(), strict=True)), rush[1]]
    rows = [row_of(before, max(capacities), *each) for each in ((LIGHT_LOAD, light), (GOODPUT_LOAD, rush))]
    print(*map(line_of, rows), sep="\n")
    return {
        "file_system": file_system(given.directory),
        "versions": {"loop": event_loop.name(), "extension": "optimized" if PGO else "not optimized"},
        "network": "namespaces" if site.has_namespaces else "loopback",
        "generator_has_own_core": len(cores) > 1,
        "seconds": seconds,
        "capacity_s": rounded(max(capacities)),
        "capacities_s": list(map(rounded, capacities)),
        "rows": rows,
    }


def row_of(before: float, capacity: float, load: float, figures: list[float]) -> Row:
    """``offered`` is a multiple of the capacity ``before`` the rush. A figure that no call gave is None."""
    offered, answered, median, slow, checked, succeeded, failed = figures
    return {
        "load": load,
        "capacity_s": rounded(capacity),
        "offered": rounded(offered / before),
        "kept_rate": offered >= KEPT_RATE * load * before,
        "goodput": rounded(answered / capacity),
        "p50_ms": None if math.isnan(median) else rounded(1000 * median),
        "p99_ms": None if math.isnan(slow) else rounded(1000 * slow),
        "failed": int(failed),
        "recovered": succeeded / checked if checked else None,
    }


def line_of(row: Row) -> str:
    text = f"load {row['load']:>4g}: goodput {row['goodput']:4.0%} of {show(row['capacity_s'])} calls a second"
    if row["p50_ms"] is not None:
        text += f", p50 {show(row['p50_ms'])} ms, p99 {show(row['p99_ms'])} ms"
    if row["recovered"] is not None:
        text += f"; {row['recovered']:.1%} succeed afterwards"
    if not row["kept_rate"]:
        text += f"; THE GENERATOR COULD OFFER ONLY {row['offered']:.2f} times the capacity"
    return text


def targets(rows: list[Row]) -> Iterator[str]:
    """A target that is met at less than its load is not proven."""

    def verdict(figure: float, target: float, judged: list[Row]) -> str:
        if figure < target:
            return f"MISSED ({figure:.1%})"
        if short := [f"{row['offered']:.1f} instead of {row['load']:g}" for row in judged if not row["kept_rate"]]:
            return f"NOT PROVEN ({figure:.1%}, but the load was {', '.join(short)})"
        return f"met ({figure:.1%})"

    failed = sum(row["failed"] for row in rows if row["load"] < 1)
    yield f"target: no call fails at {LIGHT_LOAD:.0%} of the capacity: " + (f"MISSED ({failed})" if failed else "met")
    (row,) = (row for row in rows if row["load"] == GOODPUT_LOAD)
    text = verdict(row["goodput"], GOODPUT, [row])
    yield f"target: goodput of at least {GOODPUT:.0%} at {GOODPUT_LOAD} times the capacity: {text}"
    rushes = [row for row in rows if row["load"] >= 1]
    text = verdict(min(row["recovered"] or 0 for row in rushes), RECOVERED, rushes)
    yield f"target: {RECOVERED:.0%} of the calls succeed {REST_S:g} s after any rush: {text}"


def options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Measures hosts of entities under too much load.")
    parser.add_argument("--only", default=",".join(PARTS), help="the combinations to run (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=12.0, help="of a rush")
    parser.add_argument("--directory", type=Path, default=Path("/var/tmp"), help="for all data (default: %(default)s)")
    parser.add_argument("--tiny", action="store_true", help="only see that it runs, on any file system")
    parser.add_argument("--json", type=Path, help="default: results/load.json, or results/local/ for other sizes")
    given = parser.parse_args()
    given.full_size = has_defaults(parser, given, but=("only", "directory"))
    given.only, given.directory, given.rest = given.only.split(","), given.directory.absolute(), REST_S
    if not set(given.only) <= {*PARTS, RIVAL}:
        parser.error(f"the combinations are {', '.join(PARTS)} and {RIVAL}")
    if given.seconds <= 0:
        parser.error("--seconds must be above 0")
    if not given.directory.is_dir():
        parser.error(f"{given.directory} is no directory")
    if given.tiny:
        given.seconds, given.rest = 0.3, 0.1
    elif file_system(given.directory) in ("tmpfs", "ramfs"):
        parser.error(f"{given.directory} is in memory, where a flush costs nothing: choose another --directory")
    return given


def main() -> None:
    given = options()
    if len(os.sched_getaffinity(0)) == 1:
        print("There is only one core, so the load generator takes CPU time from the hosts.")
    for part in given.only:
        print(f"--- {part}", flush=True)
        record = Record("load", given.json, full_size=given.full_size)
        figures = measure(part, given)
        print(*targets(figures["rows"]), sep="\n")
        record.write(figures, part=part)


if __name__ == "__main__":
    main()
