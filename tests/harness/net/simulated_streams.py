"""Byte streams for the simulated world: a model of the extension's ``QuicStream``, below the real ``ByteStream``.

It has QUIC's awkward sides. It acknowledges an end before the node sees the stream, and it drops the bytes of a stopped
half. Its frames travel among the messages of the connection, so they share its latency and its faults.
"""

from __future__ import annotations

from itertools import count

import pytest

from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.net.quic_stream import HIGH_WATER, REFUSED, WINDOW, ByteStream
from barrel_p2p.streams import service
from barrel_p2p.testing.world import carrier
from barrel_p2p.testing.world.connection import SimulatedConnection

FINISHED = -1


def install(patch: pytest.MonkeyPatch) -> None:
    make_channel = Kernel._make_channel

    def with_streams(kernel, *args, **keywords):
        channel = make_channel(kernel, *args, **keywords)
        channel.connection.on_stream = lambda stream, tag: kernel.on_stream(channel, stream, tag)
        return channel

    patch.setattr(Kernel, "_make_channel", with_streams)
    patch.setattr(carrier, "SimulatedConnection", _Connection)
    patch.setattr(service, "QuicConnection", _Connection)


class _Frame(bytes):
    """``effect()`` runs on the node at which it arrives."""


class _Connection(SimulatedConnection):
    def __init__(self, *args, **keywords):
        super().__init__(*args, **keywords)
        self.open = {}
        self._ids = count(self.is_dialer, 2)

    @property
    def streams(self):
        return len(self.open)

    def stats(self):
        return super().stats() | {"streams": self.streams}

    async def open_stream(self):
        number = next(self._ids)
        near, far = _Stream(self, number), _Stream(self.other, number)
        near.peer, far.peer = far, near
        return near.attach()

    def send_frame(self, effect):
        frame = _Frame()
        frame.effect = effect
        self._enqueue(frame)

    def _decode(self, codec, data):
        data.effect() if type(data) is _Frame else super()._decode(codec, data)

    def _report(self, reason):
        for stream in list(self.open.values()):
            stream.user.arrived(*stream.read(WINDOW))
            stream.user.lost(str(reason))
        super()._report(reason)


class _Stream:
    def __init__(self, connection, number):
        self.connection, self.id, self.user = connection, number, None
        self._queue, self._credit, self._phase = bytearray(), WINDOW, "open"
        self._unread, self._end, self._is_awaited = bytearray(), None, False

    def attach(self):
        self.connection.open[self.id] = self
        self.user = ByteStream(self)
        self.user.on_end.append(lambda: self.connection.open.pop(self.id))
        return self.user

    def write(self, data):
        self._queue += data
        self._pump()
        return len(self._queue)

    def finish(self):
        if self._phase == "open":
            self._phase = "ending"
            self._pump()

    def reset(self, code):
        self._phase = "done"
        self._queue.clear()
        self._send(self.peer._got, b"", code)

    def stop(self, code):
        self._is_awaited = False
        self._send(self.peer._stopped, code)

    def refuse(self):
        self.stop(REFUSED)
        self.reset(REFUSED)

    def read(self, size):
        data = bytes(self._unread[:size])
        del self._unread[:size]
        if data:
            self._send(self.peer._credited, len(data))
        self._is_awaited |= not data
        return data, self._end if len(data) < size else None

    def _send(self, effect, *args):
        self.connection.send_frame(lambda: effect(*args))

    def _pump(self):
        if data := self._queue[: self._credit]:
            del self._queue[: len(data)]
            self._credit -= len(data)
            self._send(self.peer._got, data, None)
        if self._phase == "ending" and not self._queue:
            self._phase = "ended"
            self._send(self.peer._got, b"", FINISHED)

    def _credited(self, size):
        self._credit += size
        self._pump()
        if len(self._queue) < HIGH_WATER:
            self.user.became_writable()

    def _got(self, data, end):
        self._unread += data
        self._end = end
        if end == FINISHED:
            self._send(self.peer._acknowledged)
        elif end is not None:
            self._unread.clear()
        if self.user is None:
            tag = self.read(1 + data[0])[0][1:]
            self.connection._loop.call_later(0.005, self.connection.on_stream, self.attach(), tag)
        elif self._is_awaited:
            self._is_awaited = False
            self.user.became_readable()

    def _acknowledged(self):
        if self._phase == "ended":
            self._phase = "done"
            self.user.end_acknowledged()

    def _stopped(self, code):
        if self._phase != "done":
            self.reset(code)
            self.user.peer_stopped(code)
