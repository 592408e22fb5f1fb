"""Peers that are no ordinary nodes: C programs, which lack optional flags, and nodes that ask for a name."""

from __future__ import annotations

import asyncio
import re
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p import Atom, EncodeError, Node, Pid, Reference, exit, link, monitor, receive, self_pid, send, spawn
from barrel_p2p.distribution.connect import handshake_wire as wire
from barrel_p2p.distribution.control import Op
from barrel_p2p.distribution.flags import MANDATORY, Flags
from barrel_p2p.term.codec import Codec
from harness import needs
from harness.async_tests import async_fixture
from harness.distribution.tcp_peer import NAME, Listener, Peer, config
from harness.erlang.beside_erlang import PY, python_node
from harness.erlang.nodes import COOKIE, Epmd, Erlang
from harness.waiting import until

pytestmark = pytest.mark.newest_erlang

EI = MANDATORY | Flags.DIST_MONITOR | Flags.SMALL_ATOM_TAGS  # what OTP's C library offers
THEIRS = Pid(NAME, 1, 0, 5)
BY_ID = Reference(NAME, 5, (1, 2, 3))


@async_fixture
async def py(epmd: Epmd, tmp_path: Path) -> AsyncIterator[Node]:
    async with python_node(epmd, tmp_path, published=True) as node:
        node.export(lambda a, b: a + b, module="shop", name="add")
        yield node


def beside_erl(program: str) -> str:
    """Packages put only some programs of OTP on the PATH. The others are beside the real ``erl``."""
    return str(Path(needs.program("erl")).resolve().with_name(program))


async def erl_call(epmd: Epmd, *arguments: str) -> str:
    command = [beside_erl("erl_call"), "-name", PY, "-c", COOKIE, *arguments]
    done = await asyncio.to_thread(subprocess.run, command, env=epmd.environment, capture_output=True, timeout=60)
    return (done.stdout + done.stderr).decode().strip()


@pytest.mark.parametrize("naming", [(), ("-r",), ("-R",)], ids=["own name", "random name", "dynamic name"])
async def test_erl_call_calls_an_exported_function(py: Node, epmd: Epmd, naming: tuple[str, ...]) -> None:
    assert await erl_call(epmd, *naming, "-a", "shop add [1, 2]") == "3"


async def test_erl_call_reads_a_text_as_a_binary(py: Node, epmd: Epmd) -> None:
    py.export(lambda: ("tea", [{Atom("name"): "é"}], None), module="shop", name="texts")
    assert await erl_call(epmd, "-a", "shop texts []") == "{#Bin<116,101,97>, [#{name => #Bin<195,169>}], undefined}"


@pytest.mark.slow
async def test_an_exit_of_a_called_function_is_logged_as_text(
    py: Node, epmd: Epmd, caplog: pytest.LogCaptureFixture
) -> None:
    py.export(lambda: exit((Atom("sold_out"), 3)), module="shop", name="fail")
    with caplog.at_level("INFO"), Erlang(epmd, "erl") as erlang:
        await erlang.ask(f"rpc:call('{PY}', shop, fail, [], 30000).")
    assert "which failed: sold_out: 3" in caplog.text


async def test_erl_call_hears_of_a_missing_function(py: Node, epmd: Epmd) -> None:
    assert (await erl_call(epmd, "-a", "shop nothing []")).startswith("{badrpc, {'EXIT', {undef")


@pytest.mark.slow
async def test_an_erlang_node_gets_a_name(py: Node, epmd: Epmd) -> None:
    with Erlang(epmd, "undefined") as erlang:
        assert await erlang.ask(f"net_kernel:connect_node('{PY}'), erpc:call('{PY}', shop, add, [1, 2]).") == "3"
        await erlang.ask(f"{{test, '{PY}'}} ! self().")
        shell = await receive(timeout=30)
        assert re.fullmatch(r"[0-9a-f]{16}@127\.0\.0\.1", shell.node)
        send(shell, Atom("hello"))
        assert await erlang.ask("receive M -> M after 30000 -> nothing end.") == "hello"


