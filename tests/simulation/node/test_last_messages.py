"""A stop flushes the messages of its processes, also on a channel that has mostly carried the library's own."""

import asyncio

import pytest

from barrel_p2p import Atom, GenServer, ImproperList, NodeDown, monitor, receive, self_pid, send, spawn
from barrel_p2p.process.current import current_process
from barrel_p2p.testing.world import connection
from harness.logs import warnings_of
from harness.stories import story


@story
async def test_a_stop_waits_for_the_only_message_to_a_neighbour(world):
    alice, bob = await world.cluster(2)
    message = bytes(300_000)
    received = []

    async def reader():
        received.append(await receive())

    pid = await bob.run(spawn, reader)
    world.link(alice, bob).bandwidth = 200_000
    await alice.run(send, pid, message)
    await alice.stop()
    await asyncio.sleep(5)
    assert received == [message]


@pytest.mark.slow
@story
async def test_a_stop_waits_for_a_burst_of_broadcasts(world):
    alice, bob = await world.cluster(2)
    payloads = [bytes([number]) * 3000 for number in range(100)]
    received = []

    async def reader():
        bob.node.gossip.subscribe("news")
        while True:
            _, (_, payload) = await receive()
            received.append(payload)

    def broadcast_all():
        for payload in payloads:
            alice.node.gossip.broadcast("news", payload)

    await bob.run(spawn, reader)
    world.link(alice, bob).bandwidth = 200_000
    await alice.run(broadcast_all)
    await alice.stop()
    await asyncio.sleep(5)
    assert received == payloads


@pytest.mark.slow
@pytest.mark.parametrize("condition", ["is busy", "has left"])
@story
async def test_a_stop_waits_for_a_peer_that_only_seems_dead(world, condition):
    alice, bob = await world.cluster(2)
    message = bytes(300_000)
    received = []

    async def reader():
        received.append(await receive())

    pid = await bob.run(spawn, reader)
    if condition == "is busy":
        bob.block(8)
        await asyncio.sleep(6)
    else:
        await bob.run(bob.node.leave)
        await world.until(lambda: bob.name not in alice.node.members())
    world.link(alice, bob).bandwidth = 200_000
    await alice.run(send, pid, message)
    await alice.stop()
    await asyncio.sleep(5)
    assert received == [message]


@pytest.mark.parametrize("dead_for", [8, 15], ids=["its lease ends during the stop", "its lease has ended"])
@story
async def test_a_stop_does_not_wait_for_a_dead_peer(world, dead_for):
    alice, bob, _ = await world.cluster(3)
    await alice.run(send, ("reader", bob.name), "hello")
    bob.power_off()
    await asyncio.sleep(dead_for)
    stop = asyncio.create_task(alice.stop())
    await world.until(lambda: bob.name not in alice.node.members())
    await world.until(stop.done, within=1)


@story
async def test_a_stop_does_not_wait_for_a_neighbour_that_came_after_the_last_broadcast(world):
    alice, _ = await world.cluster(2)
    await alice.run(alice.node.gossip.broadcast, "news", "hello")
    newcomer = await world.start("newcomer", contact_nodes=[alice.name])
    await world.until(lambda: newcomer.node.ready)
    newcomer.block(8)
    await asyncio.wait_for(alice.stop(), 2)


SIZE = 50_000
LOSS = "replies or messages may be lost"


async def send_over_slow_link(world, monkeypatch, count):
    """Each message takes a second."""
    monkeypatch.setattr(connection, "WINDOW", SIZE)
    alice, bob = await world.cluster(2, send_high_water=SIZE)
    received = []

    async def reader():
        while True:
            received.append(await receive())

    pid = await bob.run(spawn, reader)
    world.link(alice, bob).bandwidth = SIZE
    await alice.run(lambda: [send(pid, bytes(SIZE)) for _ in range(count)])
    return alice, bob, received


@pytest.mark.slow
@story
async def test_a_stop_waits_while_a_peer_takes_its_messages(world, monkeypatch):
    alice, _, received = await send_over_slow_link(world, monkeypatch, 30)
    await alice.stop()
    assert len(received) == 30
    assert not warnings_of(world, LOSS)
    assert warnings_of(world, "is held up by its last messages")


@story
async def test_a_stop_warns_when_it_gives_up_on_a_peer_that_takes_nothing(world, monkeypatch):
    alice, bob, _ = await send_over_slow_link(world, monkeypatch, 30)
    bob.block(60)
    await asyncio.wait_for(alice.stop(), 8)
    assert warnings_of(world, f"{LOSS}. That node has taken nothing")


@pytest.mark.slow
@story
async def test_a_slow_peer_does_not_hold_a_stop_beyond_its_deadline(world, monkeypatch):
    alice, _, received = await send_over_slow_link(world, monkeypatch, 200)
    await asyncio.wait_for(alice.stop(), 115)
    assert len(received) > 90
    assert warnings_of(world, f"{LOSS}. The stop has no time left")


@story
async def test_only_a_cast_of_a_function_begins_while_the_last_messages_leave(world, monkeypatch):
    begun = []
    alice, _, _ = await send_over_slow_link(world, monkeypatch, 30)
    alice.node.export(begun.append, module="log", name="append")
    carol = await world.start("carol", contact_nodes=[alice.name])
    await carol.run(carol.node.connect, alice.name)
    stopping = asyncio.ensure_future(alice.stop())
    await asyncio.sleep(20)
    with pytest.raises(NodeDown):
        await carol.run(carol.node.rpc, alice.name, "log", "append", [1])
    await carol.run(carol.node.rpc_cast, alice.name, "log", "append", [2])
    await world.until(lambda: begun)
    assert begun == [2]
    assert not stopping.done()
    await stopping


@story
async def test_a_stop_beside_a_silent_peer_warns_of_no_loss_if_the_programs_messages_have_arrived(world, monkeypatch):
    alice, bob, received = await send_over_slow_link(world, monkeypatch, 1)
    await world.until(lambda: received)
    bob.power_off()
    await asyncio.sleep(3)
    await alice.stop()
    assert not warnings_of(world, LOSS)
    assert not warnings_of(world, "is held up by its last messages")


@story
async def test_a_stop_warns_of_no_call_whose_reply_is_under_way(world):
    class Photos(GenServer):
        async def handle_call(self, request, from_):
            await asyncio.sleep(1)
            return bytes(600_000)

    async def call_as_erlang_does():
        ref = monitor(server)
        runtime = current_process().runtime
        runtime.aliases[ref._etf] = current_process()
        send(server, (Atom("$gen_call"), (self_pid(), ImproperList((Atom("alias"),), ref)), "get"))
        _, reply = await receive()
        replies.append(len(reply))

    alice, bob = await world.cluster(2, drain_timeout_ms=2000)
    replies = []
    server = await alice.run(Photos.start)
    world.link(alice, bob).bandwidth = 200_000
    await bob.run(spawn, call_as_erlang_does)
    await asyncio.sleep(0.5)
    await alice.stop()
    await asyncio.sleep(1)
    assert replies == [600_000]
    assert not [line for line in world.log if "unanswered calls" in line.text]


@story
async def test_a_busy_peer_that_has_taken_everything_is_not_reported_as_slow(world):
    alice, bob = await world.cluster(2)
    world.link(alice, bob).latency_ms = 150
    bob.block(8)
    await alice.run(send, ("log", bob.name), "bye")
    await alice.stop()
    assert not warnings_of(world, "is held up by its last messages")
