"""Python's idioms mean the same in every place where the library runs a program's code.

A row of the table is such a place, and a column is an idiom. Each place runs ``user_code``, which ends in each of its
ways in turn. The nodes are real, because a socket's reader has context variables and ``sys.exit`` ends an event loop.
"""

import asyncio
import gc
import inspect
import logging
from fnmatch import fnmatch
from logging import ERROR, WARNING

import pytest

from barrel_p2p import BarrelError
from barrel_p2p.entities.hosting import drain
from barrel_p2p.support.waiting import wait_until
from barrel_p2p.testing import LocalCluster
from guarantees.idioms.places import PLACES, prepare
from guarantees.idioms.program import SECRET, Line, Run, request, runs
from guarantees.promises import holds, promise
from harness.logs import BLOCKED_LOOP
from harness.waiting import until

pytestmark = pytest.mark.slow

#: Each sequence has a cluster of its own, whose host stops gracefully during the last way.
SEQUENCES = [["return", "again", "refuse", "slow", "hang"], ["group", "crash", "exit", "catch"]]
SURVIVE_EXIT = ["pool handle_ca*", "pool * method", "* function", "offload"]
#: Idioms, the places where they don't apply, and why.
EXEMPT = [
    (["earlier call"], ["* handle_*", "* plain method", "* atomic method"], "a server is one task"),
    (["crash"], ["*rpc", "server init", "offload", "map validator"], "the caller gets the error, or a counter"),
    (["earlier call", "memory"], ["map validator"], "it must be deterministic, and the map keeps its values"),
    (["task group", "finally", "told of cut"], ["map validator", "offload"], "a plain function can't await"),
    (["finally"], ["entity terminate", "entity handoff", "* after yield"], "it is a cleanup that has used up its time"),
]


def matches(place, patterns):
    return any(fnmatch(place, pattern) for pattern in patterns)


def effect(run):
    return run.error.partition(":")[0], len(run.lines(ERROR))


def cells(place, ran):
    """Whether each idiom holds."""
    crashes = [(line.request, "in user_code" in line.text) for line in ran["crash"].lines(ERROR)]
    last_words = ran["exit"].last_words
    stopped = ran["hang"], ran["catch"]
    return {
        "dialer": all(run.request != "dialer" for run in ran.values()),
        "earlier call": ran["again"].request != "return",
        "crash": crashes == [("crash", True)],
        "secret": not any(SECRET in f"{run.error} {run.log}" for run in ran.values()),
        "memory": all(ran[way].is_freed for way in ("return", "refuse", "crash", "slow")),
        "task group": effect(ran["group"]) == effect(ran["refuse"]),
        "exit is told": last_words is None or "in user_code" in last_words,
        "exit ends": (last_words is None) == matches(place, SURVIVE_EXIT),
        "finally": ran["hang"].is_clean,
        "told of cut": all(run.is_clean or "in user_code" in str(run.lines(WARNING)) for run in stopped),
    }


class Log(logging.Handler):
    def emit(self, record):
        if BLOCKED_LOOP not in str(record.msg):
            runs[-1].log.append(Line(record.levelno, self.format(record), request.get()))


@pytest.fixture(autouse=True)
def nothing_keeps_or_collects(monkeypatch, caplog):
    """The handlers of pytest would keep each traceback."""
    caplog.set_level(logging.INFO, "barrel_p2p")
    monkeypatch.setattr(logging.getLogger("barrel_p2p"), "handlers", [Log()])
    monkeypatch.setattr(drain, "HANDOFF_TIMEOUT_S", 2)
    gc.disable()
    yield
    gc.enable()


async def dial(host, caller):
    request.set("dialer")
    await host.connect(caller.name)
    await host.join(caller.name)


async def trigger(place, run, host, caller):
    try:
        result = PLACES[place](host, caller, run.way)
        if inspect.isawaitable(result):
            await result
    except asyncio.CancelledError:
        pass  # The task would keep the error, and so the arguments.
    except BarrelError as error:
        run.error = f"{type(error).__name__}: {error!r}"


async def await_end(place, run, calling):
    if run.way == "slow":
        calling.cancel()
    if run.way == "exit" and not matches(place, SURVIVE_EXIT):
        await wait_until(lambda: run.last_words is not None, 0.01, 10)
        calling.cancel()
    await asyncio.wait([calling])
    run.caller_left.set()
    if run.way == "group":  # The task group of Python 3.11 keeps its own errors in a cycle.
        await wait_until(lambda: effect(run) == effect(by_way()["refuse"]), 0.01, 10)
    elif run.last_words is None and place != "map validator":
        run.is_freed = await wait_until(lambda: all(each() is None for each in run.objects), 0.01, 10)


def by_way():
    return {run.way: run for run in runs if run.way}


async def play(place, ways):
    async with LocalCluster(1) as cluster:
        (caller,) = cluster.nodes
        host = await cluster.add("host", join=False, drain_timeout_ms=100)
        await asyncio.create_task(dial(host, caller))
        prepare(place, host)
        for way in ways:
            runs.append(Run(way))
            calling = asyncio.create_task(trigger(place, runs[-1], host, caller))
            await until(lambda: runs[-1].objects)
            if way != ways[-1]:
                await await_end(place, runs[-1], calling)
        await asyncio.sleep(0)  # The code may have begun in this very turn, and enters its ``try`` in the next.
        await host.stop()
        runs.append(Run(""))  # A program would end here, and its remaining tasks with it.


def outlive_exits(coroutine):
    with asyncio.Runner() as runner:
        loop = runner.get_loop()
        task = loop.create_task(coroutine)
        task.add_done_callback(lambda _: loop.stop())
        while not task.done():
            try:
                loop.run_forever()
            except SystemExit:
                runs[-1].last_words = runs[-1].last_words or str(runs[-1].lines(ERROR))
        task.result()


def with_stages(place):
    """The newest Python skips the places that wait for timers and leases, because those take most of the time."""
    is_lengthy = matches(place, ["entity *", "* function", "map validator"])
    return pytest.param(place, marks=[] if is_lengthy else [pytest.mark.newest_python])


@promise("processes", "context-variables", "fresh-variables", "logs", "logged-data")
@promise("processes", "memory", "system-exit", "task-exit")
@pytest.mark.parametrize("place", [with_stages(place) for place in PLACES])
def test_each_idiom_holds(place, monkeypatch):
    monkeypatch.setattr(logging.getLogger("barrel_p2p"), "propagate", False)
    runs[:] = [Run("")]
    for ways in SEQUENCES:
        outlive_exits(play(place, ways))
    exempt = {idiom for idioms, places, _ in EXEMPT if matches(place, places) for idiom in idioms}
    faulty = {idiom for idiom, is_true in cells(place, by_way()).items() if not is_true}
    holds(faulty <= exempt, "\n".join(map(str, [faulty - exempt, *by_way().values()])))
