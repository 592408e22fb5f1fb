"""The nodes that a host meets before it has a roster. A first roster needs a majority of them.

So at most one side of a partition can begin, even if the partition comes while the hosts are bootstrapping.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable

from barrel_p2p.storage.embedded.roster.roster import MAX_VOTERS


class MetNodes:
    """A node that has lost its lease still counts, because it may run behind a partition.

    Args:
        is_lost: Whether a node has lost its lease, and may still run.
    """

    def __init__(self, is_lost: Callable[[str], bool]) -> None:
        self._is_lost = is_lost
        self._met: set[str] = set()

    def refresh(self, living: Iterable[str]) -> None:
        """Forget the nodes that are neither living nor lost."""
        lost = set(filter(self._is_lost, self._met))
        present = [name for name in living if not self._is_lost(name)]
        room = MAX_VOTERS - len(lost)
        self._met = lost.union(present[:room])

    def clear(self) -> None:
        self._met.clear()

    def missing(self, present: Collection[str]) -> list[str]:
        """The nodes that are not present. Empty if the present ones are a majority."""
        absent = self._met.difference(present)
        if 2 * len(absent) < len(self._met):
            return []
        return sorted(map(str, absent))
