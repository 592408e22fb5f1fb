"""A message that may leave the node is fixed when its function returns, in the event loop and in other threads."""

import contextvars
import threading

import pytest

from barrel_p2p import (
    NOREPLY,
    Entity,
    GenServer,
    Refused,
    call,
    cast,
    entity,
    global_,
    receive,
    register,
    reply,
    self_pid,
    send,
    via,
)
from barrel_p2p.testing import LocalCluster
from guarantees.promises import promise
from harness.waiting import until

pytestmark = pytest.mark.free_threaded


class SoldOut(Refused):
    pass


class Mirror(GenServer):
    async def handle_cast(self, request):
        sender, rows = request
        send(sender, rows)

    handle_info = handle_cast

    async def handle_call(self, request, from_):
        in_thread(then_clear, lambda rows: reply(from_, SoldOut(rows)))
        return NOREPLY


class MirrorEntity(Mirror, Entity):
    kind = "mirror"


def in_thread(function, *arguments):
    """The event loop gets no turn before the thread has ended."""
    thread = threading.Thread(target=contextvars.copy_context().run, args=(function, *arguments))
    thread.start()
    thread.join()


def in_loop(function, *arguments):
    function(*arguments)


def then_clear(pass_on):
    rows = [{"id": 1}]
    pass_on(rows)
    rows[0].clear()


@pytest.mark.slow
@promise("processes", "threads")
@pytest.mark.parametrize("run", [in_loop, in_thread])
async def test_a_later_change_reaches_no_receiver(run):
    async with LocalCluster(2) as cluster:
        here, there = cluster.nodes
        unconnected = await cluster.add("unconnected", join=False)
        there.entities.register(MirrorEntity)
        names = [global_("mirror"), via("registry", "mirror"), via("pool", "mirrors")]
        for name in "mirror", *names:
            pid = await Mirror.start(name=name, node=there)
        await until(lambda: here.registry.lookup("mirrors"))
        me = self_pid()
        for to in pid, ("mirror", there.name), entity("mirror", 1), await Mirror.start(node=unconnected), *names:
            for function in send, cast:
                run(then_clear, lambda rows, function=function, to=to: function(to, (me, rows)))
                assert await receive(timeout=30) == [{"id": 1}], (function, to)

        here.pubsub.subscribe("rows")
        run(then_clear, lambda rows: here.pubsub.broadcast("rows", rows))
        assert await receive(timeout=30) == [{"id": 1}]

        with pytest.raises(SoldOut) as refusal:
            await call(pid, "rows", 30)
        assert refusal.value.reason == [{"id": 1}]


async def test_a_process_of_the_same_node_gets_the_object_itself():
    async with LocalCluster(1) as cluster:
        (node,) = cluster.nodes
        register("me", self_pid())
        node.registry.register("me")
        rows = []
        for to in self_pid(), "me", ("me", node.name), via("registry", "me"):
            in_thread(send, to, rows)
            assert await receive(timeout=30) is rows
