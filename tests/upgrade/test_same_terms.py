"""Today's codec writes the same bytes as that of the last release, and makes the same objects of them."""

import os
import subprocess

import pytest

from harness.samples import seeds
from upgrade.releases import TODAY
from upgrade.running import SCRIPTS

SEEDS = seeds(1000)


def lines_of(release):
    command = [release.python, SCRIPTS / "same_terms.py", str(SEEDS.start), str(SEEDS.stop)]
    return subprocess.check_output(command, env=os.environ | {"PYTHONHASHSEED": "0"}, text=True).splitlines()


@pytest.mark.costly
def test_random_values_and_damaged_structs_give_the_same_results(last_release):
    expected = lines_of(last_release)
    assert len(expected) > 10 * len(SEEDS)
    for today, released in zip(lines_of(TODAY), expected, strict=True):
        assert today == released
