"""Dead peers are noticed quickly, and live peers are left alone. The peers are processes of their own."""

from __future__ import annotations

import asyncio
import random
import signal
import socket
import time

import pytest

from barrel_p2p.support.platform.machine import LINUX
from harness.costs import LoopClock
from harness.net.quic_peers import CONTROL, Child, LossyPath, Recorder, Site, child, pair, sites
from harness.waiting import until


async def connect(site: Site, peer: Child, *, we_dial: bool) -> Recorder:
    """A connection in the distribution phase, dialed by one side or the other."""
    if we_dial:
        return (await site.dial(peer.port)).start()
    await peer.ask("dial", port=site.address[1])
    return (await site.accepted.get()).start()


@pytest.mark.slow
@pytest.mark.parametrize("we_dial", [True, False], ids=["dialer", "acceptor"])
@pytest.mark.parametrize(
    ("busy", "watch_ports"), [(True, 1), (False, 1), (False, 0)], ids=["busy", "idle", "idle without reports"]
)
async def test_a_killed_process_is_noticed_within_a_second(we_dial: bool, busy: bool, watch_ports: int) -> None:
    site = await Site(watch_ports=watch_ports).listen()
    async with child() as peer:
        connection = await connect(site, peer, we_dial=we_dial)
        other = await connect(site, peer, we_dial=not we_dial)
        assert await connection.connection.probe(2.0)
        await asyncio.sleep(0.5)  # let both fall silent, so that only keep-alives are left
        await asyncio.to_thread(peer.kill)
        with LoopClock() as clock:
            if busy:
                for n in range(100):
                    connection.connection.send(CONTROL, n)
            reason = await connection.end()
        assert reason.kind == "unreachable", reason
        assert clock.seconds < 1.0
        assert (await other.end()).kind == "unreachable"
    await site.transport.close()


@pytest.mark.slow
@pytest.mark.skipif(not LINUX, reason="elsewhere, peers on one host never fall silent")
async def test_idle_peers_on_one_host_exchange_no_packets_where_the_kernel_reports_their_end() -> None:
    """Without such reports they must ask each other for signs of life."""

    async def packets(watch_ports: int) -> int:
        async with pair(watch_ports=watch_ports) as (dialer, acceptor):
            dialer.start()
            acceptor.start()
            await asyncio.sleep(0.5)  # for the last packets of the handshake
            before = dialer.connection.stats()["datagrams_received"]
            await asyncio.sleep(1.5)
            return dialer.connection.stats()["datagrams_received"] - before

    watched, asked = await asyncio.gather(packets(1), packets(0))
    assert watched == 0
    assert asked > 0


@pytest.mark.slow
@pytest.mark.skipif(not LINUX, reason="elsewhere, peers on one host never fall silent")
async def test_the_first_messages_after_a_silence_are_acknowledged_without_a_timer() -> None:
    """An idle node would have to wake again for each. The turns of the loop take far less than the timer's 25 ms."""

    async with pair() as (dialer, acceptor):
        dialer.start()
        acceptor.start()
        await asyncio.sleep(0.5)  # for the last packets of the handshake
        await asyncio.sleep(1.05)
        for number in range(2):  # the dialer's silence ends with an acknowledgement, before the answer comes
            for sender in (dialer, acceptor):
                sender.connection.send(CONTROL, number)
                for _ in range(10):
                    await asyncio.sleep(0)
                assert sender.connection.stats()["in_flight"] == 0


async def test_the_counters_of_a_connection_outlive_it() -> None:
    async with pair() as (dialer, _):
        sent = dialer.connection.stats()["bytes_sent"]
    assert dialer.connection.stats()["bytes_sent"] > sent


@pytest.mark.slow
async def test_a_peer_that_moves_is_still_watched() -> None:
    site = await Site().listen()
    async with child() as peer:
        connection = await connect(site, peer, we_dial=False)
        await peer.ask("migrate")
        await until(lambda: connection.connection.stats()["migrations"])
        await asyncio.sleep(0.2)
        await asyncio.to_thread(peer.kill)
        with LoopClock() as clock:
            assert (await connection.end()).kind == "unreachable"
        assert clock.seconds < 1.0
    await site.transport.close()


