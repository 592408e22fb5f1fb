"""Two nodes in two OS processes: node A is driven, node B answers."""

from __future__ import annotations

from collections.abc import Callable

from benchmarks.messages.plan import Sizes, in_row_units, pair_command, round_trips
from benchmarks.support.child import Child


class Pair:
    """A session with both nodes up; each work warms itself up before it counts."""

    def __init__(
        self,
        driver: Child,
        other: Child,
        extra: tuple[Child, ...] = (),
        *,
        smaller: Callable[[Sizes], Sizes] = lambda sizes: sizes,
    ) -> None:
        self.driver = driver
        self._other = other
        self._all = (driver, other, *extra)
        self._smaller = smaller

    def run(self, work: str, sizes: Sizes) -> list[float]:
        smaller = self._smaller(sizes)
        before = self.cpu_seconds()
        values = in_row_units(work, self.ask(pair_command(work, smaller), sizes.timeout))
        if (count := round_trips(work, smaller)) and self._other is not self.driver:  # Ray's processes are out of sight
            values.append((self.cpu_seconds() - before) / count * 1e6)
        return values

    def cpu_seconds(self) -> float:
        return self.driver.cpu_seconds() + self._other.cpu_seconds()

    def ask(self, command: str, timeout: float) -> list[float]:
        return self.driver.ask(command, timeout)

    def close(self) -> None:
        for child in self._all:
            child.stop()
