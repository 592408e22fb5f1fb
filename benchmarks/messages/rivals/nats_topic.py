"""A client of NATS with nats-py: ``publisher|subscriber HOST PORT``. No encryption."""

from __future__ import annotations

import sys

import nats
from nats.aio.msg import Msg

from benchmarks.messages.topic import TOPIC, Client
from benchmarks.support import event_loop


class Nats(Client):
    def __init__(self, connection: nats.NATS) -> None:
        super().__init__()
        self._connection = connection

    async def send(self, payload: bytes, count: int) -> None:
        publish = self._connection.publish
        for _ in range(count):
            await publish(TOPIC, payload)

    async def on_message(self, message: Msg) -> None:
        self.take()


async def main(role: str, host: str, port: str) -> None:
    connection = await nats.connect(f"nats://{host}:{port}")
    client = Nats(connection)
    if role == "subscriber":
        await connection.subscribe(TOPIC, cb=client.on_message)
        await connection.flush()
    await client.obey()
    await connection.close()


if __name__ == "__main__":
    event_loop.run(main(*sys.argv[1:]))
