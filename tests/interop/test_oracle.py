"""Random scripts have the same effects here as on real OTP. ``make oracle`` runs more seeds."""

import logging

import pytest

from barrel_p2p.process.signals import Signals
from harness.samples import seeds
from interop.oracle.judging import Judge
from interop.oracle.sides import both_sides, otp_release

pytestmark = [pytest.mark.newest_erlang, pytest.mark.slow]

OLDEST_OTP = 29
SEEDS = seeds(40)
SEEDS_PER_TEST = 20  # They share the start of four nodes.


@pytest.fixture(autouse=True)
def newest_erlang(caplog):
    if otp_release() < OLDEST_OTP:
        pytest.skip(f"the scripts follow OTP {OLDEST_OTP}: `make test-newest` runs them")
    caplog.set_level(logging.CRITICAL, "barrel_p2p")  # Most scripts crash processes on purpose.


@pytest.mark.parametrize("first", SEEDS[::SEEDS_PER_TEST])
async def test_random_scripts_have_the_same_effects_as_on_otp(first):
    async with both_sides() as sides:
        judge = Judge(*sides)
        reports = [await judge.report(seed) for seed in SEEDS if first <= seed < first + SEEDS_PER_TEST]
    print(f"{judge.bursts} bursts were compared, and {judge.races} scripts ended early in a race")
    if any(reports):
        pytest.fail("\n".join(filter(None, reports)), pytrace=False)


async def test_a_planted_fault_is_found_and_its_script_is_shrunk(monkeypatch):
    monkeypatch.setattr(Signals, "unlink", lambda *_: None)
    script = [
        ("b1", [("whereis", "n1")]),
        ("a1", [("link", ("$", "b1")), ("join", "x"), ("unlink", ("$", "b1"))]),
        ("b1", [("crash",)]),
    ]
    async with both_sides() as sides:
        judge = Judge(*sides)
        outcome = await judge.confirm(await judge.compare(script))
    assert outcome.script == [("a1", [("link", ("$", "b1")), ("unlink", ("$", "b1"))]), ("b1", [("crash",)])]
    assert "('ended', 'a1'): OTP has None" in outcome.report(0)
