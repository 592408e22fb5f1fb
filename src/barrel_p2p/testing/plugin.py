"""The pytest plugin with the fixture ``barrel_cluster``, which runs a test on real nodes.

Pytest finds it once the package is installed::

    def test_counter(barrel_cluster):
        async def story(cluster):
            alice, bob = cluster.nodes
            await Counter.start_link(40, name="counter")             # on alice, because the story is a process of alice
            assert await call(("counter", alice.name), 2, node=bob) == 42

        barrel_cluster(story, size=2)

If you have a plugin for async tests, use ``LocalCluster`` itself: ``async with LocalCluster(2) as cluster``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from inspect import isawaitable
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from barrel_p2p.testing.local import LocalCluster

Story = Callable[["LocalCluster"], Awaitable[Any]]


@pytest.fixture
def barrel_cluster() -> Callable[..., Any]:
    """Run ``async def story(cluster)`` on a cluster of real nodes and return its result.

    ::

        barrel_cluster(story, size=3, limit=60.0, **options)

    ``limit`` is the seconds for the start and the story. The other arguments are those of ``LocalCluster``.
    """
    from barrel_p2p.testing.local import LocalCluster

    def run(story: Story, size: int = 3, *, limit: float = 60.0, **options: Any) -> Any:
        async def main() -> Any:
            try:
                async with asyncio.timeout(limit) as timer, LocalCluster(size, **options) as cluster:
                    told = story(cluster)
                    if not isawaitable(told):
                        raise TypeError(f"the story must be an async def, not {story!r}")
                    try:
                        return await told
                    finally:  # a timeout of the teardown would hide the story's own failure
                        if not timer.expired():
                            timer.reschedule(None)
            except TimeoutError as error:
                if timer.expired():  # the traceback of the cancellation shows where the story was waiting
                    cancellation = error.__context__  # Python 3.11.2 sets no ``__cause__``
                    raise TimeoutError(f"the story took longer than its limit of {limit:g} s") from cancellation
                raise

        if asyncio._get_running_loop() is not None:
            raise RuntimeError("barrel_cluster is for plain tests. In an async test, use `async with LocalCluster()`")
        return asyncio.run(main())

    return run
