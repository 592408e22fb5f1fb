from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from barrel_p2p import CallTimeout, NodeDown
from guarantees import program
from guarantees.hosts import until
from guarantees.promises import promise

pytestmark = pytest.mark.slow


@promise("what-it-is", "order", "at-most-once", "backpressure")
async def test_a_sender_waits_for_a_slow_receiver_and_keeps_its_order(site):
    sizes = [0, 300_000, 40, 1_500, 70_000] * 400  # 150 MB
    sender, receiver = await site.cluster(2)
    reader = await receiver.do(program.start_reader, max_mailbox=20)
    await sender.do(program.start_sender, reader, sizes, "pause")
    await until(lambda: len(sender.heard["sent"]) >= 20)
    await asyncio.sleep(1)  # a sender that doesn't wait would be far ahead by now
    assert len(sender.heard["sent"]) < len(sizes) / 2
    await receiver.do(program.resume)
    await until(lambda: len(receiver.heard["read"]) >= len(sizes), 80)
    assert receiver.firsts("read") == list(range(len(sizes)))


@promise("what-it-is", "signals-fire-once", "calls-end", "at-most-once")
async def test_calls_links_and_monitors_when_a_node_is_slow_frozen_and_killed(site):
    caller, peer = await site.cluster(2)
    server, *others = servers = [await peer.do(program.start_slow) for _ in range(20)]
    await caller.do(program.watch, servers, link=True)
    calling = asyncio.create_task(caller.do(program.call_too_slow_a_server, server))
    await until(lambda: caller.heard["timed out"])
    await peer.do(program.resume)
    late, answer, mailbox = await calling
    assert (late[1], answer, mailbox) == (CallTimeout, "next", [])
    assert peer.firsts("asked") == ["late", "next"]

    peer.freeze()
    assert (await caller.do(program.outcome, server, "frozen", 0.5))[1] is CallTimeout
    peer.thaw()
    unanswered = asyncio.create_task(caller.do(program.outcome, server, "never"))
    await until(lambda: "never" in peer.firsts("asked"))
    for pid in others[:10]:  # their ends race with the end of the node
        await peer.do(program.end, pid)
    await peer.kill()
    assert (await unanswered)[1] is NodeDown

    again = await site.start(1)  # a new connection must repeat no signal
    await until(lambda: caller.do("ping", again.name))
    await until(lambda: len(caller.heard["signal"]) >= 2 * len(servers))
    signals = Counter((kind, pid) for kind, pid, _ in caller.heard["signal"])
    assert signals == Counter((kind, pid) for kind in ("DOWN", "EXIT") for pid in servers)