# --- what a peer with few flags gets ----------------------------------------------------------------------------------


async def signal(peer: Peer) -> tuple[Any, ...]:
    """The fields of the next control message, and the message if there is one."""
    while not (size := int.from_bytes(await peer.reader.readexactly(4), "big")):
        pass  # a tick
    frame = await peer.reader.readexactly(size)
    assert frame[:1] == b"p", "a peer without the atom cache and fragments reads no distribution header"
    control, end = Codec().decode_prefix(frame[1:])
    return (*control, Codec().decode(frame[1 + end :])) if frame[1 + end :] else control


async def connected(node: Node, flags: Flags) -> Peer:
    peer = await Peer.connect(node)
    await peer.shake(node, config(COOKIE, flags=flags))
    await until(lambda: NAME in node.nodes())
    return peer


async def ends_linked() -> None:
    link(THEIRS)
    exit(Atom("done"))


async def test_a_c_node_gets_the_older_forms_and_nothing_unasked(py: Node) -> None:
    peer, me = await connected(py, EI), self_pid()
    for _ in range(3):  # the fast path takes over after the first message
        send(THEIRS, Atom("hello"))
        assert await signal(peer) == (Op.SEND, "", THEIRS, "hello")
    exit(THEIRS, Atom("stop"))
    assert await signal(peer) == (Op.EXIT2, me, THEIRS, "stop")
    linked = spawn(ends_linked)
    assert await signal(peer) == (Op.LINK, linked, THEIRS)
    assert await signal(peer) == (Op.EXIT, linked, THEIRS, "done")

    watched = spawn(receive)
    peer.frame(b"p" + Codec().encode((int(Op.MONITOR_P), THEIRS, watched, BY_ID)))
    peer.frame(b"p" + Codec().encode((int(Op.SEND), Atom(""), watched)) + Codec().encode(Atom("end")))
    assert await signal(peer) == (Op.MONITOR_P_EXIT, watched, THEIRS, BY_ID, "normal")

    ref = monitor(THEIRS)
    assert await signal(peer) == (Op.MONITOR_P, me, THEIRS, ref)
    peer.close()


async def test_a_peer_gets_no_signal_that_it_has_no_form_for(py: Node) -> None:
    peer = await connected(py, MANDATORY)
    refs = {monitor(THEIRS), monitor((Atom("server"), NAME))}
    send(BY_ID, Atom("lost"))
    with pytest.raises(EncodeError, match="flag SPAWN"):
        await py.rpc(NAME, "erlang", "node")
    send(THEIRS, Atom("first"))
    assert await signal(peer) == (Op.SEND, "", THEIRS, "first")
    peer.close()
    downs = [await receive(timeout=30) for _ in refs]
    assert {(down[1], down[4]) for down in downs} == {(ref, "noconnection") for ref in refs}


@pytest.mark.slow
async def test_signals_that_waited_for_the_connection_get_the_older_forms(epmd: Epmd, tmp_path: Path) -> None:
    got: asyncio.Queue[tuple[Any, ...]] = asyncio.Queue()

    async def c_server(peer: Peer) -> None:
        await peer.told()
        peer.tell(wire.status("ok"))
        peer.tell(wire.challenge(EI, 7, 5, NAME))
        peer.tell(wire.ack(wire.digest(COOKIE.encode(), int.from_bytes((await peer.told())[1:5], "big"))))
        while True:
            got.put_nowait(await signal(peer))

    async with Listener(c_server) as listener, python_node(epmd, tmp_path, peers={NAME: listener.address}) as node:
        send(THEIRS, Atom("hello"))
        exit(THEIRS, Atom("stop"))
        with pytest.raises(EncodeError, match="flag SPAWN"):
            await node.rpc(NAME, "erlang", "node", timeout=30)
        assert await got.get() == (Op.SEND, "", THEIRS, "hello")
        assert await got.get() == (Op.EXIT2, self_pid(), THEIRS, "stop")
