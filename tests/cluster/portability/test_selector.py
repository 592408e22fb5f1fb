"""The substitute for ``add_reader`` on Windows. It works on any event loop, so each system tests it."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import AsyncIterator

import pytest

from barrel_p2p.support.platform.windows import selector as module
from barrel_p2p.support.platform.windows.selector import Selector
from harness.async_tests import async_fixture
from harness.waiting import until


class Sockets:
    """Three pairs of sockets, whose readers take one byte at a time."""

    def __init__(self) -> None:
        self.selector = Selector(asyncio.get_running_loop())
        self.near, self.far = zip(*(socket.socketpair() for _ in range(3)), strict=True)
        self.received = b""
        for one in self.near:
            self.selector.add_reader(one.fileno(), self._read, one)

    def _read(self, one: socket.socket) -> None:
        self.received += one.recv(1)

    async def carry(self, index: int, data: bytes) -> None:
        await asyncio.sleep(0.01)  # so that the thread waits
        self.far[index].send(data)
        await until(lambda: self.received.endswith(data))


@async_fixture
async def sockets(monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> AsyncIterator[Sockets]:
    monkeypatch.setattr(module, *getattr(request, "param", ("POLL_INTERVAL_S", 3600)))
    before = set(threading.enumerate())
    made = Sockets()
    yield made
    for one in (*made.near, *made.far):
        made.selector.remove_reader(one.fileno())
        one.close()
    assert set(threading.enumerate()) <= before


async def test_a_reader_is_called_until_it_is_removed(sockets: Sockets) -> None:
    await sockets.carry(0, b"abc")
    sockets.far[0].send(b"unread")
    sockets.selector.remove_reader(sockets.near[0].fileno())
    await sockets.carry(1, b"def")
    assert sockets.received == b"abcdef"


async def test_a_failing_writer_starves_nobody(sockets: Sockets) -> None:
    errors = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context["exception"]))
    await sockets.carry(0, b"a")
    sockets.selector.add_writer(sockets.near[0].fileno(), lambda: 1 / 0)
    await until(lambda: errors)
    await sockets.carry(1, b"b")
    sockets.selector.remove_writer(sockets.near[0].fileno())


async def test_a_closed_socket_stops_no_other(sockets: Sockets) -> None:
    sockets.near[0].close()
    await sockets.carry(1, b"a")


@pytest.mark.parametrize("sockets", [("MAX_SOCKETS", 2)], indirect=True)
async def test_more_sockets_than_select_takes(sockets: Sockets) -> None:
    await sockets.carry(2, b"abc")
