"""A peer that breaks the rules loses only its own connection, and the reason says what was wrong."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from aioquic.asyncio import QuicConnectionProtocol, connect, serve
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.events import QuicEvent, StreamReset
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import load_der_private_key

from barrel_p2p.errors import NotConnected
from foreign.initials import Hello, fresh_id, retry_of
from foreign.payload import framed
from harness.net.quic_peers import CONTROL, Site, identity, pair, sites
from harness.waiting import until

HELLO = Hello()
CLIENT = QuicConfiguration(alpn_protocols=["erlang-dist"], verify_mode=0)


TEXT = Path(__file__).read_bytes()
GOOD = framed(bytes([131, 68, 0, 104, 1, 97, 5]))


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (framed(b"\x83\x44\x00\x68\x02\x61"), "can't be decoded"),
        (framed(b"\x83\x44\x00" + b"l\x00\x00\x00\x01" * 10_000), "can't be decoded"),
        (framed(b"\x83\x44\x00\x68\x01\x61\x01\x61\x02\x61\x03"), "2 bytes after the message"),
        (framed(b"\x83\x44\x00\x61\x01\x61\x02"), "not a tuple"),
        (framed(b"\x83\x44\x00\x68\x00"), "not a tuple"),
        (framed(b"\x83\x44\x01\x61\x01"), "atom cache"),
        (framed(b"p\x83\x61\x01"), "headers were negotiated"),
        (framed(b"GET / HTTP/1.1"), "unknown frame header"),
        (b"GET / HTTP/1.1\r\n", "more than the"),
        (framed(b"\x83\x46" + bytes(16)), "unknown sequence"),
        (framed(b"\x83\x45" + bytes(7)), "cut off"),
    ],
)
async def test_bytes_that_are_no_message(data: bytes, reason: str) -> None:
    async with sites() as (left, right):
        bystander, bad = await left.dial(right), await left.dial(right)
        bystander_end, bad_end = await right.accepted.get(), await right.accepted.get()
        for recorder in (bystander, bystander_end, bad_end):
            recorder.start(max_frame=100_000)
        bad.write_raw(4, GOOD + GOOD + data)
        ended = await bad_end.end()
        assert ended.kind == "protocol" and reason in ended.text
        assert [control for control, _ in bad_end.received] == [(5,), (5,)], "what came before is good"
        told = await bad.end()
        assert told.kind == "application" and reason in told.text
        bystander.connection.send(CONTROL, "still here")
        await until(lambda: bystander_end.received)


async def test_messages_on_any_low_stream_ticks_everywhere_and_ends_of_streams() -> None:
    async with pair() as (dialer, acceptor):
        acceptor.start()
        dialer.connection.open_bi()
        dialer.connection.write(0, bytes(4) + b"not a tick, dropped")
        dialer.write_raw(8, bytes(4) + GOOD + bytes(8) + GOOD[:3])
        dialer.write_raw(12, GOOD, fin=True)
        dialer.connection.write(8, GOOD[3:])
        await until(lambda: len(acceptor.received) == 3)
        dialer.connection.write(8, GOOD)
        await until(lambda: len(acceptor.received) == 4)
        assert acceptor.reason is None


async def test_fragments_of_a_large_message_interleaved_with_another() -> None:
    def fragment(tag: int, sequence: int, number: int, body: bytes) -> bytes:
        atoms = b"\0" if tag == 69 else b""
        return framed(bytes([131, tag]) + struct.pack(">QQ", sequence, number) + atoms + body)

    async with pair() as (dialer, acceptor):
        acceptor.start()
        control = bytes([104, 1, 97, 5])
        term = b"m" + struct.pack(">I", 100_000) + b"x" * 100_000
        dialer.write_raw(4, fragment(69, 9, 3, control + term[:40_000]) + fragment(69, 8, 2, control))
        dialer.connection.write(4, fragment(70, 9, 2, term[40_000:80_000]) + fragment(70, 8, 1, b"\x61\x07"))
        dialer.connection.write(4, fragment(70, 9, 1, term[80_000:]))
        await until(lambda: len(acceptor.received) == 2)
        assert acceptor.received == [((5,), 7), ((5,), b"x" * 100_000)]


async def test_a_stranger_may_not_send_much_before_it_is_known() -> None:
    async with pair() as (dialer, acceptor):
        dialer.connection.open_uni()
        dialer.connection.write(2, b"x" * 100_000)
        ended = await acceptor.end()
        assert ended.kind == "protocol" and "before the distribution started" in ended.text
        assert len(acceptor.streams.get(2, b"")) <= 64 << 10


async def test_strangers_are_counted() -> None:
    async with sites(max_unauthenticated=4) as (left, right):
        for _ in range(4):  # the last two are asked to prove their address first
            await left.dial(right)
        with pytest.raises(NotConnected, match="too many handshakes"):
            await left.dial(right)
        (await right.accepted.get()).start()  # one of them is known now
        await left.dial(right)


async def test_a_dialer_that_is_ignored_after_a_retry_knows_that_the_peer_is_busy() -> None:
    """It then waits for its turn. A crowd gets more silence than refusals, because refusals have a rate."""

    async with sites(max_unauthenticated=1, refusals_per_second=1, handshake_timeout_ms=120_000) as (left, right):
        await left.dial(right)
        for _ in range(30):  # on a slow machine, the timeout may come before the Retry
            dials = [left.transport.dial(*right.address, timeout=0.3) for _ in range(4)]
            errors = await asyncio.gather(*dials, return_exceptions=True)
            if any(isinstance(error, NotConnected) and error.reason == "busy" for error in errors):
                return
        pytest.fail(f"the dialers would give up: {errors}")


async def test_a_dialer_that_stalls_its_handshake_is_dropped() -> None:
    async def refused_then_admitted(site: Site) -> None:
        refusals = 0
        async with asyncio.timeout(5):
            while True:
                try:
                    await site.dial(site)
                    break
                except NotConnected as refused:
                    assert "too many" in str(refused)
                    refusals += 1
        assert refusals and site.transport.turned_away()["refused_load"] == refusals

    site = await Site(handshake_timeout_ms=300, max_unauthenticated=1).listen()
    with dialer("127.9.0.1") as stalled:  # asked to prove its address, it does, and says no more
        stalled.sendto(HELLO.initial(fresh_id()), site.address)
        retry = await until_retry(stalled)
        stalled.sendto(HELLO.initial(*retry), site.address)
        await until(lambda: site.transport.strangers())
        await refused_then_admitted(site)
    await site.transport.close()


async def test_who_has_not_proven_its_address_gives_way_to_who_has() -> None:
    site = await Site(max_unauthenticated=2).listen()
    with dialer("127.9.0.1") as forged:
        forged.sendto(HELLO.initial(fresh_id()), site.address)
        await site.dial(site)
        assert site.transport.strangers() == 2
        await site.dial(site)
        assert site.transport.strangers() == 2 and site.transport.turned_away()["gave_way"] == 1
        with pytest.raises(NotConnected, match="too many handshakes"):
            await site.dial(site)
    await site.transport.close()


@pytest.mark.slow
@pytest.mark.parametrize("initials", [1, 2, 3])
async def test_an_address_that_is_not_proven_gets_at_most_three_times_its_bytes(initials: int) -> None:
    """RFC 9000, section 8.1. The address may be forged, and its owner would get the answers."""

    site = await Site(handshake_timeout_ms=3000).listen()
    with dialer("127.9.0.1") as forged:
        own_id = fresh_id()
        for _ in range(initials):
            forged.sendto(HELLO.initial(own_id), site.address)
        await until(lambda: site.transport.strangers())
        await until(lambda: not site.transport.strangers())  # the repetitions and the close are sent by now
        got = 0
        with contextlib.suppress(BlockingIOError):
            while True:
                got += len(forged.recv(65_536))
    assert 1200 <= got <= 3 * 1200 * initials
    await site.transport.close()


class ForgedAddresses(asyncio.DatagramProtocol):
    """Stands between a dialer and an acceptor. Once ``forging``, each datagram of the dialer has another sender."""

    def __init__(self, target: tuple[str, int]) -> None:
        self._target = target
        self._dialer: tuple[str, int] | None = None
        self._victims: list[socket.socket] = []
        self.forging = False
        self.forged = 0  # bytes

    def datagram_received(self, data: bytes, sender: tuple[str, int]) -> None:
        if sender == self._target:
            self.transport.sendto(data, self._dialer)
            return
        self._dialer = sender
        if not self.forging:
            self.transport.sendto(data, self._target)
            return
        victim = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        victim.setblocking(False)
        victim.sendto(data, self._target)
        self._victims.append(victim)
        self.forged += len(data)

    async def open(self) -> int:
        loop = asyncio.get_running_loop()
        self.transport, _ = await loop.create_datagram_endpoint(lambda: self, local_addr=("127.0.0.1", 0))
        port: int = self.transport.get_extra_info("sockname")[1]
        return port

    def answered(self) -> int:
        """Close everything, and return how many bytes came to the forged addresses."""
        size = 0
        for victim in self._victims:
            with contextlib.suppress(BlockingIOError):
                while True:
                    size += len(victim.recv(65_536))
            victim.close()
        self.transport.close()
        return size


async def test_a_member_that_forges_its_address_directs_little_at_others() -> None:
    """A node follows a peer that moves, and sends it a packet of 1200 bytes at least. A forged one may have 40."""

    async with sites() as (left, right):
        path = ForgedAddresses(right.address)
        dialer = await left.dial(await path.open())
        dialer.start()
        acceptor = (await right.accepted.get()).start()
        path.forging = True
        while path.forged < 20_000:
            dialer.connection.send(CONTROL, "small")
            await asyncio.sleep(0.001)
        await asyncio.sleep(0.1)
        assert acceptor.received
        saved = 8_000  # bytes that came before and count as well
        assert 1200 <= path.answered() <= 3 * (path.forged + saved)


@pytest.mark.slow
async def test_who_ends_its_connection_at_once_leaves_its_place() -> None:
    site = await Site(max_unauthenticated=1000, handshakes_per_second=1000).listen()
    with dialer("127.9.0.1") as fickle:
        for _ in range(200):
            own_id = fresh_id()
            fickle.sendto(HELLO.initial(own_id), site.address)
            fickle.sendto(HELLO.hang_up(own_id), site.address)
            await asyncio.sleep(0)
        await site.dial(site)
        await until(lambda: site.transport.strangers() <= 1, 5)
    assert not any(site.transport.turned_away().values())
    await site.transport.close()


@contextlib.contextmanager
def dialer(address: str) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind((address, 0))
        sock.setblocking(False)
        yield sock


async def until_retry(sock: socket.socket) -> tuple[bytes, bytes]:
    loop = asyncio.get_running_loop()
    async with asyncio.timeout(5):
        while True:
            retry = retry_of(await loop.sock_recv(sock, 2048))
            if retry is not None:
                return retry


async def test_another_alpn_is_refused_by_the_acceptor() -> None:
    site = await Site().listen()
    stranger = Site(alpns=(b"h3",))
    with pytest.raises(NotConnected, match="no common ALPN"):
        await stranger.dial(site)
    assert site.accepted.empty()
    await stranger.transport.close()
    await site.transport.close()


def aioquic_server(*, alpn: list[str] | None, key: Any = None) -> QuicConfiguration:
    certificate, own_key = identity()
    configuration = QuicConfiguration(is_client=False, alpn_protocols=alpn)
    configuration.certificate = x509.load_der_x509_certificate(certificate)
    configuration.private_key = key or load_der_private_key(own_key, None)
    return configuration


async def dial_aioquic(configuration: QuicConfiguration) -> None:
    server = await serve("127.0.0.1", 0, configuration=configuration)
    site = Site()
    try:
        port = server._transport.get_extra_info("sockname")[1]  # type: ignore[attr-defined]
        await site.dial(port)
    finally:
        await site.transport.close()
        server.close()


def test_an_acceptor_that_selects_no_alpn_is_refused_by_the_dialer() -> None:
    """Erlang's server goes on without ALPN when there is no overlap."""
    with pytest.raises(NotConnected, match="no common ALPN"):
        asyncio.run(dial_aioquic(aioquic_server(alpn=None)))


