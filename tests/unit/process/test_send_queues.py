"""The waiters of one sender leave a queue in order, whenever its gate opens and closes."""

import asyncio
import random

from barrel_p2p import Atom, Pid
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
