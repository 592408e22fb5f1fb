"""The delays for peers that broke the protocol, and the bound of their table."""

from __future__ import annotations

from barrel_p2p.distribution.connect.penalties import CLEAN_AFTER, DELAY, MAX_PEERS, Penalties


def test_each_offence_costs_twice_as_long_up_to_a_minute() -> None:
    conduct = Penalties()
    delays = [conduct.offended("bob@host", now=float(n)) for n in range(9)]
    assert delays == [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 60.0, 60.0, 60.0]
    assert conduct.wait("bob@host", now=8.0) == DELAY.longest
    assert conduct.wait("bob@host", now=67.9) > 0 and conduct.wait("bob@host", now=68.0) == 0
    assert conduct.wait("alice@host", now=8.0) == 0


def test_good_conduct_is_rewarded() -> None:
    conduct = Penalties()
    for n in range(5):
        conduct.offended("bob@host", now=float(n))
    assert conduct.offended("bob@host", now=4.0 + CLEAN_AFTER + 1) == DELAY.first
    assert conduct.wait("bob@host", now=10_000.0) == 0 and len(conduct._records) == 0


def test_many_names_do_not_fill_the_memory_and_the_latest_are_kept() -> None:
    conduct = Penalties()
    for n in range(3 * MAX_PEERS):
        conduct.offended(f"n{n}@host", now=0.0)
    assert len(conduct._records) == MAX_PEERS and conduct.wait(f"n{3 * MAX_PEERS - 1}@host", now=0.5) > 0
