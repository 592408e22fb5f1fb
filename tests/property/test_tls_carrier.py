"""A peer of ``inet_tls`` sends damaged or arbitrary bytes at any step. That costs its own connection, and no more.

The peer speaks TLS with OpenSSL, and has a good certificate and the cookie. So damage can reach each layer: the TLS
handshake, the records after it, the handshake of the distribution, and its frames.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from barrel_p2p import Atom, BarrelError, Node, Pid, _native, receive, register, spawn
from barrel_p2p.distribution.connect import handshake_wire as wire
from barrel_p2p.distribution.flags import DEFAULT, Flags
from barrel_p2p.term.codec import encode
from harness.distribution.tcp_peer import Peer, tcp_node
from harness.erlang.nodes import COOKIE, Epmd
from harness.internals import kernel_of
from harness.net.authority import Authority
from harness.waiting import until

pytestmark = pytest.mark.slow

FLAGS = DEFAULT & ~Flags.PYTHON | Flags.DIST_HDR_ATOM_CACHE  # The peer announces nothing, as an Erlang node.
MESSAGES = [b"tea", b"x" * 40_000, b"milk"]  # the second one takes three records
STEPS = 7  # a peer writes at most twice for TLS, twice for the distribution, and once for each message
TIMEOUT = 60


@dataclass(frozen=True)
class Damage:
    """What happens to the peer's write number ``step``. The peer sends nothing after it."""

    step: int
    inside: bool  # before encryption, if the write has content
    edits: list[tuple[int, int, int, bytes]]  # place, bits to flip, bytes to cut out, bytes to put in
    repeated: int = 1

    def of(self, original: bytes) -> bytes:
        data = bytearray(original)
        for place, bits, cut, added in self.edits:
            if data:
                data[place % len(data)] ^= bits
            at = place % (len(data) + 1)
            data[at : at + cut] = added
        return bytes(data) * self.repeated


def record(kind: int, body: bytes) -> bytes:
    return bytes([kind, 3, 3]) + len(body).to_bytes(2, "big") + body


places = st.integers(0, 12) | st.integers(0, 1500) | st.integers(0, 50_000)  # headers come first
noise = st.binary(max_size=300) | st.builds(record, st.integers(20, 24), st.binary(max_size=64))
edits = st.one_of(
    st.tuples(places, st.integers(1, 255), st.just(0), st.just(b"")),
    st.tuples(places, st.just(0), st.integers(0, 64), noise),
    st.tuples(st.just(0), st.just(0), st.sampled_from([0, 1 << 20]), noise),  # before the write, or in its place
)
damages = st.builds(
    Damage, st.sampled_from(range(STEPS)), st.booleans(), st.lists(edits, max_size=3), st.sampled_from([1, 1, 1, 2, 9])
)
NO_DAMAGE = Damage(STEPS, False, [])


class TlsPeer:
    """Goes through a whole connection, until its damage is done or the node hangs up."""

    def __init__(self, peer: Peer, context: ssl.SSLContext, name: Atom, damage: Damage) -> None:
        self._peer, self._name, self._damage = peer, name, damage
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._dials = context.protocol == ssl.PROTOCOL_TLS_CLIENT
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=not self._dials)
        self._steps = itertools.count()

    async def run(self) -> None:
        with contextlib.suppress(EOFError, OSError):
            await self._complete(self._tls.do_handshake)
            self._write()
            await (self._dial() if self._dials else self._accept())
            control = encode((6, Pid(self._name, 1, 0, 5), Atom(""), Atom("sink")))
            for message in MESSAGES:
                self._tell(b"\x83D\0" + control[1:] + encode(message)[1:])
        with contextlib.suppress(OSError, RuntimeError):  # the node has hung up already
            self._peer.writer.write_eof()
        with contextlib.closing(self._peer), contextlib.suppress(OSError):
            while await self._peer.read():
                pass

    async def _dial(self) -> None:
        self._tell(wire.name(FLAGS, 5, self._name))
        assert await self._told() == b"sok"
        challenge = int.from_bytes((await self._told())[9:13], "big")
        self._tell(wire.answer(7, wire.digest(COOKIE.encode(), challenge)))
        await self._told()

    async def _accept(self) -> None:
        await self._told()
        self._tell(wire.status("ok"), wire.challenge(FLAGS, 9, 5, self._name))
        challenge = int.from_bytes((await self._told())[1:5], "big")
        self._tell(wire.ack(wire.digest(COOKIE.encode(), challenge)))

    def _tell(self, *messages: bytes) -> None:
        self._write(b"".join(len(message).to_bytes(4, "big") + message for message in messages))

    async def _told(self) -> bytes:
        return await self._read(int.from_bytes(await self._read(4), "big"))

    async def _read(self, count: int) -> bytes:
        data = b""
        while len(data) < count:
            data += await self._complete(functools.partial(self._tls.read, count - len(data)))
        return data

    async def _complete(self, operation: Callable[[], Any]) -> Any:
        while True:
            with contextlib.suppress(ssl.SSLWantReadError):
                return operation()
            self._write()
            if not (data := await self._peer.read()):
                raise EOFError
            self._incoming.write(data)

    def _write(self, plain: bytes = b"") -> None:
        if not plain and not self._outgoing.pending:
            return
        damage, is_due = self._damage, next(self._steps) == self._damage.step
        inside = is_due and damage.inside and bool(plain)
        if content := damage.of(plain) if inside else plain:
            self._tls.write(content)
        records = self._outgoing.read()
        self._peer.writer.write(damage.of(records) if is_due and not inside else records)
        if is_due:
            raise EOFError


