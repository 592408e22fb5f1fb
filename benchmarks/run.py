"""``make bench``: our nodes beside stock Erlang nodes and beside the floor of Python, in the same run.

    python benchmarks/run.py [--quick|--tiny] [--only PATTERN,...] [--systems NAME,...] [--runs N] [--json PATH]
                             [--one-core] [--loop asyncio]

``--quick`` does a tenth of the work and sets its ratios beside the committed ones. Each round starts every
system afresh and takes the works one by one through all systems, so that a change of the machine's mood hits
them alike; the order of the systems turns by one each round. How to read it: benchmarks/README.md.
"""

from __future__ import annotations

import argparse
import os
import platform
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent))

import event_loop
import page
from plan import FULL, QUICK, TINY, WORKS, Sizes, repeated
from report import Results, as_json, beside_published, machine, matches, table, write_json
from systems import FAULTS, Session, System, bare, codec, otp, ours, rivals
from systems.sessions import Sessions

PUBLISHED = Path(__file__).parent / "results" / "latest.json"
ONE_CORE = PUBLISHED.with_name("one-core.json")
BUSY = 0.5  # load average of the last minute above which we don't publish figures; not measured


def main() -> int:
    options = _options()
    sizes = TINY if options.tiny else QUICK if options.quick else FULL
    results = Results(versions={"python": platform.python_version(), "loop": event_loop.name()})
    works = [work for work in WORKS if _wanted(work, options.only)]
    systems = _installed(works, options.systems, results)
    if not works or not systems:
        print("nothing to measure: --only and --systems match no work that can run here", file=sys.stderr)
        return 2
    results.machine = machine()
    print(f"machine: {results.machine}\nversions: {results.versions}", flush=True)
    if results.machine["load_before"][0] > BUSY:
        print("warning: this machine is busy with something else; the figures below will show it", flush=True)
    for number in range(options.runs):
        turn = number % len(systems)
        _round(number + 1, options.runs, works, systems[turn:] + systems[:turn], sizes, results)
    print(table(results))
    if options.quick and PUBLISHED.exists():
        print(beside_published(results, PUBLISHED))
    write_json(as_json(results), options.json)
    print(f"\nwritten: {options.json}" + ("   (--quick: too short to publish)" if options.quick else ""))
    if options.json in (PUBLISHED, ONE_CORE):
        print(page.write())
    return 1 if any(text.startswith("ours") for text in results.failures) else 0


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Measures our nodes beside stock Erlang nodes and bare asyncio.")
    parser.add_argument("--quick", action="store_true", help="a tenth of the work, once: does everything run?")
    parser.add_argument("--tiny", action="store_true", help="next to nothing, once: do the programs run?")
    parser.add_argument("--only", default="*", help="rows or works by comma, with wildcards: call_*,pingpong")
    parser.add_argument("--systems", default="*", help="systems by comma, with wildcards: ours_*,otp_tls")
    parser.add_argument("--one-core", action="store_true", help="all systems share one core: a slow machine")
    parser.add_argument("--loop", choices=["asyncio", "uvloop"], help="of all Python programs (default uvloop)")
    parser.add_argument("--runs", type=int, help="samples of each row (default 5, with --quick 1)")
    parser.add_argument("--json", type=Path, help="default results/latest.json, of a part results/local/quick.json")
    options = parser.parse_args()
    options.quick = options.quick or options.tiny
    if options.loop:
        os.environ[event_loop.CHOICE] = options.loop
    if options.one_core:
        os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])  # the systems inherit it
    whole = not options.quick and not options.loop and options.only == options.systems == "*"
    options.runs = options.runs or (1 if options.quick else 5)
    published = ONE_CORE if options.one_core else PUBLISHED
    options.json = options.json or (published if whole else PUBLISHED.parent / "local" / "quick.json")
    return options


def known() -> list[System]:
    return [*ours.systems(), *otp.systems(), *rivals.systems(), *bare.systems(), *codec.systems()]


def _installed(works: list[str], wanted: str, results: Results) -> list[System]:
    """The systems that can run here; the others are named in the output with the reason."""
    found = []
    for system in known():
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
                again = [system for system in systems if system.name in repeated(work)]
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
