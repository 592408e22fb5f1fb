"""A save that has returned is never lost, and a key has one history. ``make sim-states`` runs 2,000 seeds."""

import pytest

from harness.samples import seeds
from harness.storage import long_jobs, operations
from harness.storage.histories import problems

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", seeds(5, first=1, for_release=10))
def test_every_answer_is_a_beginning_of_the_final_history(seed):
    assert problems(seed) == []


@pytest.mark.parametrize("seed", seeds(2, first=1, for_release=4))
def test_restores_and_forgotten_hosts_neither_lose_nor_revive_a_state(seed, tmp_path):
    operations.play(seed, tmp_path / "backup")


@pytest.mark.parametrize("seed", seeds(2, first=1, for_release=6))
def test_long_jobs_run_once_across_joins_and_backups_and_each_restore_is_consistent(seed, tmp_path):
    long_jobs.play(seed, tmp_path)
