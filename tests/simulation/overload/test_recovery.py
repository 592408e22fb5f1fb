"""Pools, servers and entities recover from a passing disturbance. ``make sim-recovery`` runs 200 seeds.

Plain queues would serve each workload without a failure. It runs twice on simulated nodes: once in peace, and once with
a disturbance. The rounds after the disturbance must become as good as the peaceful ones, before any backlog could end.
"""

import asyncio
import itertools
import math

import pytest

from barrel_p2p.testing.world import World
from harness.recovery.fleet import RUSH, SPARE, Fleet
from harness.recovery.load import set_timeouts
from harness.recovery.plans import TIGHT, draw
from harness.samples import seeds

pytestmark = [pytest.mark.slow, pytest.mark.large]

HARD_SEEDS = [
    40,  # Saves take most of their timeout.
    55,  # A pool with batches is deployed anew.
    51,  # A worker is killed with idempotent calls.
    187,  # The only worker blocks beyond its lease, beside a spare that has hung.
    913,  # A pool just fits.
    1018,  # Callers retry beside long jobs that block.
]

MIN_ROUNDS = 2
REJOIN_S = 30  # Nodes need time to find each other again, whatever the load is.
MIN_ANSWERS = 0.85  # of a peaceful round. Their number depends on where the long jobs fall in a round.
HARMLESS_TO_NODES = ("slow job", "slow dependency", "rush")


def rounds_in(plan, seconds):
    return math.ceil(seconds / plan.round_s)


def rounds_to_compare(plan):
    return max(MIN_ROUNDS, rounds_in(plan, 2 * plan.main.timeout))


def rounds_to_recover(plan):
    """The disturbance leaves a backlog, for which only the spare capacity is free."""
    main = plan.main
    used = sum(each.load + each.users / each.timeout / plan.capacity for each in plan.traffic)
    excess = RUSH if plan.disturbance == "rush" else 1
    backlog_s = main.timeout * (main.attempts + plan.length * excess)
    longest_timeout = max(each.timeout for each in plan.traffic)
    return MIN_ROUNDS + rounds_in(plan, backlog_s / max(1 - used, 0.1) + longest_timeout + REJOIN_S)


def assert_the_hung_spare_got_no_call(load):
    assert not [text for text in load.errors if f" on {SPARE}" in text]


async def run_in_peace(world, plan):
    """Return the most failures and the fewest answers of a round."""
    load = await Fleet(world, plan).start()
    rounds = range(rounds_to_compare(plan))
    await load.end_of(rounds[-1])
    assert_the_hung_spare_got_no_call(load)
    assert not load.failures or plan.main.headroom <= TIGHT
    return max(len(load.failures[each]) for each in rounds), min(load.answers[each] for each in rounds)


async def run_with_disturbance(world, plan, most_failures, fewest_answers):
    fleet = Fleet(world, plan)
    load = await fleet.start()
    await asyncio.sleep(plan.round_s / 2)
    await fleet.disturb(load)
    open_calls = sum(each.users for each in plan.traffic)  # They may count in this round or in the next.
    enough_answers = MIN_ANSWERS * fewest_answers - open_calls
    first = load.round() + 1
    good_rounds = 0
    for round_ in itertools.count(first):
        await load.end_of(round_)
        print(f"round {round_}: {load.answers[round_]} answers, {len(load.failures[round_])} failures")
        if len(load.failures[round_]) <= most_failures and load.answers[round_] >= enough_answers:
            good_rounds += 1
        else:
            good_rounds = 0
            assert round_ - first < rounds_to_recover(plan), f"stuck with {set(load.failures[round_])}"
        if good_rounds == rounds_to_compare(plan):
            break
    if plan.is_idempotent and plan.disturbance == "kill" and plan.workers > 1:
        assert fleet.lost_calls == 0
    if plan.disturbance in HARMLESS_TO_NODES:
        assert_the_hung_spare_got_no_call(load)


@pytest.mark.parametrize("seed", sorted({*seeds(2, first=1), *HARD_SEEDS}))
def test_a_fleet_serves_as_well_as_before_after_a_passing_disturbance(seed):
    plan = draw(seed)
    set_timeouts(plan)
    print(plan)
    in_peace = World(seed).play(lambda world: run_in_peace(world, plan), limit=math.inf)
    World(seed).play(lambda world: run_with_disturbance(world, plan, *in_peace), limit=math.inf)
