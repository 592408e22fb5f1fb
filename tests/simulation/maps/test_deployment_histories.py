"""No series of deployments and faults changes a shared table, or repeats a broadcast.

``TEST_FIRST_SEED=7 TEST_SEEDS=1`` replays one history. ``test_deployments`` has a short test for each rule.
"""

import pytest

from barrel_p2p.copies.hand_over import HandOver
from barrel_p2p.membership.joining.early_messages import EarlyMessages
from barrel_p2p.membership.joining.on_demand import OnDemand
from barrel_p2p.testing.world import World
from harness.deployments.episodes import DEPLOYMENTS, FAULTS, short_job
from harness.deployments.history import faults_of
from harness.samples import seeds

pytestmark = pytest.mark.slow

SIZES = {3: 25, 4: 25, 5: 25, 8: 15, 12: 10}  # with their weights


@pytest.mark.parametrize("seed", seeds(2, first=1, for_release=100))
def test_a_random_history_has_no_fault(seed):
    world = World(seed)
    (size,) = world.rng.choices(list(SIZES), list(SIZES.values()))
    episodes = world.rng.choices(DEPLOYMENTS + FAULTS, k=4)
    faults = world.play(lambda world: faults_of(world, size, episodes))
    assert not faults, f"{size} members: {faults}"


def test_the_checker_notices_a_stop_that_hands_nothing_over(monkeypatch):
    def faults():
        return World().play(lambda world: faults_of(world, 3, [short_job]))

    async def do_nothing(*_, **__):
        pass

    assert not faults()
    monkeypatch.setattr(HandOver, "run", do_nothing)
    monkeypatch.setattr(OnDemand, "join_late", do_nothing)
    monkeypatch.setattr(EarlyMessages, "drain", do_nothing)  # Otherwise the job joins, for the sake of its broadcasts.
    assert faults().keys() >= {"lost write", "lost increment"}
