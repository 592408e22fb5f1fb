"""A map that has forgotten writes of its node. ``test_forgetful_writers`` plays more stories of that kind."""

from __future__ import annotations

from typing import Any

from barrel_p2p.replication.hlc import pack, to_term
from barrel_p2p.replication.map_state import MAX_REWRITES, MapState, Put, Remove
from barrel_p2p.replication.wire import delta_term
from barrel_p2p.term.types import Atom

NOW = 1_795_337_344_000
HOUR_MS = 3_600_000
ME, PEER = Atom("me@h"), Atom("peer@h")


def seen_until(until_ms: int) -> Any:
    """The version vector of a node that has seen our writes up to a time."""
    return {ME: (to_term(pack(until_ms)), to_term(pack(NOW - HOUR_MS)), to_term(pack(until_ms)))}


def test_each_peer_may_have_seen_more_than_the_one_before() -> None:
    state = MapState(ME, NOW)
    state.heed(seen_until(NOW + 5 * HOUR_MS), NOW)
    state.write(Put("k", 1), NOW)
    (again,) = state.heed(seen_until(NOW + 20 * HOUR_MS), NOW).broadcast
    assert "k" in again
    assert state.map.stamp_of("k") > pack(NOW + 20 * HOUR_MS)


def test_a_copy_that_comes_in_many_parts_moves_stamps_above_all_of_it() -> None:
    former = MapState(ME, NOW + HOUR_MS)
    for key in range(3 * MAX_REWRITES):
        former.write(Put(key, b"old"), NOW + HOUR_MS + key)
    state = MapState(ME, NOW)
    for entry in former.map.view.values():
        state.merge(delta_term([entry]), NOW)
    state.write(Put("k", 1), NOW)
    assert state.map.stamp_of("k") > max(entry.stamp for entry in former.map.view.values())


def test_others_can_make_us_put_again_a_few_times_only() -> None:
    state = MapState(ME, NOW)
    state.write(Put("k", 1), NOW)
    again = [state.heed(seen_until(NOW + second * 1000), NOW).broadcast for second in range(1, 1000)]
    assert sum(map(len, again)) == MAX_REWRITES


def test_an_own_value_counts_as_removed_only_below_a_collected_tombstone() -> None:
    first = MapState(ME, NOW)
    (removed,) = first.write(Put("removed", 1), NOW).broadcast
    first.write(Remove("removed"), NOW)
    assert first.tidy(NOW + 25 * HOUR_MS).forgotten == ["removed"]
    old_file = first.testimony(NOW + 25 * HOUR_MS)
    (forgotten,) = first.write(Put("forgotten", 1), NOW + 26 * HOUR_MS).broadcast

    later = NOW + 100 * HOUR_MS
    restored = MapState(ME, later)
    restored.restore([], old_file, later)
    assert restored.merge(removed, later).refused == {"removed_before": 1}
    assert restored.merge(forgotten, later).changes[0].put


def test_a_node_stamps_above_a_file_whose_vector_is_ahead_of_its_clock() -> None:
    state = MapState(ME, NOW)
    state.restore([], seen_until(NOW + HOUR_MS), NOW)
    state.write(Put("k", 1), NOW)
    assert state.map.stamp_of("k") > pack(NOW + HOUR_MS)


def test_a_new_copy_gets_the_values_first_and_then_each_tombstone() -> None:
    source = MapState(PEER, NOW)
    source.write(Remove("gone"), NOW)
    source.write(Put("kept", 1), NOW)
    later = NOW + 23 * HOUR_MS
    (delta,) = source.differences({}, ME)
    assert [change.key for change in MapState(ME, later).merge(delta, later).changes] == ["kept", "gone"]
