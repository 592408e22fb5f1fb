"""How soon faults are noticed and healed: ``make chaos-times`` prints a table.

One fault at a time hits an otherwise healthy cluster of four nodes, which send each other messages all the time.
"""

from __future__ import annotations

import asyncio
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise, product
from pathlib import Path
from statistics import median
from typing import Any, Final

from chaos.checks import (
    History,
    equal_copies_of_the_map,
    one_holder_of_the_global_name,
    services_are_known_everywhere,
)
from chaos.plan import OF_ONE_NODE, OF_THE_NETWORK, Fault
from chaos.run import HEALED, Run
from harness.net.switch import Switch
from harness.net.wire import why_no_namespaces

KINDS: Final = OF_ONE_NODE + OF_THE_NETWORK
NODES: Final = 4
ROUNDS: Final = 5
LASTS: Final = 8.0  # seconds: longer than the tick time of the nodes, so that every fault can be noticed
LOSS: Final = 0.2  # of the packets
POLL_INTERVAL_S: Final = 0.05  # seconds between two polls whether all nodes agree
REST: Final = 1.0  # seconds between two faults
PAUSE: Final = 0.5  # seconds without a message that count as an interruption; there are twenty messages a second
NO_JOURNALS: Final = Path("/nonexistent")  # the state is in the reports
SAME_STATE: Final = (one_holder_of_the_global_name, services_are_known_everywhere, equal_copies_of_the_map)


@dataclass(frozen=True, slots=True)
class Trial:
    """One fault. ``agreed`` is the time at which all nodes had the same state again."""

    fault: Fault
    start: float
    end: float
    agreed: float


class Timing(Run):
    async def measure(self) -> list[Trial]:
        trials = []
        try:
            await asyncio.gather(*(member.start() for member in self.members))
            await self._agreement()
            for number, kind in product(range(ROUNDS), KINDS):
                nodes = (number % NODES, (number + 1) % NODES)[: 2 if kind == "bridge" else 1]
                fault = Fault(0, kind, nodes, LASTS, LOSS if kind == "loss" else 0.0)
                start = time.monotonic()
                async with asyncio.TaskGroup() as group:
                    group.create_task(self.suffer(fault))
                    await asyncio.sleep(LASTS / 2)
                    self._mark(f"{number}-{kind}")
                end = start if kind == "address" else time.monotonic()
                trials.append(Trial(fault, start, end, await self._agreement()))
                await asyncio.sleep(REST)
            return trials
        finally:
            for member in self.members:
                member.kill()

    def _mark(self, text: str) -> None:
        """Let all nodes that live write to the map, on either side of a cut."""
        for member in self.members:
            if member.command.is_running:
                member.command.tell(f"mark {text}")

    async def _agreement(self) -> float:
        """Wait until all nodes have the same state, and return the time."""
        names = {member.name: member.life for member in self.members}
        async with asyncio.timeout(HEALED):
            while True:
                reports = await asyncio.gather(*(member.report() for member in self.members))
                now = time.monotonic()
                history = History(NO_JOURNALS, names, dict(zip(names, reports, strict=True)))
                if not any(text for check in SAME_STATE for text in check(history)):
                    return now
                await asyncio.sleep(POLL_INTERVAL_S)


def noticed(trial: Trial, events: dict[str, list[dict[str, Any]]]) -> float | None:
    """Seconds until every node that lost another knew it. ``None``: no connection was given up."""
    first: dict[str, float] = {}
    for event in events["down"]:
        if trial.start < event["at"] < trial.end:
            first.setdefault(event["stream"].rpartition(" ")[0], event["at"])
    return max(first.values()) - trial.start if first else None


def silence(trial: Trial, events: dict[str, list[dict[str, Any]]]) -> float:
    """Seconds from the end of the fault until messages flowed between all nodes again."""
    arrivals = defaultdict(list)
    for event in events["got"]:
        if trial.start - REST < event["at"] < trial.agreed + REST:
            arrivals[event["stream"].partition("#")[0], event["life"].partition("#")[0]].append(event["at"])
    ends = [after for times in arrivals.values() for before, after in pairwise(sorted(times)) if after - before > PAUSE]
    return max([0.0, *(end - trial.end for end in ends)])


def table(trials: list[Trial], events: dict[str, list[dict[str, Any]]]) -> Iterator[str]:
    yield "| fault | noticed after | messages flow again after | names, services and maps agree after |"
    yield "|---|---|---|---|"
    for kind in KINDS:
        mine = [trial for trial in trials if trial.fault.kind == kind]
        columns = (
            [noticed(trial, events) for trial in mine],
            [silence(trial, events) for trial in mine],
            [trial.agreed - trial.end for trial in mine],
        )
        yield f"| {kind} | {' | '.join(map(median_and_worst, columns))} |"


def median_and_worst(seconds: Sequence[float | None]) -> str:
    known = [value for value in seconds if value is not None]
    return f"{median(known):.1f} s, {max(known):.1f} s" if known else "-"


def main() -> None:
    if reason := why_no_namespaces():
        sys.exit(f"make chaos-times can't run here: {reason}")
    with tempfile.TemporaryDirectory(prefix="chaos-") as directory, Switch(NODES) as switch:
        trials = asyncio.run(Timing(switch, Path(directory), load="calm").measure())
        events = History(Path(directory), {}, {}).events
        print("", *table(trials, events), sep="\n")


if __name__ == "__main__":
    main()
