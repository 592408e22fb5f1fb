"""Records between real nodes."""

import decimal
import threading
from datetime import UTC, datetime
from uuid import UUID

import pytest

from barrel_p2p import MessageTooLarge, offload, sendable

ORDERS = [{"id": UUID(int=n), "at": datetime.now(UTC), "price": decimal.Decimal(n), "note": None} for n in range(1000)]


async def echo(value):
    return value


@pytest.mark.slow
@pytest.mark.usefixtures("carrier")
async def test_records_travel_compact_and_count_with_their_ordinary_size(cluster):
    shop, web = await cluster.neighbours("shop", "web", max_message=1 << 20)
    shop.export(echo, module="app")
    before = web.statistics().peers[shop.name].sent_bytes
    assert await web.rpc(shop.name, "app", "echo", [ORDERS], timeout=30) == ORDERS
    assert web.statistics().peers[shop.name].sent_bytes - before < 100_000  # also if all are retransmitted
    image = bytes(range(256)) * 1000  # it stays apart from the other bytes
    for value in ([ORDERS[0], image], [image, ORDERS], {"a": [None, image, None], b"b": image}):
        assert await web.rpc(shop.name, "app", "echo", [value], timeout=30) == value
    with pytest.raises(MessageTooLarge):
        await web.rpc(shop.name, "app", "echo", [ORDERS * 10], timeout=30)


def surroundings(*_):
    return threading.current_thread().name, decimal.getcontext().prec


@sendable("Records.Probe", dump=lambda _: {}, load=surroundings)
class Probe:
    def __reduce__(self):
        return tuple, (surroundings(),)


@pytest.mark.slow
@pytest.mark.free_threaded
async def test_threads_run_the_programs_code_with_the_variables_of_the_nodes_start(cluster):
    with decimal.localcontext(prec=78):
        shop, web = await cluster.neighbours("shop", "web")
    shop.export(echo, module="app")
    arrived = await web.rpc(shop.name, "app", "echo", [[Probe(), [None] * 40_000]], timeout=30)
    assert arrived[0] == ("barrel_p2p-io", 78)
    assert await offload(tuple, Probe(), node=web) == ("barrel_p2p-io", 78)