@pytest.mark.slow
@pytest.mark.parametrize("we_dial", [True, False], ids=["dialer", "acceptor"])
async def test_a_stopped_process_is_not_dead(we_dial: bool) -> None:
    site = await Site().listen()
    async with child() as peer:
        connection = await connect(site, peer, we_dial=we_dial)
        peer.signal(signal.SIGSTOP)
        for n in range(1000):
            connection.connection.send(CONTROL, n)
        await asyncio.sleep(4)
        assert connection.reason is None
        peer.signal(signal.SIGCONT)
        answer = await peer.ask("wait", count=1000)
        assert answer == {"count": 1000, "ordered": True, "reason": "None"}
        assert connection.reason is None
    await site.transport.close()


@pytest.mark.slow
async def test_a_stopped_process_is_dead_after_the_idle_timeout() -> None:
    site = await Site(idle_timeout_ms=1000).listen()
    async with child() as peer:
        connection = await connect(site, peer, we_dial=True)
        peer.signal(signal.SIGSTOP)
        assert (await connection.end(5)).kind == "timeout"
    await site.transport.close()


@pytest.mark.slow
@pytest.mark.parametrize("we_dial", [True, False], ids=["dialer", "acceptor"])
async def test_a_blocked_loop_keeps_its_connections_and_gets_its_messages(we_dial: bool) -> None:
    site = await Site(idle_timeout_ms=1000).listen()
    async with child(idle_timeout_ms=1000) as peer:
        connection = await connect(site, peer, we_dial=we_dial)
        assert await peer.ask("block", seconds=3.0) == "blocking"
        for n in range(200):
            connection.connection.send(CONTROL, (n, b"x" * 10_000))
            await asyncio.sleep(0.01)
        assert connection.reason is None, "the idle timeout of 1 s went by twice"
        assert connection.connection.queued == 0, "the watcher acknowledges"
        woke = await peer.answer()
        assert woke["stood_in"] > 0
        answer = await peer.ask("wait", count=200)
        assert answer == {"count": 200, "ordered": True, "reason": "None"}
    await site.transport.close()


@pytest.mark.slow
async def test_without_its_watcher_a_blocked_loop_is_dead() -> None:
    """The opposite of the test above: it shows that the one above can fail."""

    site = await Site(idle_timeout_ms=1000).listen()
    async with child(idle_timeout_ms=1000, watcher_ms=0) as peer:
        connection = await connect(site, peer, we_dial=True)
        assert await peer.ask("block", seconds=3.0) == "blocking"
        assert (await connection.end(5)).kind == "timeout"
    await site.transport.close()


@pytest.mark.slow
async def test_a_restarted_peer_on_the_same_port_resets_old_connections() -> None:
    site = Site()
    async with child() as first:
        port = first.port
        connection = (await site.dial(port)).start()
        await asyncio.to_thread(first.kill)
        second = await Site().listen(port)  # the same reset key
        reason = await connection.end(2)
        assert reason.kind == "reset"
        assert (await site.dial(second)).connection.closed is False
        await second.transport.close()
    await site.transport.close()


class Tap(LossyPath):
    """Loses nothing, and keeps the last packet of the acceptor and of the dialer."""

    last = b""
    last_of_dialer = b""

    def datagram_received(self, data: bytes, sender: tuple[str, int]) -> None:
        if sender == self._target:
            self.last = data
            assert self._dialer is not None
            self.transport.sendto(data, self._dialer)
        else:
            self.last_of_dialer = data
            self._dialer = sender
            self.transport.sendto(data, self._target)


LONG_HEADER = 0x80
UNKNOWN_VERSION = b"\xc0\x0a\x0a\x0a\x0a\x08" + bytes(1200)  # always gets an answer with a long header


