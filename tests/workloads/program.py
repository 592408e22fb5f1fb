"""The everyday work of a node, in the simulator or in an OS process. Each function gets the node first."""

import asyncio
from contextlib import contextmanager
from weakref import WeakKeyDictionary

from barrel_p2p import BarrelError, GenServer, call, receive, spawn, via
from barrel_p2p.membership.peer import State
from barrel_p2p.membership.service import Membership
from harness.internals import service_of
from workloads.checker import Report

POOL = via("pool", "orders")
TOPIC = "chat:lobby"
NAME = "scheduler"
TIMEOUT_S = 120  # A change of a global name takes several round trips, and each may wait for a job.

_reports = WeakKeyDictionary()


class Orders(GenServer):
    async def handle_call(self, request, from_):
        return request


def report_of(node):
    return _reports.setdefault(node, Report())


def observe(node):
    """Count from now on."""
    report = report_of(node)

    def peer_changed(change):
        report.connections = max(report.connections, len(node.nodes()))
        if change.before.is_alive and change.after.state is State.DEAD:
            report.ended_leases.append(str(change.node))

    async def count_neighbours():
        node.subscribe()
        while True:
            match await receive():
                case (_, ("peer_down", _, "dropped")):
                    report.changed_neighbours += 1

    report.connections = len(node.nodes())
    service_of(node, Membership).watch(peer_changed)
    spawn(count_neighbours)


async def serve(node):
    await Orders.start(name=POOL)


async def subscribe(node):
    subscribed = asyncio.Event()

    async def listen():
        node.pubsub.subscribe(TOPIC)
        subscribed.set()
        while True:
            number, _ = await receive()
            report_of(node).heard.append(number)

    spawn(listen)
    await subscribed.wait()


async def publish(node, count, size, pause_s):
    report = report_of(node)
    for _ in range(count):
        await node.pubsub.publish(TOPIC, (report.published, bytes(size)))
        report.published += 1
        await asyncio.sleep(pause_s)


@contextmanager
def counted_call(node):
    report = report_of(node)
    report.calls += 1
    try:
        yield
    except (BarrelError, TimeoutError) as error:
        report.failed_calls.append(repr(error))


async def call_pool(node, count, pause_s, timeout=5.0):
    for number in range(count):
        with counted_call(node):
            assert await call(POOL, number, timeout) == number
        await asyncio.sleep(pause_s)


async def want_name(node, count=1, pause_s=0):
    """Try to get the global name, as a standby does."""
    candidate = spawn(receive)
    for _ in range(count):
        with counted_call(node):
            await node.global_.sync(timeout=TIMEOUT_S)
            if await node.global_.register_name(NAME, candidate, timeout=TIMEOUT_S):
                report_of(node).holds_name = True
                return
        await asyncio.sleep(pause_s)
