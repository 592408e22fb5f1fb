"""Sockets are still read after an error, on the event loops of asyncio and uvloop."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import sys
from collections.abc import Callable

import pytest
import uvloop

from barrel_p2p.support.platform.readers import Readers
from harness.net.ports import reserve_port
from harness.waiting import until

IP_RECVERR = 11  # linux/in.h


def udp() -> socket.socket:
    opened = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    opened.bind(("127.0.0.1", 0))
    opened.setblocking(False)
    return opened


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has an error queue")
@pytest.mark.parametrize("new_loop", [asyncio.SelectorEventLoop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def test_a_socket_is_read_after_its_peer_has_gone(new_loop: Callable[[], asyncio.AbstractEventLoop]) -> None:
    async def scenario() -> None:
        arrived: list[bytes] = []
        errors: list[bytes] = []

        def read() -> None:
            for flags, found in ((socket.MSG_ERRQUEUE, errors), (0, arrived)):
                with contextlib.suppress(OSError):
                    found.append(ours.recvmsg(100, 512, flags)[0])

        readers = Readers(asyncio.get_running_loop())
        with udp() as ours, udp() as living:
            ours.setsockopt(socket.IPPROTO_IP, IP_RECVERR, 1)
            readers.add(ours.fileno(), read)
            address = ("127.0.0.1", reserve_port())
            for number in (1, 2):
                ours.sendto(b"are you there?", address)
                await until(lambda number=number: len(errors) == number)  # type: ignore[misc]
            living.sendto(b"I am", ours.getsockname())
            await until(lambda: arrived)
            assert arrived == [b"I am"]

            opened = readers.descriptors()
            readers.remove(ours.fileno())
            assert readers.descriptors() == []
            for descriptor in set(opened) - {ours.fileno()}:
                with pytest.raises(OSError):
                    os.fstat(descriptor)
            living.sendto(b"still", ours.getsockname())
            await asyncio.sleep(0.01)
            assert arrived == [b"I am"]

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(scenario())
