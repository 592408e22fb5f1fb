"""What the log and the list of problems say about a sick fleet."""

import asyncio
import re
from contextlib import aclosing
from itertools import pairwise

import pytest

from barrel_p2p import ChildSpec, Supervisor, call, export_observer, send, via
from barrel_p2p.metrics import prometheus_text
from barrel_p2p.observe import services
from barrel_p2p.observe.crawl import TIMED_OUT, Source, crawl
from barrel_p2p.observe.findings import problems_of
from harness.paths import ROOT
from harness.pools import POOL, Worker, failures, fleet, series
from harness.stories import story


@story
async def test_a_repeated_exception_is_logged_once_and_counted(world):
    (host,) = await world.cluster(1)
    await host.run(Worker.start, host.node, [], name=POOL)
    await failures([host.run(call, POOL, request) for request in ["raise"] * 50 + ["no number"]])
    assert str(world.log).count("and continues") == 2 and "crashed" not in str(world.log)
    (problem,) = await host.run(problems_of, host.node, host.node.telemetry.metrics())
    assert (problem["subject"], problem["count"]) == ("work (Worker)", 51)
    await asyncio.sleep(61)
    assert "49 more times" in str(world.log)
    await failures([host.run(call, POOL, "raise")])
    await host.run(send, POOL, "raise")
    await asyncio.sleep(1)
    assert "crashed in handle_info" in str(world.log) and "once more" in str(world.log)


@pytest.mark.parametrize("hops", [1, 2, 3])
@story
async def test_a_node_that_hangs_is_not_said_to_have_lost_a_connection(world, hops):
    hosts = [await world.start(f"n{number}") for number in range(hops + 1)]
    for host, following in pairwise(hosts):
        export_observer(host.node)
        await host.run(host.node.connect, following.name)

    async def hang(path):
        await asyncio.sleep(100)

    hosts[-1].node.export(hang, module="barrel_p2p_observer", name="snapshot")
    seen = await hosts[0].run(crawl, Source.within(hosts[0].node), 10)
    assert seen.unseen == {hosts[-1].name: TIMED_OUT}


@pytest.mark.parametrize("name", ["alone", "beside"])
@story
async def test_a_handler_counts_as_busy_while_it_runs_and_not_again_when_it_ends(world, name):
    caller, (worker,), _ = await fleet(world, 1)
    export_observer(worker.node)
    running = caller.run(getattr(Worker.at(POOL, timeout=None), name), 16)
    await asyncio.sleep(1)
    looks = []
    for _ in range(4):
        looks.append(await worker.run(crawl, Source.within(worker.node), 10))
        looks[-1].seen[worker.name].update(seconds=world.now, up=world.now)  # A snapshot has the real time.
        await asyncio.sleep(10)
    column = services.SERVICES.index("BUSY")
    busy = [int(services.rows(now, before)[0][column].rstrip("%")) for before, now in pairwise(looks)]
    assert busy == pytest.approx([100, 50, 0], abs=2) and await running


@pytest.mark.parametrize("registry", ["pool", "registry"])
@story
async def test_each_unanswered_call_and_stream_counts_once(world, registry):
    name = via(registry, "work")
    caller, _, _ = await fleet(world, 1, name)

    async def read(count):
        async with aclosing(Worker.at(name).items(100)) as items:
            for _ in range(count):
                await anext(items)

    await caller.run(read, 1)
    assert await failures([caller.run(read, 2)])
    assert await failures([caller.run(lambda: asyncio.wait_for(read(2), 1))])
    assert await failures([caller.run(lambda: asyncio.wait_for(call(name, 2), 1))])
    await asyncio.sleep(10)
    counts = {reason: count for (_, reason), count in series(caller, "service.unanswered").items() if count}
    assert counts == {"timeout": 1, "cancelled": 2}


@pytest.mark.slow
@story
async def test_the_alerts_of_the_guide_have_series_and_count_the_workers_of_pools_only(world):
    async def app(node):
        await Supervisor.start_link([ChildSpec("worker", (Worker, (node, [])), name=POOL)], name="top")
        await Worker.start(node, [], name=via("registry", "single"))

    (host,) = await world.cluster(1, app)
    await host.run(call, POOL, 0)
    text = await host.run(prometheus_text, host.node)
    workers, *others = re.findall(r"\bbarrel_p2p_\w+", (ROOT / "docs/how-to/fleet.md").read_text())
    assert re.findall(rf'^{workers}{{.*service="(\w+)"', text, re.MULTILINE) == ["work"]
    assert others and all(f"\n{name}{{" in text for name in others)
