"""``make bench``: our nodes beside stock Erlang nodes, brokers and Python rivals, in the same run.

    python -m benchmarks messages [--table NAME] [--quick|--tiny] [--only PATTERN,...] [--systems NAME,...]
                             [--runs N] [--json PATH] [--one-core] [--loop asyncio] [--plain DIR] [--baseline DIR]

The tables ``hosts`` and ``jumbo`` are measured between machines, and ``--table hosts`` takes both.

``--quick`` does a tenth of the work on loopback and sets its ratios beside the committed ones. Each round starts every
system afresh and takes the works one by one through all systems, so that a change of the machine's mood hits them
alike; the order of the systems turns by one each round. How to read it: benchmarks/README.md.
"""

from __future__ import annotations

import argparse
import os
import platform
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from benchmarks import page
from benchmarks.messages.plan import (
    BETWEEN_HOSTS,
    FULL,
    HOST_TARGETS,
    HOST_WORKS,
    JUMBO_TARGETS,
    JUMBO_WORKS,
    LOOPBACK_WORKS,
    QUICK,
    TINY,
    WORKS,
    Sizes,
    repeated,
)
from benchmarks.messages.report import Results, as_json, beside_published, matches
from benchmarks.messages.systems import FAULTS, Session, System, builds, library, otp, ours, pubsub, rivals
from benchmarks.messages.systems.sessions import Sessions
from benchmarks.support import event_loop
from benchmarks.support.figures import named
from benchmarks.support.hosts import JUMBO_MTU, LOOPBACK, MTU, Network, switched
from benchmarks.support.publishing import LOCAL, RESULTS, commit, destination, machine, write_json

PUBLISHED = RESULTS / "loopback.json"
#: The MTU, the works and the targets of each table between machines.
HOST_TABLES = {"hosts": (MTU, HOST_WORKS, HOST_TARGETS), "jumbo": (JUMBO_MTU, JUMBO_WORKS, JUMBO_TARGETS)}


def main() -> int:
    options, here = _options(), machine()
    print(f"machine: {here}", flush=True)
    measured = []
    for table in _tables(options):
        results = _between_hosts(table, options, here) if table in HOST_TABLES else _on_loopback(options, here)
        if results:
            measured.append(results)
    if not measured:
        print("nothing to measure: --only and --systems match no work that can run here", file=sys.stderr)
        return 2
    return 1 if any(text.startswith("ours") for results in measured for text in results.failures) else 0


def _tables(options: argparse.Namespace) -> list[str]:
    if options.table is None:
        return [*HOST_TABLES, "loopback"]
    if options.table == "hosts" and not options.json:  # a file holds one table
        return list(HOST_TABLES)
    return [options.table]


def _between_hosts(table: str, options: argparse.Namespace, here: dict[str, Any]) -> Results | None:
    mtu, works, targets = HOST_TABLES[table]
    with switched(3, mtu) as network:
        results = Results(network.about, targets, machine=here)
        path = options.json or (RESULTS if options.whole and network != LOOPBACK else LOCAL) / f"{table}.json"
        systems = builds.systems(network, options.plain, options.baseline) + _host_systems(network)
        return _measure(options, works, systems, options.sizes or BETWEEN_HOSTS, path, results)


def _on_loopback(options: argparse.Namespace, here: dict[str, Any]) -> Results | None:
    results = Results(LOOPBACK.about, machine=here)
    path = options.json or (PUBLISHED if options.whole else LOCAL / "quick.json")
    measured = _measure(options, LOOPBACK_WORKS, _loopback_systems(), options.sizes or FULL, path, results)
    if measured and options.quick and PUBLISHED.exists():
        print(beside_published(results, PUBLISHED))
    return measured


