"""Random programs keep the promises of backpressure."""

import pytest

from harness.process.pressure import PROMISES, run
from harness.process.pressure_programs import generate
from harness.samples import seeds


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(10, for_release=300))
def test_a_random_program_keeps_all_promises(seed):
    program = generate(seed)
    broken = {row: text for row, text in run(program).faults.items() if row in PROMISES}
    assert not broken, program
