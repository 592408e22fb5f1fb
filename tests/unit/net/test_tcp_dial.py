"""Dials that end at once, and those that have to wait."""

import asyncio
import socket
from contextlib import ExitStack

import pytest

from barrel_p2p.net.tcp_dial import dial_tcp
from barrel_p2p.support.platform.machine import LINUX
from harness.net.ports import reserve_port


async def test_a_refusal_comes_after_a_turn_of_the_loop():
    turns = []
    asyncio.get_running_loop().call_soon(turns.append, 1)
    with pytest.raises(ConnectionRefusedError):
        await dial_tcp("127.0.0.1", reserve_port())
    assert turns


@pytest.mark.skipif(not LINUX, reason="other systems may refuse a dial while the backlog is full")
async def test_a_dial_waits_for_room_in_the_backlog_until_its_timeout():
    with (
        socket.create_server(("127.0.0.1", 0), backlog=0) as server,
        ExitStack() as dialled,
        pytest.raises(TimeoutError),
    ):
        for _ in range(10):
            dialled.enter_context(await dial_tcp(*server.getsockname(), timeout=0.05))
