"""A node that restarts at another address is reached, although a dial still waits at its old one."""

import asyncio
import socket

import pytest

from harness.waiting import until

pytestmark = pytest.mark.slow


async def test_a_dial_follows_a_node_that_restarts_elsewhere(cluster):
    moved = {}
    seed = await cluster.node("seed")
    web = await cluster.node("web", discover=moved.get, setup_timeout_ms=600_000)
    pod = await cluster.node("pod")
    await web.join(seed.name)
    await pod.join(seed.name)
    await until(lambda: pod.name in web.members())
    await pod.stop()
    await until(lambda: pod.name not in web.members() + web.nodes())
    with socket.socket(type=socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.1", 0))
        silent.setblocking(False)
        moved[pod.name] = [silent.getsockname()]

        async def reach():
            while not await web.ping(pod.name, 600):  # An earlier dial may still meet the closed port.
                pass

        reaching = asyncio.create_task(reach())
        await asyncio.get_running_loop().sock_recv(silent, 2000)
        del moved[pod.name]
        pod = await cluster.node("pod", peers={web.name: silent.getsockname()})  # It can't dial the other way.
        await pod.join(seed.name)
        await asyncio.wait_for(reaching, 20)
