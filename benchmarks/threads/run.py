"""A server whose method computes: in threads with the GIL, in threads without it, and with ``offload``.

    python -m benchmarks threads [--seconds 2] [--rounds 3] [--with-gil PYTHON] [--without-gil PYTHON] [--json PATH]

A client keeps two jobs open, and makes a quick call every 2 ms. Plain calls are measured without any job. Server and
client are OS processes on loopback, and run on the same Python. Each round starts all pairs afresh, and they take
turns. The run fails if a program has the GIL and shouldn't, or the other way round.
"""

from __future__ import annotations

import argparse
import itertools
import json
import subprocess
import sys
import tempfile
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

import barrel_p2p
from benchmarks import page
from benchmarks.support.child import Child, python
from benchmarks.support.figures import summary
from benchmarks.support.publishing import Record, has_defaults
from benchmarks.threads.plan import CALLS, JOBS, SIDES, Side

# ``make bench-threads`` creates both.
WITH_GIL: Final = Path(sys.prefix, "python3.14/bin/python")
WITHOUT_GIL: Final = Path(
    subprocess.check_output([Path(__file__).parents[2] / ".ci/newest", "path"], text=True).strip()
)
SOURCE: Final = Path(barrel_p2p.__file__).parents[1]  # it has the extension for each of them
TIMEOUT_S: Final = 120.0
WARM_UP_FRACTION: Final = 0.1


class Pair:
    """A server and its client."""

    def __init__(self, stack: ExitStack, side: Side, interpreter: Path) -> None:
        self._side = side
        self._interpreter = interpreter
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        self._server = self._start(stack, "server", directory)
        self.versions: dict[str, str] = json.loads(" ".join(self._server.wait_ready(TIMEOUT_S)))
        self._client = self._start(stack, "client", directory)
        self._client.wait_ready(TIMEOUT_S)

    def measure(self, seconds: float) -> dict[str, float]:
        self._check_gil()
        figures = {}
        if self._side.runner == "thread":  # Plain calls don't depend on the runner.
            for name in CALLS:
                figures[name] = self._cpu_us_per_call(name, seconds / 2)
        for job, rows in JOBS.items():
            figures.update(zip(rows, self._run_jobs(job, seconds), strict=True))
        self._check_gil()  # A late import of an extension can turn the GIL on.
        return figures

    def _start(self, stack: ExitStack, role: str, directory: str) -> Child:
        command = python("threads.program", role, directory, interpreter=str(self._interpreter))
        program = Child(role, command, env={"PYTHONPATH": str(SOURCE)})
        stack.callback(program.stop)
        return program

    def _check_gil(self) -> None:
        for program in (self._server, self._client):
            (has_gil,) = program.ask("gil", TIMEOUT_S)
            if bool(has_gil) != self._side.has_gil:
                state = "on" if has_gil else "off"
                advice = "Check that interpreter, its extensions and the variable PYTHON_GIL."
                sys.exit(f"Can't measure {self._side.title}: the GIL is {state} in {self._interpreter}. {advice}")

    def _cpu_us_per_call(self, name: str, seconds: float) -> float:
        self._warm_up(f"calls {name}", seconds)
        before = self._cpu_seconds()
        (count,) = self._client.ask(f"calls {name} {seconds}", TIMEOUT_S)
        return (self._cpu_seconds() - before) / count * 1e6

    def _run_jobs(self, job: str, seconds: float) -> list[float]:
        command = f"jobs {job} {self._side.runner}"
        self._warm_up(command, seconds)
        return self._client.ask(f"{command} {seconds}", TIMEOUT_S)

    def _warm_up(self, command: str, seconds: float) -> None:
        self._client.ask(f"{command} {seconds * WARM_UP_FRACTION}", TIMEOUT_S)

    def _cpu_seconds(self) -> float:
        return self._server.cpu_seconds() + self._client.cpu_seconds()


def main(options: argparse.Namespace) -> dict[str, Any]:
    samples: dict[tuple[str, str], list[float]] = defaultdict(list)
    builds = {}
    for _, (name, side) in itertools.product(range(options.rounds), SIDES.items()):
        with ExitStack() as stack:
            pair = Pair(stack, side, options.with_gil if side.has_gil else options.without_gil)
            figures = pair.measure(options.seconds)
        builds[name] = pair.versions
        for work, figure in figures.items():
            samples[work, name].append(figure)
    rows = [{"work": work, "system": name, **summary(values)} for (work, name), values in samples.items()]
    without_gil = {f"{software} without the GIL": version for software, version in builds["no_gil"].items()}
    versions = builds["gil"] | without_gil
    return {"python": versions["python"], "runs": options.rounds, "versions": versions, "builds": builds, "rows": rows}


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Measures a server that computes, with and without the GIL.")
    parser.add_argument("--seconds", type=float, default=2.0, help="of each sample of jobs; plain calls get half")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--with-gil", type=Path, default=WITH_GIL, metavar="PYTHON")
    parser.add_argument("--without-gil", type=Path, default=WITHOUT_GIL, metavar="PYTHON")
    parser.add_argument("--json", type=Path)
    given = parser.parse_args()
    for path in (given.with_gil, given.without_gil):
        if not path.exists():
            parser.error(f"there is no Python at {path}; `make bench-threads` installs it")
    record = Record("threads", given.json, full_size=has_defaults(parser, given))
    document = main(given)
    print(page.threads(document), page.thread_targets(document), sep="\n\n")
    record.write(document)
