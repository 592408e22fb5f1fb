"""Decides which member owns a key. A key belongs to a partition, and a partition to the member with the highest score.

This is rendezvous hashing (highest random weight): Thaler and Ravishankar, "Using Name-Based Mappings to Increase Hit
Rates", IEEE/ACM Transactions on Networking 6(1), 1998. Everybody who knows the members knows the owner. When a member
goes, only its own partitions move.

Scores and partitions are those of the Erlang library, so that mixed clusters agree. The score is
``phash2({Node, Partition})``. The greater atom wins if two scores are equal.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Any, Final

from barrel_p2p.cluster.phash2 import hash_integer, hash_on, hash_tuple_of, phash2
from barrel_p2p.term.types import Atom

RING_SIZE: Final = 64  # as in the Erlang library; all nodes of a cluster need the same
_27_BITS: Final = (1 << 27) - 1


def partition(key: Any, ring_size: int = RING_SIZE) -> int:
    """The partition of a key, from 0 to ``ring_size`` - 1.

    Raises:
        ValueError: The key has no portable hash (see ``phash2``).
    """
    return phash2(key, ring_size)


def owners(members: Iterable[Atom], part: int, count: int) -> list[Atom]:
    """The first ``count`` members for a partition. The owner is the first, and each next one takes over in its turn."""
    return sorted(members, key=lambda node: (score(node, part), node), reverse=True)[:count]


def score(node: Atom, part: int) -> int:
    """``phash2({Node, Partition})``."""
    return hash_integer(_started(node), part) & _27_BITS


@lru_cache(maxsize=4096)
def _scores(node: Atom) -> array[int]:
    """The score of a node for each partition."""
    return array("I", [score(node, part) for part in range(RING_SIZE)])


class Ring:
    """The owner of each partition, kept up to date while members come and go.

    Args:
        node: It owns all partitions at first.
        members: Returns the present members, at least one.

    Attributes:
        owners: The owner of each partition.
    """

    def __init__(self, node: Atom, members: Callable[[], Iterable[Atom]]) -> None:
        self.members = members
        self.owners = [node] * RING_SIZE
        self._best = list(_scores(node))  # of the owners

    def add(self, node: Atom) -> None:
        """A member has come, and may take partitions from others."""
        for part, (mine, best) in enumerate(zip(_scores(node), self._best, strict=True)):
            if mine >= best and (mine, node) > (best, self.owners[part]):
                self._best[part], self.owners[part] = mine, node

    def remove(self, node: Atom) -> None:
        """A member has gone, so its partitions get other owners."""
        lost = [part for part, owner in enumerate(self.owners) if owner == node]
        rows = [(_scores(member), member) for member in self.members()] if lost else []
        for part in lost:
            self._best[part], self.owners[part] = max((row[part], member) for row, member in rows)


@lru_cache(maxsize=4096)
def _started(node: Atom) -> int:
    """The state of the hash after the head of the tuple and the node. All scores of the node share it."""
    return hash_on(hash_tuple_of(0, 2), node)
