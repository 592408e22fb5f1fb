"""The library's own I/O never waits for the program's threads."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

from barrel_p2p.disk.disk import LocalDisk
from barrel_p2p.disk.formats import Format
from barrel_p2p.net.discovery.dns import HostResolver
from barrel_p2p.storage.postgres.resolving import ResolvingLoop
from barrel_p2p.support.executors import in_thread
from harness.tcp_server import serving
from harness.waiting import until


@contextmanager
def full_thread_pool():
    loop = asyncio.get_running_loop()
    loop.set_default_executor(ThreadPoolExecutor(1))
    finished = threading.Event()
    loop.run_in_executor(None, finished.wait)
    try:
        yield
    finally:
        finished.set()


async def test_files_and_host_names_need_no_thread_of_asyncio():
    async with serving(lambda reader, _: reader.read()) as (_, port):
        with full_thread_pool():
            assert await in_thread(abs, -1) == 1
            transport, _ = await ResolvingLoop(HostResolver()).create_connection(asyncio.Protocol, "localhost", port)
            transport.close()


async def test_jobs_wait_for_no_other_job_and_the_event_loop_starts_at_most_one_thread(monkeypatch):
    starters = []
    start = threading.Thread.start

    def noted_start(thread):
        starters.append(threading.current_thread())
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", noted_start)
    everybody = threading.Barrier(20, timeout=30)
    jobs = []
    for count in range(1, everybody.parties):
        jobs.append(in_thread(everybody.wait))
        await until(lambda count=count: everybody.n_waiting == count)
    await asyncio.gather(*jobs, in_thread(everybody.wait))
    assert starters.count(threading.current_thread()) <= 1


async def test_threads_are_reused_and_end_when_they_are_idle():
    threads = {await in_thread(threading.current_thread) for _ in range(300)}
    assert len(threads) < 100
    await until(lambda: not any(thread.is_alive() for thread in threads))


async def test_writers_share_the_next_flush_and_never_a_running_one(tmp_path, monkeypatch):
    has_begun = threading.Event()
    may_end = threading.Event()
    flushes = []

    def slow_flush(descriptor):
        has_begun.set()
        flushes.append(may_end.wait(30))

    disk = LocalDisk(tmp_path)
    with closing(disk.open("a.db", Format("maps", version=1))) as store:
        with full_thread_pool(), monkeypatch.context() as patch:
            patch.setattr("barrel_p2p.support.platform.filesystem.flush", slow_flush)
            first = asyncio.create_task(disk.flush(store))
            await in_thread(has_begun.wait, 30)
            cancelled, *later = [asyncio.create_task(disk.flush(store)) for _ in range(50)]
            await asyncio.sleep(0)
            cancelled.cancel()
            may_end.set()
            await asyncio.gather(first, *later)
        assert flushes == [True, True]
    await disk.close()
