"""The cost of many operations at two sizes, each beside a reference if it has a fair one.

    python -m benchmarks widths [--only lock,maps] [--targets] [--baseline DIRECTORY] [--rounds 3] [--json PATH]

``benchmarks/README.md`` has the method.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from benchmarks.support.arguments import build_directory
from benchmarks.support.child import python
from benchmarks.support.publishing import Record, has_defaults, our_version
from benchmarks.widths import report
from benchmarks.widths.program import GROUPS

ROOT: Final = Path(__file__).resolve().parents[2]
TIMEOUT_S: Final = 120.0  # for one group at one size


class Run:
    """The samples of a run. ``builds`` has the directory of each build, or None for the installed one."""

    def __init__(self, builds: dict[str, Path | None]) -> None:
        self._builds = builds
        self._rows: dict[tuple[str, str, str], dict[str, Any]] = {}  # by group, build and row
        self._left_out: dict[str, str] = {}
        self.failures: list[str] = []

    def sample(self, name: str, size: int) -> None:
        for build, directory in self._builds.items():
            if directory is None or not GROUPS[name].is_new:
                for line in self._lines(name, size, directory):
                    self._note(name, size, build, json.loads(line))

    def _lines(self, name: str, size: int, build: Path | None) -> list[str]:
        with tempfile.TemporaryDirectory() as folder:
            paths = [build, ROOT, os.environ.get("PYTHONPATH")]
            environment = {name: value for name, value in os.environ.items() if not name.startswith("BARREL_")}
            environment["PYTHONPATH"] = os.pathsep.join(str(path) for path in paths if path)
            environment |= {"XDG_DATA_HOME": folder, "BARREL_DISCOVERY_DIR": f"{folder}/discovery"}
            command = python("widths.program", name, str(size))
            pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
            child = subprocess.Popen(command, cwd=folder, env=environment, text=True, start_new_session=True, **pipes)
            try:
                output, errors = child.communicate(timeout=TIMEOUT_S)
            except subprocess.TimeoutExpired:
                output, errors = "", f"no end within {TIMEOUT_S:g} s"
            finally:
                with suppress(ProcessLookupError):  # the child, and the servers that it has started
                    os.killpg(child.pid, signal.SIGKILL)
            if child.wait():
                self.failures.append(f"{name} at {size} with {build or 'this build'}\n{errors}")
        return output.splitlines()

    def _note(self, name: str, size: int, build: str, figure: dict[str, Any]) -> None:
        if "left_out" in figure:
            self._left_out[figure["left_out"]] = figure["why"]
            return
        seconds = figure.pop("seconds")
        row = self._rows.setdefault(
            (name, build, figure["row"]), {"group": name, "build": build, "seconds": {}} | figure
        )
        row["seconds"].setdefault(size, []).append(seconds)

    def document(self) -> dict[str, Any]:
        rows = []
        for row in self._rows.values():
            medians = [float(f"{statistics.median(samples):.3g}") for samples in row["seconds"].values()]
            rows.append(row | {"sizes": list(row["seconds"]), "seconds": medians})
        versions = {"barrel_p2p": our_version()}
        return {"versions": versions, "left_out": self._left_out, "failures": self.failures, "rows": rows}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0], epilog=f"The groups: {', '.join(GROUPS)}")
    parser.add_argument("--only", default="", help="the groups whose names contain one of these words, with commas")
    parser.add_argument("--targets", action="store_true", help="only the groups that have a target")
    parser.add_argument("--baseline", type=build_directory, help="a directory in which another build is installed")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--tiny", action="store_true", help="the small sizes, once: shows that the programs work")
    parser.add_argument("--json", type=Path)
    given = parser.parse_args()
    names = [name for name in GROUPS if any(word in name for word in given.only.split(","))]
    names = [name for name in names if GROUPS[name].has_target or not given.targets]
    if not names:
        parser.error(f"no group is left. The groups: {', '.join(GROUPS)}")
    record = Record("widths", given.json, full_size=has_defaults(parser, given))
    run = Run({"ours": None} | ({"baseline": given.baseline} if given.baseline else {}))
    rounds = 1 if given.tiny else given.rounds
    for number in range(rounds):
        for name in names:
            print(f"round {number + 1} of {rounds}: {name}", file=sys.stderr, flush=True)
            for size in GROUPS[name].sizes[: 1 if given.tiny else None]:
                run.sample(name, size)
    document = run.document() | {"runs": rounds}
    print(report.tables(document), report.targets(document), *run.failures, sep="\n\n")
    record.write(document)
    sys.exit(bool(run.failures))


if __name__ == "__main__":
    main()