def _measure(
    options: argparse.Namespace,
    offered: tuple[str, ...],
    candidates: list[System],
    sizes: Sizes,
    path: Path,
    results: Results,
) -> Results | None:
    """Measures, prints and writes one table; None if the options leave nothing of it."""
    results.versions = {"python": platform.python_version(), "loop": event_loop.name()}
    works = [work for work in offered if _wanted(work, options.only)]
    systems = _installed(candidates, works, options.systems, results)
    if not systems:
        return None
    print(f"\n{results.network}: {named(results.versions)}", flush=True)
    path, begun_at = destination(path), commit()
    for number in range(options.runs):
        turn = number % len(systems)
        _round(number + 1, options.runs, works, systems[turn:] + systems[:turn], sizes, results)
        path = destination(path)
    document = as_json(results)
    print(f"\n{page.messages(document)}\n\n{page.message_targets(document, results.targets)}")
    for system, why in results.left_out.items():
        print(f"left out: {system}: {why}")
    for failure in results.failures:
        print(f"FAILED: {failure}")
    write_json(as_json(results) | {"commit": begun_at}, path)
    print(f"\nwritten: {path}" + ("   (--quick: too short to publish)" if options.quick else ""))
    return results


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Measures our nodes beside stock Erlang nodes and other rivals.")
    parser.add_argument("--table", choices=[*HOST_TABLES, "loopback"], help="only this one; hosts includes jumbo")
    parser.add_argument("--quick", action="store_true", help="a tenth of the work, once: does everything run?")
    parser.add_argument("--tiny", action="store_true", help="next to nothing, once: do the programs run?")
    parser.add_argument("--only", default="*", help="rows or works by comma, with wildcards: call_*,pingpong")
    parser.add_argument("--systems", default="*", help="systems by comma, with wildcards: ours_*,otp_tls")
    parser.add_argument("--one-core", action="store_true", help="all systems share one core: a slow machine")
    parser.add_argument("--loop", choices=["asyncio", "uvloop"], help="of all Python programs (default uvloop)")
    parser.add_argument("--plain", type=Path, help="between hosts, also measure this directory's build without PGO")
    parser.add_argument("--baseline", type=Path, help="between hosts, also measure this directory's earlier build")
    parser.add_argument("--runs", type=int, help="rounds (default 3, with --quick 1)")
    parser.add_argument("--json", type=Path, help="for one table; default in results/, of a part in results/local/")
    options = parser.parse_args()
    options.quick = options.quick or options.tiny
    if options.loop:
        os.environ[event_loop.CHOICE] = options.loop
    if options.one_core:
        os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])  # the systems inherit it
    if options.quick or options.one_core:
        options.table = options.table or "loopback"
    if options.json and not options.table:
        parser.error("--json takes one table: add --table hosts or --table loopback")
    usual = not (options.quick or options.loop or options.one_core)
    options.whole = usual and options.only == options.systems == "*"
    options.sizes = TINY if options.tiny else QUICK if options.quick else None
    options.runs = options.runs or (1 if options.quick else 3)
    return options


def known() -> list[System]:
    return [*_loopback_systems(), *_host_systems(LOOPBACK), *builds.systems(LOOPBACK, Path(), Path())]


def _loopback_systems() -> list[System]:
    return [*ours.systems(), *otp.systems(), *rivals.systems()]


def _host_systems(network: Network) -> list[System]:
    erlang = [otp.Otp("otp_tcp", tls=False, network=network), otp.Otp("otp_tls", tls=True, network=network)]
    erlang.append(otp.Otp("otp_tcp_delay", tls=False, network=network, batches=True))
    return [ours.OursQuic(network), *erlang, *library.systems(network), *pubsub.systems(network)]


def _installed(candidates: list[System], works: list[str], wanted: str, results: Results) -> list[System]:
    """The systems that can run here; the others are named in the output with the reason."""
    found = []
    for system in candidates:
        if not matches(system.name, wanted) or not set(system.works) & set(works):
            continue
        why = system.missing()
        if why is None:
            found.append(system)
            results.versions.update(system.versions())
        else:
            results.left_out[system.name] = why
    return found


def _round(turn: int, of: int, works: list[str], systems: list[System], sizes: Sizes, results: Results) -> None:
    begin = time.monotonic()
    for group in ([s for s in systems if not s.alone], [s for s in systems if s.alone]):
        _together(works, group, sizes, results)
    print(f"round {turn} of {of}: {time.monotonic() - begin:.0f} s", flush=True)


def _together(works: list[str], systems: list[System], sizes: Sizes, results: Results) -> None:
    with tempfile.TemporaryDirectory(prefix="barrel-bench-") as folder:
        sessions: Sessions[Session] = Sessions(Path(folder))
        try:
            for work in works:
                again = [system for system in systems if system.name in repeated(work, results.targets)]
                for system in systems + again * (sizes.repeats - 1):
                    if work in system.works:
                        _sample(work, system, sessions, sizes, results)
        finally:
            sessions.close()


def _sample(work: str, system: System, sessions: Sessions[Session], sizes: Sizes, results: Results) -> None:
    try:
        values = sessions.of(system).run(work, sizes)
    except FAULTS as fault:
        results.failures.append(f"{system.name} {work}: {fault}")
        sessions.drop(system)
        return
    for row, value in zip(WORKS[work], values, strict=False):  # not every system has a figure for the CPU time
        results.add(row.name, system.name, value)


def _wanted(work: str, patterns: str) -> bool:
    return any(matches(name, patterns) for name in (work, *(row.name for row in WORKS[work])))


if __name__ == "__main__":
    sys.exit(main())
