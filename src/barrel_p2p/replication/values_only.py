"""A view of a replicated map without its tombstones, for comparing it with a peer that doesn't need them."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any

from barrel_p2p.replication.map_state import MapState
from barrel_p2p.replication.wire import copy_parts


class ValuesOnly:
    """A ``Comparable`` without the tombstones of ``state``. A peer that offers a removed value gets its tombstone."""

    def __init__(self, state: MapState) -> None:
        self._map = state.map
        self.root = state.root
        self.sums = state.sums
        self.bucket_of = state.bucket_of
        self.deltas = state.deltas
        self.meet = state.meet
        self.testimony = state.testimony
        self.heed = state.heed
        self.believe = state.believe

    def size(self) -> int:
        return len(self._map)

    def versions(self, buckets: Collection[int], count: int) -> dict[int, Any]:
        return {entry.digest: entry for entry in self._map.entries_in(buckets, count) if entry.live}

    def snapshot(self) -> Iterator[Any]:
        return copy_parts(self._map.view.values())
