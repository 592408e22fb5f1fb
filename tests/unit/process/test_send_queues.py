"""The waiters of one sender leave a queue in order, whenever its gate opens and closes."""

import asyncio
import itertools
import random

from barrel_p2p import Atom, Pid
from barrel_p2p.process.backpressure.backlog import Server
from barrel_p2p.process.backpressure.gates import Gate
from barrel_p2p.process.backpressure.queues import Sender, SendQueues

NODE = Atom("a@h")
COUNT = 40


async def order_of_leaving(chance):
    async def wait(number):
        await queue.wait(Sender(Pid(NODE, 1, 0, 0), "call"))
        order.append(number)
        if chance.random() < 0.3:
            gate.closed = True
            drain()  # A flush may empty the channel at once.

    def drain():
        if gate.closed and chance.random() < 0.5:
            gate.open(keeps_queue=True)

    async def network():
        while len(order) < COUNT:
            drain()
            await asyncio.sleep(0)

    order = []
    gate = Gate()
    gate.closed = True
    queue = SendQueues().at(NODE, gate)
    await asyncio.gather(*map(wait, range(COUNT)), network())
    return order


async def test_all_waiters_leave_in_order():
    for seed in range(100):
        assert await order_of_leaving(random.Random(seed)) == list(range(COUNT)), seed


async def mixed_order_of_leaving(chance):
    """Short and large calls to several servers, of which some are cancelled."""
    servers = [Pid(NODE, number, 0, 0) for number in range(2, 8)] * 3 + [(Atom("store"), NODE)]
    order, tasks, gate = [], [], Gate()
    gate.closed = True
    queues = SendQueues()

    async def send(number, server, is_short):
        await queues.at(NODE, gate).wait(Sender(Pid(NODE, 1, 0, 0), "call"), Server(server), is_short=is_short)
        order.append((number, server))
        gate.closed = gate.closed or not is_short

    while len(tasks) < COUNT or not all(task.done() for task in tasks):
        for _ in range(min(chance.randrange(5), COUNT - len(tasks))):
            tasks.append(asyncio.create_task(send(len(tasks), chance.choice(servers), chance.random() < 0.5)))
        await asyncio.sleep(0)
        if tasks and chance.random() < 0.1:
            chance.choice(tasks).cancel()
        if gate.closed and chance.random() < 0.5:
            gate.open(keeps_queue=True)
    assert all(task.cancelled() or task.exception() is None for task in tasks)
    return order


async def test_calls_that_may_reach_one_server_keep_their_order_whatever_their_sizes():
    overtakes = 0
    for seed in range(50):
        order = await mixed_order_of_leaving(random.Random(seed))
        for (first, one), (later, other) in itertools.combinations(order, 2):
            assert first < later or (one != other and type(one) is type(other)), seed
            overtakes += first > later
    assert overtakes
