"""The ``sys.exit`` of a signal handler ends the program, even where that of the interrupted code would not."""

import asyncio
import signal
import sys
from functools import partial

import pytest

from barrel_p2p import GenServer, cast_method, method, via
from barrel_p2p.testing import LocalCluster
from harness.waiting import LIMIT


def uninstalling(number, frame):
    signal.signal(number, signal.SIG_IGN)
    sys.exit(7)


def deleting(number, frame):
    del number, frame
    sys.exit(7)


def interrupted(*_):
    signal.raise_signal(signal.SIGTERM)


class Worker(GenServer):
    @method
    async def plain(self):
        interrupted()

    @method(concurrent=True)
    async def concurrent(self):
        interrupted()


async def work_in(place, has_exited):
    async with LocalCluster(1) as cluster:
        (node,) = cluster.nodes
        if place == "reminder":
            node.reminders.handle("job", interrupted)
            await node.reminders.remind_after(("job", 1), 0)
        else:
            worker = Worker.at(await Worker.start(name=via("pool", "workers")))
            cast_method(getattr(worker, place))
        await asyncio.wait_for(has_exited.wait(), LIMIT)


@pytest.mark.newest_python
@pytest.mark.slow
@pytest.mark.parametrize(
    ("place", "handler"),
    [("plain", uninstalling), ("concurrent", deleting), ("reminder", partial(lambda code, *_: sys.exit(code), 7))],
)
def test_the_exit_leaves_the_event_loop(place, handler, request):
    request.addfinalizer(partial(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, handler)))
    has_exited = asyncio.Event()
    with asyncio.Runner() as runner:
        loop = runner.get_loop()
        program = loop.create_task(work_in(place, has_exited))
        with pytest.raises(SystemExit, match="7"):
            loop.run_until_complete(program)
        has_exited.set()
        loop.run_until_complete(program)
