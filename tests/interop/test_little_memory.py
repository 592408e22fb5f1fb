"""A node with little memory left, and a member that sends large messages. The node must not be aborted."""

from __future__ import annotations

import asyncio
import os
import resource
import subprocess
import sys
import zlib
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from barrel_p2p import Atom, DecodeError, Node, Pid
from barrel_p2p.distribution.connect.handshake import Connected
from barrel_p2p.distribution.flags import DEFAULT
from barrel_p2p.term.codec import Codec
from harness.distribution.tcp_peer import Peer, config, tcp_node
from harness.erlang.nodes import COOKIE, Epmd
from harness.internals import runtime_of
from harness.net.quic_peers import CONTROL, pair
from harness.waiting import until

pytestmark = pytest.mark.slow

SIZE = 60 << 20
LEFT = 40 << 20


def leave_little_memory() -> None:
    used = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (used + LEFT, resource.RLIM_INFINITY))


def a_compressed_term() -> None:
    zipped = zlib.compress(b"m" + SIZE.to_bytes(4, "big") + bytes(SIZE))
    leave_little_memory()
    with pytest.raises((DecodeError, MemoryError)):
        Codec().decode(b"\x83P" + (SIZE + 5).to_bytes(4, "big") + zipped)


def a_large_answer() -> None:
    terms = [bytes(SIZE), "x" * SIZE]
    leave_little_memory()
    for term in terms:
        with pytest.raises(MemoryError):
            Codec().encode([term])


def a_large_answer_over_tcp(epmd_port: str, directory: str) -> None:
    binary = bytes(SIZE)

    async def answer(alice: Node, eve: Peer) -> None:
        with pytest.raises(MemoryError):
            runtime_of(alice).send(None, ("nobody", "bob@127.0.0.1"), binary)
        alice.disconnect("eve@127.0.0.1")

    beside_eve(epmd_port, directory, answer)


def a_large_message(epmd_port: str, directory: str) -> None:
    beside_eve(epmd_port, directory, many_bytes)


def a_large_message_over_quic() -> None:
    async def main() -> None:
        binary = bytes(SIZE)  # the dialer sends it without a copy
        async with asyncio.timeout(60), pair() as (dialer, acceptor):
            for end in (dialer, acceptor):
                end.start(max_frame=2 * SIZE, python_peer=True)
            leave_little_memory()
            dialer.connection.send(CONTROL, binary)
            assert "not enough memory" in (await acceptor.end(50)).text

    asyncio.run(main())


def a_large_list(epmd_port: str, directory: str) -> None:
    beside_eve(epmd_port, directory, many_parts)


def beside_eve(epmd_port: str, directory: str, send: Callable[[Node, Peer], Awaitable[None]]) -> None:
    async def main() -> None:
        epmd = Epmd.__new__(Epmd)
        epmd.port = int(epmd_port)
        async with asyncio.timeout(60), tcp_node(epmd, Path(directory), "alice@127.0.0.1") as alice:
            eve, bob = await Peer.connect(alice), await Peer.connect(alice)
            for peer, name in ((eve, "eve@127.0.0.1"), (bob, "bob@127.0.0.1")):
                assert isinstance(await peer.shake(alice, config(COOKIE, Atom(name), DEFAULT)), Connected)
            await until(lambda: len(alice.nodes()) == 2)
            leave_little_memory()
            await send(alice, eve)
            assert alice.nodes() == ["bob@127.0.0.1"]

    asyncio.run(main())


async def many_bytes(alice: Node, eve: Peer) -> None:
    eve.writer.write((2 * SIZE).to_bytes(4, "big"))
    chunk = bytes(1 << 16)
    while "eve@127.0.0.1" in alice.nodes():
        eve.writer.write(chunk)
        await asyncio.sleep(0)
        if eve.writer.transport.get_write_buffer_size():
            await eve.writer.drain()


async def many_parts(alice: Node, eve: Peer) -> None:
    """Five megabytes that take 360 MB as Python objects."""
    count = 5_000_000
    term = b"l" + count.to_bytes(4, "big") + b"j" * count + b"j"
    control = Codec().encode((6, Pid(Atom("eve@127.0.0.1"), 1, 0, 5), Atom(""), Atom("nobody")))[1:]
    eve.frame(b"\x83D\0" + control + term)
    await until(lambda: "eve@127.0.0.1" not in alice.nodes())


OVER_TCP = [a_large_answer_over_tcp, a_large_message, a_large_list]
CASES = [a_compressed_term, a_large_answer, a_large_message_over_quic, *OVER_TCP]


@pytest.mark.costly
@pytest.mark.parametrize("case", CASES)
def test_little_memory_costs_a_message_and_not_the_node(epmd: Epmd, tmp_path: Path, case: object) -> None:
    name = case.__name__  # type: ignore[attr-defined]
    arguments = (str(epmd.port), str(tmp_path)) if case in OVER_TCP else ()
    code = f"import sys; from test_little_memory import {name}; {name}(*sys.argv[1:])"
    path = os.pathsep.join([str(Path(__file__).parent), *filter(None, sys.path)])
    ended = subprocess.run(
        [sys.executable, "-c", code, *arguments],
        # With more arenas, one that a thread is just reserving could take all the memory that is left.
        env={**os.environ, "PYTHONPATH": path, "MALLOC_ARENA_MAX": "1"},
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
    )
    assert ended.returncode == 0, ended.stderr[-2000:]
    assert "internal error" not in ended.stderr, ended.stderr[-2000:]
