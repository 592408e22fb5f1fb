"""``Downtime`` against a list of all milliseconds in which a copy was open."""

from random import Random

import pytest

from barrel_p2p.replication.downtime import MAX_PERIODS, Downtime


@pytest.mark.parametrize("restarts", [1, 5, MAX_PERIODS, 3 * MAX_PERIODS])
def test_only_the_time_in_which_a_copy_was_open_counts(restarts):
    rng, downtime = Random(restarts), Downtime()
    open_at = list(range(now := 10))
    for _ in range(restarts):
        closed, now = now, now + rng.randrange(1, 50)
        downtime.resume(downtime.periods, closed, now)
        open_at += range(now, now := now + rng.randrange(1, 20))
    assert len(downtime.periods) <= MAX_PERIODS
    for uptime in range(1, len(open_at)):
        since = downtime.uptime_ago(now, uptime)
        assert since == open_at[-uptime] if restarts <= MAX_PERIODS else since <= open_at[-uptime]


@pytest.mark.parametrize("stored", [None, "text", [1, (1,), ("a", 2), (5, -1)], [(2000, 500)]])
def test_damage_and_a_clock_that_was_set_back_add_no_downtime(stored):
    downtime = Downtime()
    downtime.resume(stored, closed_ms=2000, wall_ms=1000)
    assert downtime.uptime_ago(3000, 2500) == 500
