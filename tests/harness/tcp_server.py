"""A TCP server for tests whose clients may still be dialing when it closes.

``asyncio.start_server`` leaves half a transport if it closes in the turn in which it has accepted a connection. On
Python 3.14, that object raises when it is collected, and so fails whichever test runs then.
"""

import asyncio
import socket
from contextlib import asynccontextmanager, closing


@asynccontextmanager
async def serving(handler, host="127.0.0.1", port=0):
    """Run ``handler(reader, writer)`` for each connection, until the block ends. Yields the address."""
    tasks = set()

    def start(coroutine):
        task = asyncio.create_task(coroutine)
        tasks.add(task)
        task.add_done_callback(tasks.discard)

    async def accept(listener):
        while True:
            connection, _ = await asyncio.get_running_loop().sock_accept(listener)
            start(serve(*await asyncio.open_connection(sock=connection)))

    async def serve(reader, writer):
        with closing(writer):
            await handler(reader, writer)

    with socket.create_server((host, port)) as listener:
        listener.setblocking(False)
        start(accept(listener))
        try:
            yield listener.getsockname()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
