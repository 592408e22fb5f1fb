"""More uploads than a node can buffer, on real nodes."""

import pytest

from guarantees.hosts import until
from workloads import uploads
from workloads.checker import Costs
from workloads.real import beside_everyday_work

pytestmark = [pytest.mark.slow, pytest.mark.machines(2)]

FILES = 100
SIZE = 10_000_000
SECONDS = 8


async def test_a_hundred_uploads_to_a_slow_reader(site):
    web, worker = await site.cluster(2)
    await worker.do(uploads.store_in_turns, 4, 0.2)
    budget = Costs(kb_per_s=1.2 * FILES * SIZE / SECONDS / 1000, connections=1)
    async with beside_everyday_work(web, [worker], budget, seconds=SECONDS):
        await web.do(uploads.upload_at_once, worker.name, FILES, SIZE)
        await until(lambda: len(worker.firsts("stored")) == FILES)
    assert worker.firsts("stored") == [SIZE] * FILES
