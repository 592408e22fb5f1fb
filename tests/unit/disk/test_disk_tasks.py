"""A ``DiskTask`` runs each job once and in order, whoever finishes it."""

from __future__ import annotations

import asyncio

import pytest

from barrel_p2p.disk.jobs import DiskTask, Job


class File:
    """Its worker takes as many jobs as it has permits, and then hangs."""

    def __init__(self, permits: int) -> None:
        self.rows: list[object] = []
        self.permits = asyncio.Semaphore(permits)
        self.hangs = asyncio.Event()

    async def hand_over(self, run) -> None:
        if self.permits.locked():
            self.hangs.set()
        await self.permits.acquire()
        run()

    async def write(self) -> None:
        try:
            for row in range(3):
                await Job(self.hand_over, self.rows.append, row)
                await asyncio.sleep(0)
        finally:
            self.rows.append("end")


@pytest.mark.parametrize("taken", range(3))
async def test_a_blocking_caller_finishes_what_the_worker_has_begun(taken: int) -> None:
    file = File(taken)
    task = DiskTask(file.write())
    runner = asyncio.create_task(task.finish())
    await file.hangs.wait()
    task.finish_now()
    assert file.rows == [0, 1, 2, "end"]
    file.permits.release()
    await runner
    assert file.rows == [0, 1, 2, "end"]


async def test_a_task_outlives_a_waiter_that_is_cancelled_and_closed() -> None:
    file = File(1)
    task = DiskTask(file.write())

    async def wait() -> None:
        await task

    waiter = DiskTask(wait())
    runner = asyncio.create_task(waiter.finish())
    await file.hangs.wait()
    runner.cancel()
    await asyncio.wait([runner])
    waiter.close()
    assert file.rows == [0]
    task.finish_now()
    assert file.rows == [0, 1, 2, "end"]


async def test_a_closed_task_cleans_up_at_once_and_its_waiting_job_never_runs() -> None:
    file = File(1)
    task = DiskTask(file.write())
    runner = asyncio.create_task(task.finish())
    await file.hangs.wait()
    task.close()
    assert file.rows == [0, "end"]
    file.permits.release()
    await runner
    assert file.rows == [0, "end"]
