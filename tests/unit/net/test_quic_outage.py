"""A connection that outlives an outage of its path carries messages again soon after."""

from __future__ import annotations

import asyncio

import pytest

from harness.costs import LoopClock
from harness.net.quic_peers import CONTROL, sites

pytestmark = pytest.mark.slow


OUTAGE = 4.0  # seconds; quinn's own probes are then more than that apart
FREEZE = 2.5  # seconds


class BreakingPath(asyncio.DatagramProtocol):
    """Stands between a dialer and an acceptor. While it is ``broken``, it drops the dialer's datagrams, or all."""

    def __init__(self, target: tuple[str, int], both_ways: bool) -> None:
        self._target = self._dialer = target
        self._both_ways = both_ways
        self.broken = False
        self.dropped = 0  # datagrams of the dialer
        self.dropping = asyncio.Event()

    async def open(self) -> int:
        loop = asyncio.get_running_loop()
        self.transport, _ = await loop.create_datagram_endpoint(lambda: self, local_addr=("127.0.0.1", 0))
        return self.transport.get_extra_info("sockname")[1]

    def datagram_received(self, data: bytes, sender: tuple[str, int]) -> None:
        if sender == self._target:
            if not (self.broken and self._both_ways):
                self.transport.sendto(data, self._dialer)
        elif self.broken:
            self.dropped += 1
            self.dropping.set()
        else:
            self._dialer = sender
            self.transport.sendto(data, self._target)


@pytest.mark.parametrize("both_ways", [True, False], ids=["both ways", "one way"])
async def test_messages_flow_soon_after_an_outage(both_ways: bool) -> None:
    count = 100  # messages: more than the congestion window takes
    async with sites(local_window=256_000) as (left, right):
        path = BreakingPath(right.address, both_ways)
        dialer = (await left.dial(await path.open())).start()
        acceptor = (await right.accepted.get()).start()
        assert await dialer.connection.probe(10.0)
        path.broken = True
        for number in range(count):
            dialer.connection.send(CONTROL, (number, bytes(10_000)))
        await asyncio.sleep(OUTAGE)
        path.dropping.clear()
        await asyncio.wait_for(path.dropping.wait(), 30)
        await asyncio.sleep(0.05)  # the worst moment: a probe has just been lost
        path.broken = False
        with LoopClock() as clock:
            await acceptor.until_received(1)
        await acceptor.until_received(count)
        path.transport.close()
        assert clock.seconds < 3
        assert [message[0] for _, message in acceptor.received] == list(range(count))
        assert path.dropped < 100, "the probes are single packets"


class FreezingPath(BreakingPath):
    """Holds the dialer's datagrams, as the socket of a frozen acceptor does, from the one with the number ``first``."""

    def __init__(self, target: tuple[str, int], first: int) -> None:
        super().__init__(target, both_ways=False)
        self._before_freeze = first
        self._held: list[tuple[bytes, tuple[str, int]]] | None = []

    def datagram_received(self, data: bytes, sender: tuple[str, int]) -> None:
        if sender == self._target or self._held is None:
            super().datagram_received(data, sender)
        elif self._before_freeze:
            self._before_freeze -= 1
            super().datagram_received(data, sender)
        else:
            self._held.append((data, sender))

    def thaw(self) -> None:
        held, self._held = self._held, None
        for datagram in held:
            self.datagram_received(*datagram)


@pytest.mark.parametrize("first", [0, 1, 2])
async def test_a_freeze_during_the_handshake_is_no_measure_of_the_path(first: int) -> None:
    """A packet that is lost next would be retransmitted only after three times the freeze."""
    async with sites() as (left, right):
        path = FreezingPath(right.address, first)
        asyncio.get_running_loop().call_later(FREEZE, path.thaw)
        dialer = await left.dial(await path.open())
        acceptor = await right.accepted.get()
        path.transport.close()
        assert max(end.connection.stats()["rtt_us"] for end in (dialer, acceptor)) <= 1_000_000
