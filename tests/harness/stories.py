"""Tests that run in a simulated world. ``TEST_FIRST_SEED=7`` gives them another world."""

import inspect
import os

from barrel_p2p.testing.world import World


def story(function):
    """Make a test of ``async def function(world, ...)``. Further arguments are fixtures or parameters of the test."""

    def test(**arguments):
        World(int(os.environ.get("TEST_FIRST_SEED", "1"))).play(lambda world: function(world, **arguments))

    _, *others = inspect.signature(function).parameters.values()
    test.__signature__ = inspect.Signature(others)
    return test