def test_an_acceptor_without_the_key_of_its_certificate_is_refused() -> None:
    """Else anybody on the path could show a copy of it, and the channel binding would bind nothing."""
    thief = ec.generate_private_key(ec.SECP256R1())
    with pytest.raises(NotConnected, match="TLS alert"):
        asyncio.run(dial_aioquic(aioquic_server(alpn=["erlang-dist"], key=thief)))
    asyncio.run(dial_aioquic(aioquic_server(alpn=["erlang-dist"])))


async def test_user_streams_are_reset_with_erlangs_code() -> None:
    class Peer(QuicConnectionProtocol):
        def __init__(self, *args: Any, **kwargs: Any) -> None:
            super().__init__(*args, **kwargs)
            self.resets: asyncio.Queue[StreamReset] = asyncio.Queue()

        def quic_event_received(self, event: QuicEvent) -> None:
            if isinstance(event, StreamReset):
                self.resets.put_nowait(event)

    site = await Site().listen()
    async with connect(*site.address, configuration=CLIENT, create_protocol=Peer) as peer:
        assert isinstance(peer, Peer)
        acceptor = await site.accepted.get()
        peer._quic.send_stream_data(68, b"\x04echohello")
        peer.transmit()
        await peer.ping()
        acceptor.start()
        async with asyncio.timeout(5):
            event = await peer.resets.get()
        assert (event.stream_id, event.error_code) == (68, 0x100)
        peer._quic.send_stream_data(4, GOOD)
        peer.transmit()
        await until(lambda: acceptor.received)
    await site.transport.close()


async def test_datagrams_of_garbage_disturb_nobody() -> None:
    async with sites() as (left, right):
        dialer = (await left.dial(right)).start()
        acceptor = (await right.accepted.get()).start()
        loop = asyncio.get_running_loop()
        noise, _ = await loop.create_datagram_endpoint(asyncio.DatagramProtocol, remote_addr=right.address)
        for n in range(300):
            noise.sendto(TEXT[n : 2 * n + 1])
            noise.sendto(bytes([0xC0 | n & 0x3F, 0, 0, 0, 1, 8]) + bytes(n * 4))
            noise.sendto(bytes([0x40 | n & 0x3F]) + bytes(n))
            dialer.connection.send(CONTROL, n)
            await asyncio.sleep(0)
        await until(lambda: len(acceptor.received) == 300)
        noise.close()
