"""Tests that run in a simulated world. ``TEST_FIRST_SEED=7`` gives them another world."""

import os

from barrel_p2p.testing.world import World


def story(function):
    """Make a test of ``async def function(world)``."""

    def test():
        World(int(os.environ.get("TEST_FIRST_SEED", "1"))).play(function)

    return test
