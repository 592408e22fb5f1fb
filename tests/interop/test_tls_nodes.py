"""The carrier ``inet_tls`` between Python nodes: its files, names in certificates, strangers and backpressure."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import socket
import ssl
import time
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization as pem

from barrel_p2p import Atom, ConfigError, HandshakeError, Node, receive, self_pid, send, spawn
from barrel_p2p._native import DistStream
from barrel_p2p.distribution.connect import handshake_wire as wire
from barrel_p2p.distribution.flags import DEFAULT
from barrel_p2p.net import tls_files, tls_renewal
from barrel_p2p.net.tls_files import is_named, load
from barrel_p2p.term.codec import Codec
from harness.distribution.tcp_peer import Peer, tcp_node
from harness.erlang.nodes import Epmd
from harness.internals import kernel_of
from harness.net.authority import LOOPBACK, Authority
from harness.waiting import until

BOB = "bob@127.0.0.1"


@pytest.fixture
def ca(tmp_path: Path) -> Authority:
    return Authority(tmp_path, "ours")


def connection_of(node: Node, peer: str) -> Any:
    return kernel_of(node).channels[Atom(peer)].connection


async def test_each_faulty_file_is_named(epmd: Epmd, tmp_path: Path, ca: Authority) -> None:
    good, public, locked = ca.issue(), ca.issue(), ca.issue()
    public["tls_key_file"].chmod(0o644)
    key_text = good["tls_key_file"].read_text()
    key, password = pem.load_pem_private_key(key_text.encode(), None), pem.BestAvailableEncryption(b"password")
    locked["tls_key_file"].write_bytes(key.private_bytes(pem.Encoding.PEM, pem.PrivateFormat.PKCS8, password))
    for changes, said in [
        ({"tls_cert_file": None}, "inet_tls needs tls_cert_file"),
        ({"tls_ca_file": None}, "inet_tls needs tls_ca_file"),
        ({"proto_dist": "inet_tcp"}, "tls_cert_file has no effect over inet_tcp"),
        ({"tls_ca_file": tmp_path / "none.pem"}, "tls_ca_file: can't read"),
        ({"tls_ca_file": good["tls_key_file"]}, "tls_ca_file: .* contains no certificate"),
        ({"tls_key_file": None}, "tls_key_file: .* contains no private key"),
        ({"tls_key_file": key_text}, "tls_key_file"),
        ({"tls_key_file": ca.issue()["tls_key_file"]}, "doesn't belong to the first certificate"),
        ({"tls_cert_file": ca.file}, "is that of a CA"),
        (public, "chmod 600"),
        (locked, "has a password"),
        (ca.issue(days=(-2, -1)), "expired at"),
        (ca.issue(days=(1, 2)), "valid only from"),
    ]:
        with pytest.raises(ConfigError, match=said) as raised:
            async with tcp_node(epmd, tmp_path, **good | changes):
                pass
        assert key_text.splitlines()[1][:20] not in str(raised.value)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("names", "common_name", "wanted", "accepted"),
    [
        (LOOPBACK[:1], "node", None, True),
        (LOOPBACK[1:], "node", None, True),
        ((), "127.0.0.1", None, True),
        ((x509.DNSName("shop"),), "127.0.0.1", None, False),
        ((x509.DNSName("shop"),), "node", "shop", True),
        (LOOPBACK, "node", "shop", False),
    ],
)
async def test_a_dialled_node_needs_its_host_in_its_certificate(
    epmd: Epmd, tmp_path: Path, ca: Authority, names: Any, common_name: str, wanted: str | None, accepted: bool
) -> None:
    async with (
        tcp_node(epmd, tmp_path, BOB, **ca.issue(names, common_name=common_name)),
        tcp_node(epmd, tmp_path, tls_server_name=wanted, **ca.issue()) as node,
    ):
        with contextlib.nullcontext() if accepted else pytest.raises(HandshakeError, match="has a certificate for"):
            await node.connect(BOB)


def test_a_wildcard_stands_for_one_label() -> None:
    assert is_named("A.shop.example", ["*.Shop.example"])
    assert not any(is_named(host, ["*.shop.example"]) for host in ("shop.example", "a.b.shop.example"))
    assert not is_named("shop.example", ["*.example"]) and not is_named("10.0.0.1", ["*.0.0.1"])


async def test_a_plain_node_and_one_with_tls_both_say_so(epmd: Epmd, tmp_path: Path, ca: Authority) -> None:
    async with tcp_node(epmd, tmp_path, BOB) as plain, tcp_node(epmd, tmp_path, **ca.issue()) as secure:
        with pytest.raises(HandshakeError, match="speaks TLS"):
            await plain.connect(secure.name)
        with pytest.raises(HandshakeError, match="Most likely it uses inet_tcp"):
            await secure.connect(BOB)


async def test_a_certificate_does_not_replace_the_cookie(epmd: Epmd, tmp_path: Path, ca: Authority) -> None:
    async with (
        tcp_node(epmd, tmp_path, BOB, cookie="another", **ca.issue()),
        tcp_node(epmd, tmp_path, **ca.issue()) as node,
    ):
        with pytest.raises(HandshakeError, match="cookie"):
            await node.connect(BOB)


async def test_a_dialer_without_a_certificate_gets_no_status(epmd: Epmd, tmp_path: Path, ca: Authority) -> None:
    context = ssl.create_default_context(cafile=ca.file)
    context.verify_flags = ssl.VERIFY_DEFAULT
    name = wire.name(DEFAULT, 5, Atom(BOB))
    async with tcp_node(epmd, tmp_path, **ca.issue()) as node:
        reader, writer = await asyncio.open_connection(*node.listen_address, ssl=context)
        writer.write(len(name).to_bytes(4, "big") + name)
        with contextlib.closing(writer), contextlib.suppress(OSError):
            assert await reader.read() == b""


@pytest.mark.slow
async def test_unfinished_tls_handshakes_have_places_and_a_deadline(epmd: Epmd, tmp_path: Path, ca: Authority) -> None:
    async with tcp_node(epmd, tmp_path, max_unauthenticated=2, setup_timeout_ms=1000, **ca.issue()) as node:
        carrier = kernel_of(node).carrier
        peers = await asyncio.gather(*(Peer.connect(node) for _ in range(8)))
        for peer in peers:
            peer.writer.write(b"\x16\x03\x01\x10\x00")
        for peer in peers:
            assert carrier.strangers() <= 2
            with contextlib.closing(peer.writer), contextlib.suppress(ConnectionError):
                assert await peer.reader.read() == b""
        assert carrier.strangers() == 0 and sum(carrier.turned_away().values()) > 0


@pytest.mark.slow
async def test_a_sender_waits_for_a_peer_that_does_not_read(epmd: Epmd, tmp_path: Path, ca: Authority) -> None:
    block, count, sent = os.urandom(100_000), 400, 0

    async def produce(to: Any) -> None:
        nonlocal sent
        for sent in range(count):
            send(to, (sent, block))
            await asyncio.sleep(0)

    async with tcp_node(epmd, tmp_path, **ca.issue()) as node, tcp_node(epmd, tmp_path, BOB, **ca.issue()) as bob:
        await bob.connect(node.name)
        await until(lambda: Atom(node.name) in kernel_of(bob).channels and Atom(BOB) in kernel_of(node).channels)
        connection_of(bob, node.name).pause()
        spawn(produce, self_pid(), node=node)
        await until(lambda: connection_of(node, BOB).queued >= node.options.send_high_water)
        await asyncio.sleep(0.2)
        assert sent < count - 1 and connection_of(node, BOB).queued < 2 * node.options.send_high_water
        connection_of(bob, node.name).resume()
        for number in range(count):
            assert await receive(timeout=30) == (number, block)


async def test_ticks_are_encrypted_while_the_event_loop_is_blocked(epmd: Epmd, tmp_path: Path, ca: Authority) -> None:
    async with (
        tcp_node(epmd, tmp_path, BOB, net_ticktime_ms=2000, **ca.issue()),
        tcp_node(epmd, tmp_path, net_ticktime_ms=2000, **ca.issue()) as node,
    ):
        assert await node.ping(BOB)
        connection = connection_of(node, BOB)
        before = connection.stats()["bytes_sent"]
        while connection.stats()["bytes_sent"] == before:
            time.sleep(0.05)  # noqa: ASYNC251
        assert await node.ping(BOB) and connection_of(node, BOB) is connection


def test_records_that_the_handshake_has_left_go_out_as_they_are(ca: Authority) -> None:
    files = ca.issue()
    session = load(files["tls_cert_file"], files["tls_key_file"], ca.file).config.dial("shop")
    hello = session.seal(b"")
    ours, theirs = socket.socketpair()
    settings: Any = {"fragments": True, "atom_cache": False, "max_frame": 1000, "high_water": 1000, "low_water": 100}
    stream = DistStream(Codec(), lambda: None, ours.detach(), tick_ms=60_000, tls=session, **settings)
    with theirs, contextlib.closing(stream):
        stream.write(hello)
        assert stream.queued == len(hello)
        stream.flush()
        assert theirs.recv(4096) == hello and stream.queued == 0


def renew(options: dict[str, Any], issued: dict[str, Any], *files: str) -> None:
    for file in files:
        options[file].write_bytes(issued[file].read_bytes())


async def test_new_connections_use_the_files_as_they_are_then(
    epmd: Epmd, tmp_path: Path, ca: Authority, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    ours, new_ca = ca.issue(), Authority(tmp_path, "new")
    renewed = new_ca.issue()
    ours["tls_ca_file"] = Path(shutil.copy(ca.file, tmp_path / "cas.pem"))
    monkeypatch.chdir(tmp_path)
    relative = {option: file.name for option, file in ours.items() if option.endswith("_file")}
    async with (
        tcp_node(epmd, tmp_path, "alice@127.0.0.1", **ours | relative) as alice,
        tcp_node(epmd, tmp_path, BOB, **ca.issue()) as bob,
        tcp_node(epmd, tmp_path, "carol@127.0.0.1", **new_ca.issue()) as carol,
    ):
        monkeypatch.chdir(tmp_path.parent)

        async def connect_both_ways(peer: Node) -> None:
            for dialer, acceptor in ((alice, peer), (peer, alice)):
                dialer.disconnect(acceptor.name)
                await until(lambda: alice.name not in peer.nodes() and peer.name not in alice.nodes())
                await dialer.connect(acceptor.name)

        for half_renewed in (lambda: renew(ours, renewed, "tls_cert_file"), ours["tls_cert_file"].unlink):
            half_renewed()
            await connect_both_ways(bob)
        assert caplog.text.count("use the former TLS files") == 1

        renew(ours, renewed, "tls_cert_file", "tls_key_file", "tls_ca_file")
        await connect_both_ways(carol)
        assert await alice.ping(bob.name), "an open connection stays"


def test_files_that_are_deleted_after_the_start_get_no_warning(ca: Authority, caplog: pytest.LogCaptureFixture) -> None:
    ours, renewed = ca.issue(), ca.issue()
    files = tls_renewal.TlsFiles(ours["tls_cert_file"], ours["tls_key_file"], ours["tls_ca_file"])
    first = files.current()
    for option in ("tls_key_file", "tls_cert_file"):
        ours[option].unlink()
        assert files.current() is first
    assert not caplog.text

    for option in ("tls_key_file", "tls_cert_file"):
        renewed[option].rename(ours[option])
    assert files.current() is not first


@pytest.mark.slow
def test_no_beginning_of_a_chain_replaces_a_whole_one(ca: Authority, tmp_path: Path) -> None:
    middle = Authority(tmp_path, "middle", ca)
    ours = middle.issue()
    chain = ours["tls_cert_file"].read_bytes() + middle.file.read_bytes()
    ours["tls_cert_file"].write_bytes(chain)
    files = tls_renewal.TlsFiles(ours["tls_cert_file"], ours["tls_key_file"], ca.file)
    first = files.current()
    for size in range(len(chain.rstrip())):
        ours["tls_cert_file"].write_bytes(chain[:size])
        assert files.current() is first, size
    ours["tls_cert_file"].write_bytes(chain)
    assert files.current() is not first


def test_a_certificate_with_an_unknown_curve_is_refused(ca: Authority) -> None:
    ours = ca.issue()
    der = x509.load_pem_x509_certificate(ours["tls_cert_file"].read_bytes()).public_bytes(pem.Encoding.DER)
    p256 = bytes.fromhex("2a8648ce3d030107")
    ours["tls_cert_file"].write_text(ssl.DER_cert_to_PEM_cert(der.replace(p256, p256[:-1] + b"\x63")))
    with pytest.raises(ConfigError, match=r"tls_cert_file: the certificate .* can't be used"):
        load(ours["tls_cert_file"], ours["tls_key_file"], ca.file)


def test_a_certificate_that_was_not_valid_yet_is_taken_later(ca: Authority, monkeypatch: pytest.MonkeyPatch) -> None:
    class Tomorrow(datetime):
        @classmethod
        def now(cls, tz: Any = None) -> Any:
            return datetime.now(tz) + timedelta(days=1.5)

    monkeypatch.setattr(tls_renewal, "RETRY_S", 0)
    ours = ca.issue()
    files = tls_renewal.TlsFiles(ours["tls_cert_file"], ours["tls_key_file"], ours["tls_ca_file"])
    first = files.current()
    renew(ours, ca.issue(days=(1, 3)), "tls_cert_file", "tls_key_file")
    assert files.current() is first
    monkeypatch.setattr(tls_files, "datetime", Tomorrow)
    second = files.current()
    assert second is not first and files.current() is second
