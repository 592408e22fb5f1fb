"""Key changes beyond the rate wait, within a bound, and lead to the peer's last key."""

from __future__ import annotations

from random import Random

import pytest

from barrel_p2p.auth.endorsement import MAX_LINKS, Chain, Endorsement
from barrel_p2p.distribution.key_changes import INTERVAL_S, MAX_BURST, MAX_WAITING, KeyChanges
from harness.samples import seeds


def key(number: int) -> bytes:
    return number.to_bytes(32, "big")


def chain_to(number: int) -> Chain:
    return tuple(Endorsement(key(old), key(old + 1), 0, b"", b"") for old in range(number)[-MAX_LINKS:])


def test_the_budget_returns_with_time_and_never_exceeds_a_burst() -> None:
    changes = KeyChanges()
    for now in (0.0, 1000.0):
        for _ in range(MAX_BURST):
            assert changes.next_turn <= now
            changes.spend(now)
        assert changes.next_turn == now + INTERVAL_S


@pytest.mark.parametrize("seed", seeds(10, for_release=500))
def test_each_chain_that_waits_begins_where_the_one_before_has_ended(seed: int) -> None:
    rng, changes, pinned = Random(seed), KeyChanges(), key(0)

    def follow() -> bytes:
        chain = changes.take()
        assert pinned in [link.old for link in chain]
        return chain[-1].new

    for number in range(1, 101):
        assert changes.defer(chain_to(number), pinned)
        if rng.random() < 0.04:
            pinned = follow()
    while changes.is_waiting:
        pinned = follow()
    assert pinned == key(100)


def test_the_chains_that_wait_are_bounded() -> None:
    changes = KeyChanges()
    taken = [changes.defer(chain_to(number), key(0)) for number in range(1, 300)]
    assert taken.index(False) == MAX_WAITING * MAX_LINKS
