"""A client of Redis with redis-py and hiredis: ``publisher|subscriber HOST PORT``.

No encryption. A batch is one pipeline, or each message would cost a round trip.
"""

from __future__ import annotations

import asyncio
import sys

from redis.asyncio import Redis
from redis.asyncio.client import PubSub

from benchmarks.messages.topic import TOPIC, Client
from benchmarks.support import event_loop


class RedisClient(Client):
    def __init__(self, connection: Redis) -> None:
        super().__init__()
        self._connection = connection

    async def send(self, payload: bytes, count: int) -> None:
        pipeline = self._connection.pipeline(transaction=False)
        for _ in range(count):
            pipeline.publish(TOPIC, payload)
        await pipeline.execute()

    async def listen(self, subscription: PubSub) -> None:
        async for _ in subscription.listen():
            self.take()


async def main(role: str, host: str, port: str) -> None:
    # no timeout: a subscriber hears nothing while the other systems have their turns
    async with Redis(host=host, port=int(port), socket_timeout=None) as connection:
        client = RedisClient(connection)
        if role == "publisher":
            await client.obey()
            return
        async with connection.pubsub() as subscription, asyncio.TaskGroup() as tasks:
            await subscription.subscribe(TOPIC)
            await subscription.get_message(timeout=None)  # the confirmation
            listening = tasks.create_task(client.listen(subscription))
            await client.obey()
            listening.cancel()


if __name__ == "__main__":
    event_loop.run(main(*sys.argv[1:]))
