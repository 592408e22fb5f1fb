"""Messages that pass others, on real connections."""

import asyncio
import random
from unittest.mock import patch

import pytest

from barrel_p2p import call, monitor, receive, self_pid, send, spawn
from barrel_p2p.distribution.channel import Urgency
from barrel_p2p.distribution.connect import carrier as carriers
from barrel_p2p.distribution.control import reg_send
from barrel_p2p.distribution.flags import DEFAULT, Flags
from barrel_p2p.term.types import Atom
from harness.internals import kernel_of
from harness.process.processes import Echo
from harness.waiting import until

pytestmark = pytest.mark.usefixtures("carrier")

SERVICE = Atom("barrel_p2p_test")
LARGE = bytes(24_000_000)  # more than the windows and buffers of a receiver that doesn't read


async def pair(cluster):
    """Two connected nodes, and what a service of the second one gets. The test is a process of the first."""
    bob, alice, got = await cluster.node("bob"), await cluster.node("alice"), []
    kernel_of(bob).serve(SERVICE, lambda channel, message: got.append(message))
    await alice.connect(bob.name)
    assert await alice.ping(bob.name)
    return alice, bob, got


def tell(sender, receiver, message, urgency=Urgency.NONE):
    kernel_of(sender).send(receiver.name, SERVICE, message, urgency=urgency)


@pytest.mark.slow
@pytest.mark.parametrize("flags", [DEFAULT, DEFAULT & ~Flags.PYTHON], ids=["Python", "as Erlang"])
async def test_an_urgent_message_passes_a_large_one(cluster, flags):
    with patch.object(carriers, "DEFAULT", flags):
        alice, bob, got = await pair(cluster)
    tell(alice, bob, (Atom("new_atom"), LARGE))
    tell(alice, bob, Atom("new_atom"), Urgency.ALWAYS)  # it can't refer to the cache entry of the large one
    tell(alice, bob, "last")
    await until(lambda: len(got) == 3)
    assert got == ["new_atom", ("new_atom", LARGE), "last"]
    assert kernel_of(bob).channel(alice.name).connection.arrived > len(LARGE)


async def test_no_message_passes_an_urgent_one(cluster):
    alice, bob, got = await pair(cluster)
    for number in range(0, 40, 2):
        tell(alice, bob, (number, LARGE[:200_000]), Urgency.BEFORE_LATER)  # more than QUIC takes of them at once
        tell(alice, bob, (number + 1, b""))
    await until(lambda: len(got) == 40)
    order = [number for number, _ in got]
    assert all(order.index(number) < order.index(number + 1) for number in range(0, 40, 2))


async def test_an_overflowing_mailbox_stops_urgent_messages_only_over_tcp(cluster, carrier, monkeypatch):
    async def reader():
        await go_on.wait()
        for _ in range(3):
            await receive()

    monkeypatch.setattr("barrel_p2p.process.bounded.MAX_BYTES", 1)
    alice, bob, got = await pair(cluster)
    go_on, channel = asyncio.Event(), kernel_of(bob).channel(alice.name)
    spawn(reader, name="full", node=bob, max_mailbox=1)
    for number in range(3):
        send(("full", bob.name), number)
    await until(lambda: channel.waiting_for)
    tell(alice, bob, "normal")
    tell(alice, bob, "urgent", Urgency.ALWAYS)
    if carrier == "inet_tcp":
        assert not channel.connection.is_reading
    else:
        await until(lambda: got)
        assert got == ["urgent"]
    go_on.set()
    await until(lambda: len(got) == 2)


@pytest.mark.parametrize("carrier", ["barrel_p2p"], indirect=True)
async def test_an_urgent_message_to_a_process_ends_the_connection(cluster):
    alice, bob, _ = await pair(cluster)
    channel = kernel_of(bob).channel(alice.name)
    control = reg_send(kernel_of(alice).runtime.pid, Atom("orders"))
    kernel_of(alice).channel(bob.name).connection.send_urgent(control, "past the full mailbox")
    await until(lambda: channel.close_kind)
    assert channel.close_kind == "protocol"


@pytest.mark.slow
@pytest.mark.parametrize("connected", [True, False], ids=["channel", "queue"])
async def test_other_processes_pass_a_large_message_but_its_sender_does_not(cluster, connected):
    async def sink():
        while True:
            got.append(await receive())

    async def large():
        send(to, LARGE)
        send(to, "after")

    async def small():
        send(to, "other")

    bob, alice, got = await cluster.node("bob"), await cluster.node("alice"), []
    to = spawn(sink, node=bob)
    if connected:
        await alice.connect(bob.name)
    spawn(large)
    spawn(small)
    await until(lambda: len(got) == 3)
    assert got == ["other", LARGE, "after"]
    assert await alice.ping(bob.name) and await alice.ping(bob.name)
    await until(lambda: send(to, "again") or kernel_of(alice).channel(bob.name).passing is None)


@pytest.mark.slow
async def test_a_call_and_its_answer_pass_large_messages_but_a_ping_does_not(cluster):
    async def sink():
        got.append(len(await receive()))

    async def large(to):
        send(to, LARGE)

    alice, bob, got = await pair(cluster)
    echo = await Echo.start(node=bob)
    spawn(large, spawn(sink, node=bob))
    spawn(large, spawn(sink), node=bob)
    await asyncio.sleep(0)
    assert await call(echo, "small", timeout=30) == "small"
    assert got == []
    assert await alice.ping(bob.name, timeout=30)
    await asyncio.sleep(0)
    assert got == [len(LARGE)] * 2


@pytest.mark.slow
async def test_each_sender_keeps_its_order_up_to_its_end(cluster):
    async def sender(seed):
        await receive()
        sizes = random.Random(seed)
        for number in range(60):
            send(me, (self_pid(), number, LARGE[: sizes.choice((0, 0, 0, 0, 900, 40_000, 120_000, 600_000))]))
            await asyncio.sleep(sizes.choice((0, 0, 0.002)))

    _, bob, _ = await pair(cluster)
    me, counts = self_pid(), {spawn(sender, seed, node=bob): 0 for seed in range(6)}
    for pid in counts:
        monitor(pid)
        send(pid, "go")
    while counts:
        match await receive():
            case ("DOWN", _, _, pid, _):
                assert counts.pop(pid) == 60
            case (pid, number, _):
                assert number == counts[pid]
                counts[pid] += 1
