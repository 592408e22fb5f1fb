"""The results of a simulation, and the error for a broken promise."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from statistics import fmean

from barrel_p2p.errors import BarrelError
from barrel_p2p.testing.broadcasts import Outcome
from barrel_p2p.testing.graph import Shape


class SimulationFailed(BarrelError):
    """A checker found a broken promise. The one-line message has the promise and the command that replays the run."""

    def __init__(self, message: str, replay: str, problems: list[str]) -> None:
        super().__init__(message)
        self.replay = replay
        """The command that replays the run."""
        self.problems = problems
        """All broken promises."""


@dataclass(frozen=True, slots=True)
class Summary:
    """A group of broadcasts."""

    label: str
    """The label that the broadcasts have in the scenario."""
    count: int
    """The number of broadcasts."""
    reliability: float
    """The average share of nodes that a broadcast reached."""
    worst: float
    """The smallest share of nodes that a broadcast reached."""
    complete: int
    """The number of broadcasts that reached all nodes."""
    redundancy: float
    """The average of ``Outcome.redundancy``."""
    last_hop: float
    """The average number of hops to the last node."""
    seconds: float
    """The average time until the last node got a broadcast."""


@dataclass(frozen=True, slots=True)
class Report:
    """The figures of one run."""

    scenario: str
    """The name of the scenario."""
    seed: int
    """The seed that replays the run."""
    nodes: int
    """The number of nodes in the scenario."""
    version: str
    """The name and the version of the package that made the run."""
    simulated: float
    """The duration in simulated seconds."""
    cpu: float
    """The CPU time that the run took, in seconds."""
    wall: float
    """The real time that the run took, in seconds."""
    events: int
    """The number of events that the simulated clock has run."""
    memory: int
    """The most memory that the OS process had, in bytes."""
    sent: dict[str, int]
    """The number of messages of each type."""
    phases: dict[str, Shape]
    """The shape of the overlay when all nodes had joined (``ready``), and at the ``end``."""
    outcomes: tuple[Outcome, ...] = field(repr=False)
    """The result of each broadcast."""
    hostile: int = 0
    """The number of messages of a malicious member."""
    refused: dict[str, int] = field(default_factory=dict, repr=False)
    """Messages, or parts of them, that honest nodes refused, by reason."""
    tables: dict[str, int] = field(default_factory=dict, repr=False)
    """The largest tables of honest nodes at the end, if the nodes had services."""

    @property
    def events_per_second(self) -> float:
        """Events per second of processor time."""
        return self.events / self.cpu if self.cpu else 0.0

    @property
    def broadcasts(self) -> list[Summary]:
        """The broadcasts, grouped by label."""
        groups: dict[str, list[Outcome]] = {}
        for outcome in self.outcomes:
            groups.setdefault(outcome.label, []).append(outcome)
        return [_summary(label, group) for label, group in groups.items()]

    def lines(self) -> list[str]:
        """The report as text."""
        mb = self.memory / 1e6
        text = [
            f"{self.scenario}: {self.nodes} nodes, seed {self.seed}, {self.simulated:.0f} s simulated in"
            f" {self.wall:.1f} s ({self.cpu:.1f} s of CPU, {self.events:,} events,"
            f" {self.events_per_second:,.0f} a second, {mb:.0f} MB)"
        ]
        for name, shape in self.phases.items():
            text.append(
                f"  {name}: {shape.nodes} nodes, {shape.links} links ({shape.one_sided} one-sided),"
                f" {shape.component:.2%} connected, clustering {shape.clustering:.5f},"
                f" path {shape.path:.2f} (longest {shape.longest_path}), in-degree {shape.in_degree}"
            )
        for group in self.broadcasts:
            text.append(
                f"  {group.label}: {group.count} broadcasts, reliability {group.reliability:.3%}"
                f" (worst {group.worst:.2%}, {group.complete} complete), redundancy {group.redundancy:.3f},"
                f" last hop {group.last_hop:.1f}, {group.seconds * 1000:.0f} ms"
            )
        if self.hostile:
            text.append(f"  {self.hostile:,} messages of a malicious member")
        if self.tables:
            text.append("  largest tables: " + ", ".join(f"{path} {size}" for path, size in self.tables.items()))
        return text


def _summary(label: str, group: Sequence[Outcome]) -> Summary:
    return Summary(
        label=label,
        count=len(group),
        reliability=fmean(o.reliability for o in group),
        worst=min(o.reliability for o in group),
        complete=sum(o.reached == o.expected for o in group),
        redundancy=fmean(o.redundancy for o in group),
        last_hop=fmean(o.last_hop for o in group),
        seconds=fmean(o.seconds for o in group),
    )
