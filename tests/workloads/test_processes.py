"""Busy loops, full thread pools and a slow reader, on real nodes."""

import asyncio

import pytest

from guarantees.hosts import each, until
from guarantees.program import handle_reminders
from workloads import jobs
from workloads.checker import Costs
from workloads.real import beside_everyday_work

pytestmark = [pytest.mark.slow, pytest.mark.machines(3)]


async def test_workers_run_blocking_jobs(site):
    web, *workers = await site.cluster(3)
    async with beside_everyday_work(web, workers, Costs(kb_per_s=8, connections=2), seconds=20):
        await asyncio.gather(
            workers[0].do(jobs.run_blocking_jobs, 2, 10), workers[1].do(jobs.work_through_backlog, 1, 20)
        )


async def test_uploads_and_reminders_beside_full_thread_pools(site):
    hosts = await site.cluster(2)
    web, worker = hosts
    client = await site.client(0)
    await worker.do(jobs.store_uploads_slowly)
    await worker.do(handle_reminders, "invoice")
    async with beside_everyday_work(web, [worker], Costs(kb_per_s=3000, connections=2), seconds=8):
        await each([*hosts, client], jobs.fill_thread_pool)
        await client.do("reminders.remind_after", ("invoice", 17), 1)
        await web.do(jobs.upload, worker.name, 4, 5_000_000)
        await until(lambda: worker.firsts("stored") == [5_000_000] * 4 and worker.heard["working"])
    assert worker.firsts("working") == [("invoice", 17)]
