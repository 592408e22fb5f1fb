"""The CPU time of an idle pair of real nodes with default options, beside that of other releases.

Each node has its own OS process, and uses asyncio's loop. The pairs of all releases run at the same time, on loopback.
A sample is the CPU time of both processes in 20 s, with all their threads. ``make releases`` builds the last release.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from barrel_p2p import Node, __version__, _native
from barrel_p2p.support.waiting import wait_until
from benchmarks.support.child import Child, python
from benchmarks.support.figures import spread, summary

POLL_S: Final = 0.1
SETTLE_S: Final = 40.0  # The overlay shuffles faster for 30 s after a join.
SAMPLE_S: Final = 20.0  # a multiple of the periods of heartbeats, shuffles and the check of files
NAMES: Final = ("alice@127.0.0.1", "bob@127.0.0.1")


async def serve(name: str, directory: str) -> None:
    async with Node(
        name,
        cookie="the secret of an idle pair",
        contact_nodes=NAMES,
        listen_port=0,
        discovery_dir=directory,
        data_dir=Path(directory, name),
    ) as node:
        await wait_until(lambda: len(node.members()) == len(NAMES), POLL_S)
        print("ready", __version__, "(with PGO)" if _native.PGO else "(without PGO)", flush=True)
        await asyncio.to_thread(sys.stdin.readline)


def start_pair(stack: ExitStack, interpreter: str) -> tuple[str, list[Child]]:
    """Return the version, and the processes."""
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    pair = []
    for name in NAMES:
        pair.append(Child(name, python("idle_pair", "--serve", name, directory, interpreter=interpreter)))
        stack.callback(pair[-1].stop)
    versions = [" ".join(child.wait_ready(120)) for child in pair]
    return versions[0], pair


def measure(interpreters: list[str], samples: int) -> dict[str, list[float]]:
    """Return the milliseconds of CPU time per second, for each version."""
    with ExitStack() as stack:
        pairs = dict(start_pair(stack, interpreter) for interpreter in interpreters)
        figures: dict[str, list[float]] = {version: [] for version in pairs}
        time.sleep(SETTLE_S)
        for _ in range(samples):
            before = {version: sum(map(Child.cpu_seconds, pair)) for version, pair in pairs.items()}
            time.sleep(SAMPLE_S)
            for version, pair in pairs.items():
                figures[version].append(1000 * (sum(map(Child.cpu_seconds, pair)) - before[version]) / SAMPLE_S)
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--beside", nargs="+", default=[], metavar="PYTHON", help="the interpreters of other releases")
    parser.add_argument("--samples", type=int, default=5)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--serve", nargs=2, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.serve:
        asyncio.run(serve(*given.serve))
        return
    from benchmarks.support.publishing import Record, has_defaults, our_version  # Other releases can't import it.

    record = Record("idle_pair", given.json, full_size=has_defaults(parser, given, but=("beside",)))
    figures = measure([sys.executable, *given.beside], given.samples)
    rows = [{"version": version, **summary(samples)} for version, samples in figures.items()]
    for version, samples in figures.items():
        print(f"{version}: {spread(summary(samples))} ms of CPU time per second")
    record.write({"versions": {"barrel_p2p": our_version()}, "rows": rows})


if __name__ == "__main__":
    main()
