"""``LocalCluster.advance`` runs a day of plans in their order, and no lease ends by it."""

import asyncio
import logging
import time
from datetime import timedelta
from itertools import pairwise

import pytest

from barrel_p2p import Entity, idempotency_key, method, self_pid, send_after
from barrel_p2p.testing import LocalCluster, calendar

HOUR = 3600


@pytest.mark.slow
async def test_a_day_runs_in_order(caplog):
    events, hours, starts = [], [], []

    class Cart(Entity):
        kind = "cart"

        async def init(self, key, state=None):
            starts.append(key)

        @method
        async def plan(self, hour):
            await self.remind_after("expire", hour * HOUR, payload=hour)
            send_after((hour + 0.25) * HOUR, self_pid(), hour + 0.25)

        async def handle_reminder(self, name, hour):
            await asyncio.sleep(0.005)
            events.append(hour)
            await self.node.reminders.remind_after(("mail", hour), HOUR / 2)

        async def handle_info(self, hour):
            events.append(hour)

    async with LocalCluster(3) as cluster:
        for node in cluster.nodes:
            node.entities.register(Cart)
            node.reminders.handle("mail", lambda key, payload: events.append(key[1] + 0.5))
            node.reminders.every("report", lambda time: hours.append(time), seconds=HOUR)
        await cluster.advance(0)  # the hosts have found each other
        for hour in range(1, 27):
            await Cart.ref(hour, timeout=30).plan(hour)
        await cluster.advance(24 * HOUR)
        assert events == [*(hour + part for hour in range(1, 24) for part in (0, 0.25, 0.5)), 24]
        assert len(hours) in (24, 25) and {b - a for a, b in pairwise(hours)} == {timedelta(hours=1)}
        assert starts.count(1) == 3  # it was idle before its reminder, and before its timer
        assert [key for node in cluster.nodes for key in node.entities.running(Cart)] == [24]
        assert not [record for record in caplog.records if record.levelno >= logging.WARNING]

        node = await cluster.restart(cluster.nodes[1])
        node.entities.register(Cart)
        await cluster.advance(3 * HOUR)
        assert events[-9:] == [24, 24.25, 24.5, 25, 25.25, 25.5, 26, 26.25, 26.5]


@pytest.mark.slow
async def test_time_goes_on_beside_a_handler_that_hangs_or_fails(monkeypatch, caplog):
    monkeypatch.setattr(calendar, "BUSY_TIMEOUT_S", 1.0)
    runs = []

    class Job(Entity):
        kind = "job"
        drain_timeout = 0.1

        async def init(self, key):
            pass

        @method
        async def plan(self, seconds):
            await self.remind_after("run", seconds)

        async def handle_reminder(self, name):
            runs.append(self.key)
            if self.key == "hangs":
                await asyncio.Event().wait()
            if runs.count("fails") < 8:
                raise OSError("the mail server is away")

    async with LocalCluster(1) as cluster:
        cluster.nodes[0].entities.register(Job)
        for key, seconds in ("hangs", 10), ("fails", 20), ("works", HOUR):
            await Job.ref(key, timeout=30).plan(seconds)
        await cluster.advance(HOUR)
        assert runs == ["hangs", *["fails"] * 8, "works"]
        with pytest.raises(ValueError, match="only goes forward"):
            await cluster.advance(-1)
    assert "advance goes on while a handler still runs" in caplog.text


@pytest.mark.slow
async def test_the_clock_waits_for_a_failover():
    runs = []

    class Job(Entity):
        kind = "job"

        async def init(self, key):
            pass

        @method
        async def plan(self):
            await self.remind_after("run", 60)

        async def handle_reminder(self, name):
            runs.append(self.key)

    async with LocalCluster(3, lease_ms=3000) as cluster:
        for node in cluster.nodes:
            node.entities.register(Job)
        await cluster.advance(0)
        await asyncio.gather(*(Job.ref(key, timeout=30).plan() for key in range(12)))
        for node in cluster.nodes[::-1]:
            await cluster.kill(node)
            (await cluster.restart(node)).entities.register(Job)
        await cluster.advance(60)
        assert set(runs) == set(range(12))


@pytest.mark.slow
@pytest.mark.parametrize("is_date_frozen", [False, True])
async def test_the_real_time_of_handlers_and_concurrent_methods_does_not_count(is_date_frozen, monkeypatch):
    if is_date_frozen:
        monkeypatch.setattr(time, "time_ns", lambda now=time.time_ns(): now)  # noqa: B008
    runs, calls = [], []

    class Meter(Entity):
        kind = "meter"

        @method(concurrent=True)
        async def plan(self):
            await asyncio.sleep(0.02)
            await self.remind_after("read", 10)

        async def handle_reminder(self, name):
            await asyncio.sleep(0.02)
            runs.append(name)
            calls.append(asyncio.create_task(Meter.ref("gas", timeout=30).plan()))

    async with LocalCluster(1) as cluster:
        cluster.nodes[0].entities.register(Meter)
        await Meter.ref("gas", timeout=30).plan()
        await cluster.advance(200)
        assert len(runs) == 20


@pytest.mark.slow
async def test_reminders_of_one_name_and_time_have_different_keys():
    keys = []

    class Batch(Entity):
        kind = "batch"

        @method
        async def begin(self):
            await self.remind_after("step", 100)

        async def handle_reminder(self, name):
            keys.append(idempotency_key())
            if len(keys) < 5:
                await self.remind_after("step", 0)

    async with LocalCluster(1) as cluster:
        cluster.nodes[0].entities.register(Batch)
        await Batch.ref("wages", timeout=30).begin()
        await cluster.advance(200)
        assert len(set(keys)) == 5
