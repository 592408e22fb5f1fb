"""Everyday operations do a fixed amount of work, however large their tables are."""

import asyncio
import gc
import random
import sys

import pytest

from barrel_p2p import CallError, ChildSpec, DynamicSupervisor, GenServer, Supervisor, exit, receive, spawn
from barrel_p2p.metrics.meter import MAX_NAMES
from barrel_p2p.registry.service import RegistryService
from barrel_p2p.testing import LocalCluster
from barrel_p2p.testing.world import World
from harness.costs import work_of, work_of_async
from harness.internals import service_of
from harness.samples import seeds

MANY = 300


class Worker(GenServer):
    pass


async def wait():
    await receive()


def on_one_node(function):
    async def play(world):
        await (await world.start("alone")).run(function)

    World().play(play)


def test_counting_children_and_missing_one_visit_no_child():
    async def ask(dynamic, static):
        await Supervisor.count_children(static)
        await Supervisor.count_children(dynamic)
        with pytest.raises(CallError):
            await DynamicSupervisor.terminate_child(dynamic, static)

    async def main():
        dynamic = await DynamicSupervisor.start_link()
        static = await Supervisor.start_link([])
        few = await work_of_async(ask(dynamic, static))
        for number in range(MANY):
            await DynamicSupervisor.start_child(dynamic, ChildSpec(number, wait, max_backoff=1))
            await Supervisor.start_child(static, ChildSpec(number, wait))
        many = await work_of_async(ask(dynamic, static))
        assert many.calls < few.calls + MANY / 2

    on_one_node(main)


@pytest.mark.parametrize("kind", [Supervisor, DynamicSupervisor])
@pytest.mark.parametrize("seed", seeds(2))
def test_the_counts_of_a_supervisor_agree_with_its_list(kind, seed):
    rng = random.Random(seed)

    async def main():
        top = await kind.start_link(*([[]] if kind is Supervisor else []), intensity=1000)
        for number in range(60):
            running = [row for row in await kind.which_children(top) if not isinstance(row[1], str)]
            action = rng.choice(["start", "start", "exit", "terminate", "wait"]) if running else "start"
            if action == "start":
                options = rng.choice([{}, {"restart": "temporary"}, {"max_backoff": 1}])
                await kind.start_child(top, ChildSpec(number, rng.choice([Worker, DynamicSupervisor]), **options))
            elif action == "exit":
                exit(rng.choice(running)[1], "kill")
            elif action == "terminate":
                await kind.terminate_child(top, rng.choice(running)[0 if kind is Supervisor else 1])
            await asyncio.sleep(2 if action == "wait" else 0.0013)
            rows = await kind.which_children(top)
            assert await kind.count_children(top) == {
                "specs": len(rows),
                "active": sum(not isinstance(row[1], str) for row in rows),
                "supervisors": sum(row[2] == "supervisor" for row in rows),
                "workers": sum(row[2] == "worker" for row in rows),
            }

    on_one_node(main)


def test_the_members_of_a_group_are_copied_without_a_call_for_each():
    async def play(world):
        host = await world.start("alone")
        await host.run(main, host.node.groups)

    async def main(groups):
        pids = [spawn(wait) for _ in range(MANY)]
        for pid in [*pids, pids[0]]:
            groups.join("all", pid)
        assert groups.members("all") == [pids[0], *pids]
        watch = groups.watch("all")
        await anext(watch)
        groups.leave("all", pids[0])
        assert (await work_of_async(anext(watch))).calls < MANY / 2
        assert work_of(lambda: groups.members("all")).calls < MANY / 10
        assert work_of(lambda: groups.local_members("all")).peak_bytes < 1.5 * sys.getsizeof(pids)
        assert groups.members("all") == groups.local_members("all") == pids

    World().play(play)


@pytest.mark.slow
def test_a_registration_takes_few_calls_and_leaves_few_objects_to_the_garbage_collector():
    async def play(world):
        host = await world.start("alone")
        await host.run(main, host.node.registry)

    def register(registry, pids):
        for pid in pids:
            registry.register(f"user:{pid.id}", pid)

    async def tracked_objects():
        await asyncio.sleep(1)  # The deltas leave.
        gc.collect(1)
        return len(gc.get_objects())

    async def main(registry):
        first, counted, kept = ([spawn(wait) for _ in range(MAX_NAMES)] for _ in range(3))
        register(registry, first)
        assert work_of(lambda: register(registry, counted)).calls < 125 * MAX_NAMES
        before = await tracked_objects()
        register(registry, kept)
        most = 10 if gc.is_tracked({}) else 6  # Python 3.14 tracks every dict.
        assert await tracked_objects() - before < most * MAX_NAMES

    World().play(play)


def test_a_name_beyond_the_series_of_metrics_gets_no_label():
    async def play(world):
        host = await world.start("alone")
        await host.run(main, service_of(host.node, RegistryService).meters)

    async def main(meters):
        labels = [meters.track(("room", number), "registry") for number in range(MAX_NAMES + 1)]
        assert labels[-2:] == [f"('room', {MAX_NAMES - 1})", "other"]
        assert meters.track(("room", 0), "registry") == labels[0]
        assert work_of(lambda: meters.track(("room", "x", 1, 2, 3), "registry")).calls < 12

    World().play(play)


async def test_a_line_that_has_arrived_is_read_with_few_calls():
    lines = [b"line %d\n" % number for number in range(MANY)]

    async def send_lines(stream):
        await stream.write(b"".join(lines))

    async with LocalCluster(2) as cluster:
        alice, bob = cluster.nodes
        bob.streams.register_acceptor("lines", send_lines)
        stream = await alice.streams.open("lines", bob.name)
        got = [await stream.readline()]

        async def read_rest():
            got.extend([await stream.readline() for _ in lines[1:]])

        work = await work_of_async(read_rest())
        assert got == lines
        assert work.calls < 20 * MANY
