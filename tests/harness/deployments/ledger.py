"""What the programs of a history have done, and which outcomes the manual allows for it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import count
from math import inf

from barrel_p2p.testing.world import World

HOT_KEYS = 4  # All nodes write the keys below this number.


@dataclass
class Write:
    """A put, or a removal if ``value`` is None.

    Attributes:
        run: The number of the run that made it.
        replaced: The value that its writer saw.
        is_safe: The manual promises that it isn't lost.
    """

    value: int | None
    at: float
    run: int | None = None
    replaced: int | None = None
    is_safe: bool = True


class Ledger:
    """Runs, values and broadcasts have unique numbers.

    Attributes:
        writes: By map and key, since the last check.
        counts: By counter and run, the increments that must not be lost.
        broadcasts: The run that made each broadcast of this episode.
        healthy: The runs that no fault has touched in this episode.
        has_straggler: A node is cut off in this episode. It may get a broadcast late, and pass it on to a new run.
        skew_s: By how much the clocks may differ.
        faults: The first example of each kind.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._hearers: dict[tuple[int, str], int] = {}
        self.numbers = count(HOT_KEYS)
        self.writes: dict[str, dict[int, list[Write]]] = defaultdict(dict)
        self.counts: dict[str, dict[int, int]] = defaultdict(dict)
        self.broadcasts: dict[int, int] = {}
        self.healthy: set[int] = set()
        self.has_straggler = False
        self.skew_s = 0.2
        self.episodes: list[str] = []
        self.faults: dict[str, str] = {}

    def report(self, kind: str, detail: str) -> None:
        self.faults.setdefault(kind, f"{detail}, at {self._world.now:.2f} s, after {self.episodes}")

    def wrote(self, name: str, key: int, write: Write) -> None:
        self.writes[name].setdefault(key, [Write(None, -inf)]).append(write)

    def may_lose(self, name: str, run: int) -> None:
        """A crash may have lost the writes of a run to a map or a counter."""
        self.counts[name].pop(run, None)
        for writes in self.writes[name].values():
            for write in writes:
                if write.run == run:
                    write.is_safe = False

    def lose_all(self, name: str) -> None:
        """The last copy of a map or a counter has ended."""
        self.writes[name].clear()
        self.counts[name].clear()

    def heard(self, broadcast: int, node: str, run: int) -> None:
        earlier = self._hearers.get((broadcast, node))
        if earlier == run or (earlier is not None and not self.has_straggler):
            self.report("repeated broadcast", f"{broadcast} on {node}, in the runs {earlier} and {run}")
        self._hearers[broadcast, node] = run

    def check_broadcasts(self, node: str, run: int) -> None:
        for broadcast, sender in self.broadcasts.items():
            if {run, sender} <= self.healthy and (broadcast, node) not in self._hearers:
                self.report("missed broadcast", f"{broadcast} on {node}")

    def check_counter(self, name: str, counts: Mapping[int, int]) -> None:
        for run, expected in self.counts[name].items():
            if counts.get(run) != expected:
                self.report("lost increment", f"{name} has {counts.get(run)} of {expected} for run {run}")

    def check_map(self, name: str, copy: Mapping[int, int]) -> None:
        """Each key must have the value of a write that no other one beats. That value counts from now on."""
        for key, writes in self.writes[name].items():
            value = copy.get(key)
            winners = [write for at, write in enumerate(writes) if not self._is_beaten(write, writes[at + 1 :])]
            if value not in [write.value for write in winners]:
                kind = "resurrection" if winners[-1].value is None else "lost write"
                self.report(kind, f"{name}[{key}] is {value} after {writes[-3:]}")
            writes[:] = [Write(value, writes[-1].at)]

    def _is_beaten(self, write: Write, later_writes: list[Write]) -> bool:
        for later in later_writes:
            has_seen = later.run == write.run or (write.value is not None and later.replaced == write.value)
            is_later_by_any_clock = later.at > write.at + self.skew_s
            if later.is_safe and (has_seen or is_later_by_any_clock):
                return True
        return False
