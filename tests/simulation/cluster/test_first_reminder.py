"""A node that starts waits before it runs reminders, unless no other node can know them."""

import asyncio

import pytest

from barrel_p2p.cluster.reminders.runs import JOIN_DELAY_S, NEW_OWNER_DELAY_S
from barrel_p2p.testing.world import World


class Runs(list):
    """The key and the time of each run. ``app`` is the program of a node."""

    def __init__(self, world, seconds=0):
        super().__init__()
        self._world = world
        self._seconds = seconds

    def app(self, node):
        async def run(key, payload):
            self.append((key[1], self._world.now))
            await asyncio.sleep(self._seconds)

        node.reminders.handle("k", run)

    async def lateness(self, host, key):
        began = self._world.now
        await remind(host, key, 0)
        await self._world.until(lambda: key in dict(self))
        return dict(self)[key] - began


def remind(host, key, seconds):
    return host.run(host.node.reminders.remind_after, ("k", key), seconds)


def test_a_lone_node_runs_a_new_reminder_at_once_after_each_start():
    async def play(world):
        runs = Runs(world)
        host = await world.start("alone", runs.app)
        assert await runs.lateness(host, "first") < 0.1
        await remind(host, "tomorrow", 86_400)
        await host.restart()
        assert await runs.lateness(host, "second") < 0.1

    World().play(play)


@pytest.mark.slow
def test_a_lone_node_begins_a_schedule_after_a_second():
    async def play(world):
        runs = []
        host = await world.start("alone")
        began = world.now
        await host.run(lambda: host.node.reminders.every("tick", lambda: runs.append(world.now), seconds=1))
        await world.until(lambda: runs)
        assert runs[0] - began < JOIN_DELAY_S + 0.1

    World().play(play)


def test_nodes_that_set_a_schedule_and_then_join_make_each_run_once():
    async def play(world):
        runs = []
        hosts = [await world.start(name) for name in ("first", "second")]
        for host in hosts:
            await host.run(lambda node: node.reminders.every("tick", runs.append, seconds=0.1), host.node)
        await asyncio.sleep(JOIN_DELAY_S / 2)
        await hosts[1].run(hosts[1].node.join, hosts[0].name)
        await asyncio.sleep(NEW_OWNER_DELAY_S + 1)
        assert len(runs) == len(set(runs)) > 10

    World().play(play)


def test_a_reminder_from_before_the_start_still_waits():
    async def play(world):
        runs = Runs(world)
        host = await world.start("alone", runs.app)
        await remind(host, "old", 10)
        await host.stop()
        await asyncio.sleep(20)
        began = world.now
        await host.start()
        await runs.lateness(host, "new")
        assert [key for key, _ in runs] == ["old", "new"]
        assert runs[0][1] - began > 0.9 * NEW_OWNER_DELAY_S

    World().play(play)


@pytest.mark.parametrize("others", ["contacts", "former members"])
def test_a_node_that_expects_others_still_waits(others):
    async def play(world):
        runs = Runs(world)
        seed = await world.start("seed", runs.app)
        host = await world.start("second", runs.app, contact_nodes=[seed.name])
        if others == "former members":
            await asyncio.sleep(5)
            await host.stop()
            host = await seed.restart()
        assert await runs.lateness(host, "first") > 0.8 * NEW_OWNER_DELAY_S

    World().play(play)


@pytest.mark.slow
def test_a_run_that_has_begun_alone_is_not_repeated_by_the_cluster_that_the_node_joins():
    async def play(world):
        runs = Runs(world, seconds=3)
        members = await world.cluster(2, runs.app)
        await asyncio.sleep(2 * NEW_OWNER_DELAY_S)
        host = await world.start("late", runs.app)
        await asyncio.gather(*(remind(host, key, 0) for key in range(20)))
        await host.run(host.node.join, members[0].name)
        await asyncio.sleep(30)
        assert sorted(key for key, _ in runs) == list(range(20))

    World().play(play)
