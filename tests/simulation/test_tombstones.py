"""When the tombstones of a map go, while replicas keep comparing their copies."""

from __future__ import annotations

from functools import partial

import pytest

from barrel_p2p.replication.map_state import HARD_HORIZONS, MapState, Put, Remove
from barrel_p2p.testing import services
from barrel_p2p.testing.bounds import SHARED
from barrel_p2p.testing.scenario import Scenario

MINUTE_MS = 60_000


def test_tombstones_wait_for_the_hard_horizon_only_while_a_node_is_young(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(services, "MapState", partial(MapState, tombstone_ttl_ms=MINUTE_MS))
    cluster = services.Services(Scenario(name="tombstones", nodes=3, wire=True, services=True), seed=1)
    members = [cluster.start(f"n{number}@sim", "n0@sim" if number else None) for number in range(3)]

    def tombstones_after(minutes: int) -> set[int]:
        cluster.clock.run(cluster.clock.ms + minutes * MINUTE_MS)
        return {member.maps[SHARED].map.tombstones for member in members}

    members[0].write(SHARED, Put("early", 1))
    members[0].write(SHARED, Put("late", 1))
    assert tombstones_after(1) == {0}
    members[1].write(SHARED, Remove("early"))
    assert tombstones_after(HARD_HORIZONS - 2) == {1}, "writes of a former life of these nodes may still turn up"
    assert tombstones_after(2) == {0}
    members[1].write(SHARED, Remove("late"))
    assert tombstones_after(8) == {0}, "the next testimonies are enough"
    assert not any(len(member.maps[SHARED].map) for member in members)