def context_of(files: dict[str, Any], version: ssl.TLSVersion, *, dials: bool) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT if dials else ssl.PROTOCOL_TLS_SERVER)
    context.check_hostname, context.verify_mode = False, ssl.CERT_REQUIRED
    context.minimum_version = context.maximum_version = version
    context.load_cert_chain(files["tls_cert_file"], files["tls_key_file"])
    context.load_verify_locations(files["tls_ca_file"])
    return context


async def meet(node: Node, context: ssl.SSLContext, name: Atom, damage: Damage) -> None:
    """Let one peer dial the node, or be dialled by it. Returns when the node has closed the connection."""
    if context.protocol == ssl.PROTOCOL_TLS_CLIENT:
        return await TlsPeer(await Peer.connect(node), context, name, damage).run()
    accepted: asyncio.Queue[Peer] = asyncio.Queue()
    server = await asyncio.start_server(lambda *streams: accepted.put_nowait(Peer(*streams)), "127.0.0.1", 0)

    async def dial() -> None:
        with contextlib.suppress(BarrelError):
            await node.connect(name, server.sockets[0].getsockname())

    async with server, asyncio.TaskGroup() as tasks:
        tasks.create_task(dial())
        await TlsPeer(await accepted.get(), context, name, damage).run()


@pytest.mark.costly
@pytest.mark.hypothesis
@pytest.mark.parametrize("dials", [True, False], ids=["peer dials", "node dials"])
@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=["1.2", "1.3"])
async def test_damaged_bytes_cost_only_their_own_connection(
    epmd: Epmd,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    version: ssl.TLSVersion,
    dials: bool,
) -> None:
    # The node would turn away an address whose handshakes fail, and then nothing would be read.
    monkeypatch.setattr(_native, "TcpGate", functools.partial(_native.TcpGate, burst=60_000))
    ca, loop, numbers = Authority(tmp_path, "ours"), asyncio.get_running_loop(), itertools.count()
    context = context_of(ca.issue(), version, dials=dials)
    arrived: list[Any] = []

    async def sink() -> None:
        while True:
            arrived.append(await receive())

    async def scenario(damage: Damage) -> None:
        arrived.clear()
        await meet(node, context, Atom(f"peer{next(numbers)}@127.0.0.1"), damage)
        await until(lambda: not kernel_of(node).carrier.strangers() and list(kernel_of(node).channels) == [friend.name])
        assert await friend.ping(node.name) and kernel_of(node).channels[friend.name] is channel
        assert [one.getMessage() for one in caplog.records if one.exc_info] == [], "a fault of the node itself"
        if damage is NO_DAMAGE:
            assert arrived == MESSAGES
        elif not damage.inside:
            assert arrived == MESSAGES[: len(arrived)], "TLS lets nothing through that was changed or repeated"

    @given(damages)
    @example(NO_DAMAGE)
    def check(damage: Damage) -> None:
        asyncio.run_coroutine_threadsafe(asyncio.wait_for(scenario(damage), TIMEOUT), loop).result()

    async with (
        tcp_node(epmd, tmp_path, "friend@127.0.0.1", **ca.issue()) as friend,
        tcp_node(epmd, tmp_path, setup_timeout_ms=2000 * TIMEOUT, **ca.issue()) as node,
    ):
        register("sink", spawn(sink, node=node))
        assert await friend.ping(node.name)
        channel = kernel_of(node).channels[friend.name]
        await asyncio.to_thread(check)
        await scenario(NO_DAMAGE)
