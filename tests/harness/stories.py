"""Tests that run in a simulated world. ``TEST_FIRST_SEED=7`` gives them another world."""

import gc
import inspect
import os

from barrel_p2p.testing.world import World


def story(function):
    """Make a test of ``async def function(world, ...)``. Further arguments are fixtures or parameters of the test."""

    async def play(world, arguments):
        await function(world, **arguments)
        gc.collect(0)  # An exception that nobody has retrieved fails the world only when its task is freed.

    def test(**arguments):
        World(int(os.environ.get("TEST_FIRST_SEED", "1"))).play(lambda world: play(world, arguments))

    _, *others = inspect.signature(function).parameters.values()
    test.__signature__ = inspect.Signature(others)
    return test
