"""The situations of ``make chaos-entities``, and a short run."""

from __future__ import annotations

import asyncio
from itertools import islice
from pathlib import Path

import pytest

from chaos.entities.run import Run, new_cluster
from chaos.entities.situations import SITUATIONS, contact_restarts, draw
from harness.net.wire import skip_without_namespaces


@pytest.mark.parametrize("store", SITUATIONS)
def test_the_seeds_1_to_5_begin_with_every_situation(store: str) -> None:
    assert {one for seed in range(1, 6) for one in islice(draw(seed, store), 3)} == set(SITUATIONS[store])


def test_a_seed_always_draws_the_same() -> None:
    assert list(islice(draw(7, "embedded"), 40)) == list(islice(draw(7, "embedded"), 40))


@pytest.mark.slow
@pytest.mark.timeout(400)  # seven starts of a host, on a machine that may be busy
def test_no_append_is_lost_when_the_contact_node_restarts_and_all_hosts_are_killed(tmp_path: Path) -> None:
    """Every run ends with a kill of all hosts. A busy machine delays recoveries, so they aren't judged here."""
    skip_without_namespaces()
    with new_cluster(tmp_path, "embedded") as cluster:
        assert asyncio.run(Run(cluster, [contact_restarts], seed=1).perform()).broken == []
