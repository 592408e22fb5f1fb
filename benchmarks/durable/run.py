"""Durable calls on three hosts, beside PostgreSQL with two standbys and three nodes of Restate."""

from __future__ import annotations

import argparse
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from benchmarks import page
from benchmarks.durable.systems import SYSTEMS, TIMEOUT_S, Ours
from benchmarks.support import event_loop
from benchmarks.support.arguments import build_directory
from benchmarks.support.figures import summary
from benchmarks.support.publishing import Record, file_system, has_defaults

#: The operation and the callers of each row. External ids come last, because a key keeps them.
ROWS: Final = {
    "reads, 50 callers": "read 50",
    "atomic saves, one caller": "save 1",
    "atomic saves, 50 callers": "save 50",
    "first saves of new keys, 50 callers": "create 50",
    "saves with an external id, 50 callers": "save_with_id 50",
}
#: The systems of a group take turns. Restate runs alone, so that its background work slows no other system.
GROUPS: Final = (("ours", "postgres"), ("restate",))
WARM_UP: Final = 3  # times the length of a sample


def measure(names: list[str], given: argparse.Namespace) -> list[dict[str, Any]]:
    rows = []
    with tempfile.TemporaryDirectory(prefix="durable-", dir=given.directory) as top, ExitStack() as stack:
        Path(top).chmod(0o755)  # for the user of the database
        systems = {name: SYSTEMS[name] for name in names}
        if "ours" in systems and given.baseline is not None:
            systems["baseline"] = Ours(given.baseline)
        callers = {name: system.start(stack, Path(top, name).absolute()) for name, system in systems.items()}
        for caller in callers.values():
            caller.wait_ready(TIMEOUT_S)

        def sample(command: str, seconds: float) -> dict[str, float]:
            return {name: callers[name].ask(f"{command} {seconds}", seconds + TIMEOUT_S)[0] for name in callers}

        sample("save 50", WARM_UP * given.seconds)
        for title, command in ROWS.items():
            print(f"{' and '.join(names)}: {title}", flush=True)
            if command.startswith("save_with_id"):
                sample(command, WARM_UP * given.seconds)  # A key in use has many ids already.
            samples = [sample(command, given.seconds) for _ in range(given.runs)]
            rows += [{"work": title, "system": name, **summary([each[name] for each in samples])} for name in callers]
    return rows


def options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--systems", default=",".join(SYSTEMS), help="default: %(default)s")
    parser.add_argument("--seconds", type=float, default=2.0, help="of a sample")
    parser.add_argument("--runs", type=int, default=3, help="samples for each figure")
    parser.add_argument("--directory", type=Path, default=Path("/var/tmp"), help="for all data (default: %(default)s)")
    parser.add_argument("--baseline", type=build_directory, help="the directory of a build, such as the last release")
    parser.add_argument("--tiny", action="store_true", help="only see that it runs, on any file system")
    parser.add_argument("--json", type=Path, help="default: results/durable.json, or results/local/ for other sizes")
    given = parser.parse_args()
    given.full_size = has_defaults(parser, given, but=("directory", "baseline"))
    given.systems = given.systems.split(",")
    if not set(given.systems) <= set(SYSTEMS):
        parser.error(f"the systems are {', '.join(SYSTEMS)}")
    if given.seconds <= 0 or given.runs <= 0:
        parser.error("--seconds and --runs must be above 0")
    if not given.directory.is_dir():
        parser.error(f"{given.directory} is no directory")
    if given.tiny:
        given.seconds, given.runs = 0.1, 1
    elif file_system(given.directory) in ("tmpfs", "ramfs"):
        parser.error(f"{given.directory} is in memory, where a flush costs nothing: choose another --directory")
    return given


def main() -> None:
    given = options()
    record = Record("durable", given.json, full_size=given.full_size)
    left_out = {name: why for name in given.systems if (why := SYSTEMS[name].missing())}
    for name, why in left_out.items():
        print(f"left out: {name}: {why}")
    rows, versions = [], {"loop": event_loop.name()}
    for group in GROUPS:
        if names := [name for name in group if name in given.systems and name not in left_out]:
            rows += measure(names, given)
        for name in names:
            versions |= SYSTEMS[name].versions()
    figures = {"file_system": file_system(given.directory), "versions": versions, "left_out": left_out}
    figures |= {"runs": given.runs, "rows": rows}
    print(f"\n{page.durable(figures)}\n")
    record.write(figures)


if __name__ == "__main__":
    main()
