"""Calls, one-way messages and failure detection beside zenoh, Pulsing, casty and xoscar.

    python -m benchmarks peers [--seconds 0.7] [--rounds 3] [--limit 80] [--only SYSTEM ...] [--json PATH]

Each system runs as a server and a client on loopback, in a network namespace. Each round starts all pairs afresh, and
they take turns. The failures come last: further pairs start, and then their servers are killed or frozen together.
"""

from __future__ import annotations

import argparse
import itertools
import os
import platform
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack
from dataclasses import dataclass
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Any, Final

from benchmarks import page
from benchmarks.messages.certificates import write_certificates
from benchmarks.peers.adapters import certificate_files
from benchmarks.peers.plan import FAILURES, ROWS, SYSTEMS
from benchmarks.support import event_loop
from benchmarks.support.child import Child, Daemon, python
from benchmarks.support.figures import summary
from benchmarks.support.hosts import Host, switched
from benchmarks.support.publishing import Record, has_defaults, our_version

TIMEOUT_S: Final = 120.0
SETTLE_S: Final = 3.0  # so that the last pair has exchanged heartbeats before its failure
FAILURE_INTERVAL_S: Final = 0.1  # so that no report waits for the CPU behind another failure


@dataclass(frozen=True, slots=True)
class Site:
    host: Host
    directory: str

    def start_pair(self, stack: ExitStack, system: str) -> tuple[Child, Child]:
        """Return the server and its client."""
        server = self._start(stack, system)
        (address,) = server.wait_ready(TIMEOUT_S)
        client = self._start(stack, system, address)
        client.wait_ready(TIMEOUT_S)
        return server, client

    def _start(self, stack: ExitStack, system: str, *arguments: str) -> Child:
        command = [*self.host.inside, *python("peers.program", system, self.directory, *arguments)]
        environment = {"XOSCAR_DIR": self.directory, "RUST_LOG": "off"}  # xoscar would write into the home directory
        program = Daemon(system, command, env=environment)
        stack.callback(program.stop)
        return program


@dataclass(frozen=True, slots=True)
class Trial:
    """A pair whose server is going to fail."""

    system: str
    failure: str
    server: Child
    client: Child


def measure_speed(site: Site, systems: list[str], rounds: int, seconds: float) -> list[dict[str, Any]]:
    samples: dict[tuple[str, str], list[float]] = defaultdict(list)
    for _, system in itertools.product(range(rounds), systems):
        with ExitStack() as stack:
            _, client = site.start_pair(stack, system)
            figures = client.ask(f"measure {seconds}", TIMEOUT_S)
        for work, figure in zip(ROWS, figures, strict=True):
            samples[work, system].append(figure)
    return [{"work": work, "system": system, **summary(values)} for (work, system), values in samples.items()]


def measure_detection(site: Site, systems: list[str], rounds: int, limit_s: float) -> list[dict[str, Any]]:
    """All trials run at the same time, because some take the whole limit."""
    watchers = [system for system in systems if SYSTEMS[system].reports]
    delays: dict[tuple[str, str, str], list[float]] = defaultdict(list)
    with ExitStack() as stack:
        cases = itertools.product(range(rounds), watchers, FAILURES)
        trials = [Trial(system, failure, *site.start_pair(stack, system)) for _, system, failure in cases]
        time.sleep(SETTLE_S)
        failure_times = [_fail(trial) for trial in trials]
        for trial, failed_at in zip(trials, failure_times, strict=True):
            times = trial.client.ask(f"reports {failed_at + limit_s}", limit_s + TIMEOUT_S)
            for report, reported_at in zip(SYSTEMS[trial.system].reports, times, strict=True):
                if reported_at < failed_at:
                    raise RuntimeError(f"{trial.system} reported {report!r} too early; try again on an idle machine")
                delays[trial.system, report, trial.failure].append(reported_at - failed_at)
    return [_detection_row(*case, values, limit_s) for case, values in delays.items()]


def _fail(trial: Trial) -> float:
    """Return the time of the failure."""
    trial.client.ask("watch", TIMEOUT_S)
    time.sleep(FAILURE_INTERVAL_S)
    failed_at = time.monotonic()
    os.kill(trial.server.pid, FAILURES[trial.failure])
    return failed_at


def _detection_row(system: str, report: str, failure: str, delays: list[float], limit_s: float) -> dict[str, Any]:
    in_time = [delay for delay in delays if delay <= limit_s]
    row = {"system": system, "report": report, "failure": failure, "missed": len(delays) - len(in_time)}
    return row | summary(in_time) if in_time else row


def main(options: argparse.Namespace) -> dict[str, Any]:
    versions = {"python": platform.python_version(), "loop": event_loop.name(), "barrel_p2p": our_version()}
    left_out = {}
    for system in (SYSTEMS[name] for name in options.only if name != "ours"):
        try:
            versions[system.package] = version(system.package)
        except PackageNotFoundError:
            left_out[system.title] = "it needs `make bench-peers`"
    systems = [name for name in options.only if SYSTEMS[name].title not in left_out]
    with switched(1) as network, tempfile.TemporaryDirectory() as directory:
        write_certificates(*certificate_files(Path(directory)))
        site = Site(network.hosts[0], directory)
        rows = measure_speed(site, systems, options.rounds, options.seconds)
        detection = measure_detection(site, systems, options.rounds, options.limit) if options.limit else []
    figures = {"runs": options.rounds, "limit_s": options.limit, "versions": versions, "left_out": left_out}
    return figures | {"rows": rows, "detection": detection}


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Measures calls, messages and failure detection beside other peers.")
    parser.add_argument("--seconds", type=float, default=0.7, help="of each sample")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--limit", type=float, default=80, help="seconds to wait for a report; 0 skips the failures")
    parser.add_argument("--only", nargs="+", choices=SYSTEMS, default=list(SYSTEMS))
    parser.add_argument("--json", type=Path)
    given = parser.parse_args()
    record = Record("peers", given.json, full_size=has_defaults(parser, given))
    document = main(given)
    print(page.peers(document))
    if document["detection"]:
        print(f"\n{page.detection(document)}")
    for title, why in document["left_out"].items():
        print(f"left out: {title}: {why}")
    record.write(document)
