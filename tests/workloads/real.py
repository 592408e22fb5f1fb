"""Runs a workload in OS processes, each on a machine of its own. The simulator has no threads, no GIL and no QUIC."""

import asyncio
import time
from contextlib import asynccontextmanager

from guarantees.hosts import each
from harness.logs import BLOCKED_LOOP
from harness.waiting import within
from workloads import program
from workloads.checker import judge


@asynccontextmanager
async def beside_everyday_work(web, workers, budget, *, seconds):
    """Run the block while ``web`` publishes to the workers, calls them and wants their global name. Then judge."""
    hosts = [web, *workers]
    await each(hosts, program.observe)
    await each(workers, program.subscribe)
    await each(workers, program.serve)
    await workers[0].do(program.want_name)
    for host in hosts:
        host.heard["log"].clear()
    began = time.monotonic()
    async with asyncio.TaskGroup() as load:
        load.create_task(web.do(program.publish, seconds, 1000, 1))
        load.create_task(web.do(program.call_pool, seconds // 4, 2, program.TIMEOUT_S))
        load.create_task(web.do(program.want_name, 2, seconds / 4))
        yield

    async def is_delivered():
        return all(len(report.heard) >= seconds for report in await each(workers, program.report_of))

    await within(30, is_delivered)
    reports = {host.name: await host.do(program.report_of) for host in hosts}
    kb_per_s = max(await each(hosts, sent_bytes)) / (time.monotonic() - began) / 1000
    lines = [text for host in hosts for _, _, text in host.heard["log"] if BLOCKED_LOOP not in text]
    expected = {worker.name: range(seconds) for worker in workers}
    judge(reports, expected, kb_per_s=kb_per_s, log_lines=lines, budget=budget)


def sent_bytes(node):
    return sum(peer.sent_bytes for peer in node.statistics().peers.values())
