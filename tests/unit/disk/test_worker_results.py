"""A restore reads gigabytes through a worker, in so few objects that the garbage collector hardly runs."""

import asyncio
import gc
import weakref
from contextlib import closing

from barrel_p2p.disk.worker import LocalWorker
from barrel_p2p.support.waiting import wait_until


class Page:
    pass


def test_a_result_is_freed_without_the_garbage_collector():
    async def main():
        with closing(LocalWorker()) as worker:
            page = weakref.ref(await worker.run(Page))
        assert await wait_until(lambda: page() is None, 0.01, 10)

    gc.disable()
    try:
        asyncio.run(main())
    finally:
        gc.enable()
