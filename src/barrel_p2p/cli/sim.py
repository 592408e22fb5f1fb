"""``barrel sim SCENARIO``: simulate a cluster with the real protocol code, in virtual time."""

from __future__ import annotations

import argparse
import dataclasses
import json
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

from barrel_p2p import testing
from barrel_p2p.cli.arguments import Parser
from barrel_p2p.cli.exits import FAILED, OK, Usage
from barrel_p2p.testing import Progress, Report, Scenario, SimulationFailed, load, standard
from barrel_p2p.testing.simulate import needed_duration

TEXT = """\
Simulate a cluster of thousands of nodes, and report whether they stay connected, how many of them a broadcast reaches,
and in how many hops. Without SCENARIO, list the standard scenarios.

The nodes run the real code of membership and broadcast. In a scenario with `services = true` they are whole nodes that
use all services, which suits up to 200 nodes. The same scenario and seed always give the same run.

Exit status 1 if a check fails. The error message ends with the command that repeats the run.
"""
EXAMPLES = (
    "barrel sim --list",
    "barrel sim join --nodes 10000",
    "barrel sim services --nodes 20",
    "barrel sim chaos --seed 7 --seeds 100",
    "barrel sim my-scenario.toml --json > report.json",
    "barrel sim --all",
)
MAX_NODES, MAX_WHOLE_NODES = 10_000, 200  # Larger runs take many gigabytes, or hours.
PROGRESS_SECONDS = 0.2  # between two lines of progress
TABLE = "{:<12} {:>6} {:>6} {:>8} {:>10} {:>9} {:>12} {:>11} {:>9}"
HEAD = ("scenario", "nodes", "seed", "wall s", "events/s", "connected", "reliability", "redundancy", "last hop")


def parser(name: str) -> Parser:
    made = Parser(name, TEXT, EXAMPLES)
    made.add_argument(
        "scenario", metavar="SCENARIO", nargs="*", help="a standard scenario (see --list), or a .toml file"
    )
    made.add_argument("--list", action="store_true", help="list the standard scenarios")
    made.add_argument("--all", action="store_true", help="run all standard scenarios but siege")
    made.add_argument("--seed", type=int, metavar="NUMBER", help="seed of all randomness, instead of the scenario's")
    made.add_argument("--seeds", type=int, metavar="NUMBER", default=1, help="run this many seeds in a row")
    made.add_argument("--nodes", type=int, metavar="NUMBER", help="number of nodes, instead of the scenario's")
    made.add_argument("--json", action="store_true", help="print each report as one line of JSON")
    return made


def run(arguments: argparse.Namespace) -> int:
    scenarios = arguments.scenario
    if arguments.all:
        scenarios = [name for name in standard() if name != "siege"]  # it shows a limit, and fails for some seeds
    if arguments.list or not scenarios:
        for name in standard():
            print(f"{name:<12} {load(name).about}")
        return OK
    if (arguments.nodes is not None and arguments.nodes < 1) or arguments.seeds < 1:
        raise Usage("barrel sim: --nodes and --seeds must be at least 1")
    plans = [load(name) for name in scenarios]  # A slip in the last file must not show only after an hour.
    for plan in plans:
        _check_size(plan, arguments.nodes or plan.nodes)
        _check_duration(plan)
    several = len(scenarios) > 1 or arguments.seeds > 1
    if several and not arguments.json:
        print(TABLE.format(*HEAD))
    status = OK
    for name, plan in zip(scenarios, plans, strict=True):
        first = plan.seed if arguments.seed is None else arguments.seed
        for seed in range(first, first + arguments.seeds):
            if not _run(name, seed, arguments, several):
                status = FAILED
    return status


def _check_size(plan: Scenario, nodes: int) -> None:
    limit, how = (MAX_WHOLE_NODES, "with") if plan.services else (MAX_NODES, "without")
    if nodes > limit:
        text = f"barrel sim: {plan.name} has {nodes:,} nodes, and the limit of a scenario {how} services is {limit:,}"
        raise Usage(f"{text}: give --nodes {limit}")


def _check_duration(plan: Scenario) -> None:
    needed = needed_duration(plan)
    if needed > plan.duration:
        text = f"barrel sim: {plan.name} ends before its last broadcasts are over, so the report leaves them out"
        print(f"{text}. Set duration = {needed:g}", file=sys.stderr, flush=True)


def _run(name: str, seed: int, arguments: argparse.Namespace, several: bool) -> bool:
    """Run one scenario with one seed and print the report. Returns False if a check failed."""
    try:
        with _progress_bar(name) as progress:
            report = testing.run(name, seed=seed, nodes=arguments.nodes, progress=progress)
    except SimulationFailed as failure:
        print(f"FAILED {failure}", flush=True)
        for problem in failure.problems[1:10]:
            print(f"  also: {problem}")
        return False
    if arguments.json:
        print(json.dumps(dataclasses.asdict(report), default=str))
    elif several:
        print(_row(report), flush=True)
    else:
        print("\n".join(report.lines()))
    return True


def _row(report: Report) -> str:
    speed = f"{report.wall:.1f}", f"{report.events_per_second:,.0f}"
    connected = f"{report.phases['end'].component:.2%}"
    broadcasts = "", "", ""
    if report.broadcasts:
        last = report.broadcasts[-1]
        broadcasts = f"{last.reliability:.2%}", f"{last.redundancy:.3f}", f"{last.last_hop:.1f}"
    return TABLE.format(report.scenario, report.nodes, report.seed, *speed, connected, *broadcasts)


@contextmanager
def _progress_bar(name: str) -> Iterator[Progress]:
    """Show a progress bar for the length of the block, if standard error is a terminal."""
    is_on, shown_at = sys.stderr.isatty(), time.monotonic()

    def show(passed: float, whole: float, live: int) -> None:
        nonlocal shown_at
        if is_on and time.monotonic() - shown_at >= PROGRESS_SECONDS:
            shown_at, bar = time.monotonic(), "#" * int(30 * passed / whole)
            line = f"\r{name} [{bar:<30}] {passed:6.0f} of {whole:.0f} s, {live} nodes"
            print(line, end="", file=sys.stderr, flush=True)

    try:
        yield show
    finally:
        if is_on:
            print("\r" + " " * 100 + "\r", end="", file=sys.stderr, flush=True)
