"""Finds the best instance among those with certain metadata.

A set of instances is an integer in which each instance has one bit, as in the bitmap index of a database. The index
has such a set for each item of metadata, and for each rank. A query unites and intersects these sets. So it leaves
nothing behind, whatever it asks for, and it takes no step for each instance.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from math import inf
from typing import Final, TypeVar

from barrel_p2p.pools.instance import Instance
from barrel_p2p.process.labels import Condition, Item

Key = TypeVar("Key", bound=Hashable)


class Sets(dict[Key, int]):
    """Sets of instances. An empty set has no entry."""

    def include(self, key: Key, bit: int) -> None:
        if bit:
            self[key] = self.get(key, 0) | bit

    def exclude(self, key: Key, bit: int) -> None:
        if rest := self.get(key, 0) & ~bit:
            self[key] = rest
        else:
            self.pop(key, None)


class Index:
    """The instances of one ``Picker``, which reports each change. A removed instance has the bit 0.

    Attributes:
        failing: The instances that keep failing.
        full: By method, the instances at which a further call would wait. See ``occupancy.py``.
    """

    def __init__(self, random: Callable[[], float]) -> None:
        self._random = random
        self._instances: dict[int, Instance] = {}  # by their bits
        self._all = 0
        self._by_item: Sets[Item] = Sets()
        self._by_rank: Sets[int] = Sets()
        self.failing = 0
        self.full: Final[Sets[str]] = Sets()

    def add(self, instance: Instance) -> None:
        bit = instance.bit = ~self._all & (self._all + 1)  # the lowest free one
        self._all |= bit
        self._instances[bit] = instance
        self._by_rank.include(instance.rank, bit)
        self.add_items(instance)

    def remove(self, instance: Instance) -> None:
        bit = instance.bit
        self.remove_items(instance)
        self._by_rank.exclude(instance.rank, bit)
        for method in list(self.full):
            self.full.exclude(method, bit)
        self.failing &= ~bit
        self._all &= ~bit
        del self._instances[bit]
        instance.bit = 0

    def add_items(self, instance: Instance) -> None:
        for item in instance.items:
            self._by_item.include(item, instance.bit)

    def remove_items(self, instance: Instance) -> None:
        for item in instance.items:
            self._by_item.exclude(item, instance.bit)

    def change_rank(self, instance: Instance, old: int) -> None:
        self._by_rank.exclude(old, instance.bit)
        self._by_rank.include(instance.rank, instance.bit)

    def having(self, condition: Condition) -> int:
        found = self._all
        for alternatives in condition:
            with_any = 0
            for item in alternatives:
                with_any |= self._by_item.get(item, 0)
            found &= with_any
        return found

    def members(self, among: int) -> Iterator[Instance]:
        while among:
            bit = among & -among
            among ^= bit
            yield self._instances[bit]

    def best(self, among: int, lowest: int = 0, below: float = inf) -> Instance | None:
        """An instance with the lowest rank in a range. Ties are broken at random."""
        for rank in sorted(self._by_rank):
            equals = self._by_rank[rank] & among
            if equals and lowest <= rank < below:
                return self._any_of(equals)
        return None

    def _any_of(self, among: int) -> Instance:
        skipped = int(self._random() * among.bit_count())
        digits = f"{among:b}".replace("1", "0", skipped)  # The highest bit that is left is the chosen one.
        return self._instances[1 << len(digits.lstrip("0")) - 1]
