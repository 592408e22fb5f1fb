"""``export`` returns its argument, and a callback may end with ``return node.export(...)``."""

import math

import pytest

from barrel_p2p import GenServer, StartError, call, cast


class Returning(GenServer):
    async def init(self, work):
        return work()

    async def handle_cast(self, work):
        return work()

    async def handle_call(self, request, from_):
        return request


class Yielding(Returning):
    async def init(self, work):
        yield work()


@pytest.mark.parametrize("what", [math, math.sqrt])
@pytest.mark.parametrize("kind", [Returning, Yielding])
async def test_a_callback_may_return_what_it_has_just_exported(cluster, kind, what):
    node = await cluster.node("alice")
    async with node.process():
        server = await kind.start(lambda: node.export(what))
        cast(server, lambda: node.export(math.floor))
        assert await call(server, "alive", None) == "alive"
        assert await node.rpc(node.name, "math", "sqrt", [4.0], None) == 2.0


async def test_other_results_fail_the_start(cluster):
    node = await cluster.node("alice")
    async with node.process():
        node.export(math)
        for work in (lambda: math, lambda: node.export(math) and print):
            with pytest.raises(StartError, match="bad_return_value"):
                await Returning.start(work)
