"""Other nodes don't find an exiting process by its name, with the fast path or without it."""

import asyncio

import pytest

from barrel_p2p import GenServer, NoProc, call, cast, exit, monitor

pytestmark = pytest.mark.slow_path


@pytest.mark.slow
async def test_a_remote_call_by_name_does_not_wait_for_the_cleanup(cluster):
    is_working, may_end = asyncio.Event(), asyncio.Event()

    class Tidy(GenServer):
        async def handle_call(self, request, from_):
            return request

        async def handle_cast(self, request):
            try:
                is_working.set()
                await asyncio.Future()
            finally:
                await may_end.wait()

    alice, bob = await cluster.node("alice"), await cluster.node("bob")
    await alice.connect(bob.name)
    async with bob.process():
        server = await Tidy.start(name="tidy")
        monitor(server)  # The fast path needs that, and an earlier call on the open connection.
        assert await call(("tidy", bob.name), "hello", node=alice) == "hello"
        cast(server, "work")
        await is_working.wait()
        exit(server, "shutdown")
        with pytest.raises(NoProc):
            await call(("tidy", bob.name), "hello", node=alice)
        may_end.set()