async def resets_for(packets: list[bytes], address: tuple[str, int]) -> list[bytes]:
    """Send packets to a listener, and return its answers. One more packet with a certain answer marks their end."""
    resets = []
    with socket.socket(type=socket.SOCK_DGRAM) as asker:
        asker.setblocking(False)
        for packet in (*packets, UNKNOWN_VERSION):
            asker.sendto(packet, address)
        while not (answer := await asyncio.get_running_loop().sock_recv(asker, 2000))[0] & LONG_HEADER:
            resets.append(answer)
    return resets


async def test_a_new_run_resets_a_burst_of_old_packets_within_a_budget_and_answers_no_stranger() -> None:
    async with sites() as (left, right):
        tap = Tap(right.address, random.Random(1))
        await left.dial(await tap.open())
        await until(lambda: not tap.last_of_dialer[0] & LONG_HEADER)
        tap.transport.close()
        old = tap.last_of_dialer[:60].ljust(60)
        foreign = old[:1] + bytes(8) + old[9:]
        new_run = await Site().listen()  # with the same reset key
        began = time.monotonic()
        assert not await resets_for([foreign] * 50, new_run.address)
        batches = [await resets_for([old] * 50, new_run.address) for _ in range(30)]
        refilled = 50 * (time.monotonic() - began)
        await new_run.transport.close()
    assert [len(batch) for batch in batches[:20]] == [50] * 20
    assert sum(map(len, batches)) <= 1000 + refilled
    assert all(len(reset) < len(old) for batch in batches for reset in batch)


async def test_a_listener_has_no_reset_for_a_connection_that_its_node_has_dialed() -> None:
    """Whoever sees one packet could fetch that reset, and end the connection with it (RFC 9000, section 21.11)."""
    async with sites() as (left, right):
        tap = Tap(right.address, random.Random(1))
        await left.dial(await tap.open())
        await until(lambda: not tap.last[0] & LONG_HEADER)
        tap.transport.close()
        assert not await resets_for([tap.last.ljust(100)], left.address)


class SlowWayBack(LossyPath):
    """Loses nothing, but delays what the acceptor sends."""

    def datagram_received(self, data: bytes, sender: tuple[str, int]) -> None:
        if sender == self._target:
            asyncio.get_running_loop().call_later(0.05, self.transport.sendto, data, self._dialer)
        else:
            self._dialer = sender
            self.transport.sendto(data, self._target)


def test_the_end_of_a_connection_is_reported_once(caplog: pytest.LogCaptureFixture) -> None:
    """We close while data of the peer is on its way. We answer it with another close. The peer has forgotten the
    connection by then and sends a reset."""

    async def scenario() -> None:
        async with sites() as (left, right):
            path = SlowWayBack(right.address, random.Random(0))
            dialer = await left.dial(await path.open())
            acceptor = await right.accepted.get()
            await asyncio.sleep(0.3)  # for the last packets of the handshake, which are late as well
            acceptor.connection.write(acceptor.connection.open_bi(), bytes(2000))
            await asyncio.sleep(0.01)
            dialer.connection.close(0, "another connection goes on")
            assert (await acceptor.end()).text == "another connection goes on"
            await asyncio.sleep(0.2)  # for a second report, which must not come
            path.transport.close()

    asyncio.run(scenario())
    assert "internal error" not in caplog.text


@pytest.mark.slow
async def test_a_probe_of_a_dead_peer_fails_and_of_a_live_one_succeeds() -> None:
    site = Site()
    async with child() as peer:
        connection = (await site.dial(peer.port)).start()
        assert await connection.connection.probe(2.0)
        peer.signal(signal.SIGSTOP)
        # Packets that the peer sent before it stopped may answer the first probes.
        assert not all([await connection.connection.probe(0.3) for _ in range(3)])
    await site.transport.close()


async def test_the_port_is_free_as_soon_as_a_transport_has_closed() -> None:
    """The kernel keeps a closed socket bound while the watcher thread still polls it."""
    for _ in range(20):
        site = await Site(watcher_ms=1).listen()
        await asyncio.sleep(0.01)  # the watcher finds nothing to do, and begins to poll
        with socket.socket(type=socket.SOCK_DGRAM) as successor:
            await site.transport.close()
            successor.bind(site.address)
