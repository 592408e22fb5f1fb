"""What a member of the cluster may do to the processes of a node, with and without a place in ``admin_nodes``."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p import Atom, GenServer, Node, Pid, call, io, self_pid, spawn, whereis
from barrel_p2p.distribution.connect.handshake import Connected
from barrel_p2p.distribution.control import Op
from barrel_p2p.distribution.flags import DEFAULT
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.types import Reference
from harness.distribution.tcp_peer import Peer, config, tcp_node
from harness.erlang.nodes import COOKIE, Epmd
from harness.internals import runtime_of
from harness.process.processes import idle
from harness.waiting import until

EVE = Atom("eve@127.0.0.1")
ME = Pid(EVE, 7, 0, 5)
SYSTEM, NOBODY = Atom("system"), Atom("")
ADMIN = pytest.mark.parametrize("admin", [False, True])


class Safe(GenServer):
    async def init(self) -> None:
        self.secret = 42

    async def handle_call(self, request: Any, from_: Any) -> Any:
        return request


@asynccontextmanager
async def alice_and_eve(epmd: Epmd, tmp_path: Path, *, admin: bool, **options: Any) -> AsyncIterator[tuple[Node, Peer]]:
    admins = {"admin_nodes": ("eve@*",)} if admin else {}
    async with asyncio.timeout(20), tcp_node(epmd, tmp_path, "alice@127.0.0.1", **admins, **options) as alice:
        eve = await Peer.connect(alice)
        assert isinstance(await eve.shake(alice, config(COOKIE, EVE, DEFAULT)), Connected)
        await until(lambda: EVE in alice.nodes())
        yield alice, eve
        eve.close()


def ref(number: int) -> Reference:
    return Reference(EVE, 5, (number, 8, 9))


async def heard(eve: Peer, *terms: Any) -> Any:
    """Wait until Eve reads one of the terms, and return it."""
    wanted = {Codec().encode(term)[1:]: term for term in terms}
    data = b""
    while new := await eve.read():
        data += new
        for encoded, term in wanted.items():
            if encoded in data:
                return term
    raise ConnectionError(f"alice closed the connection after {data!r}")


@pytest.mark.slow
@ADMIN
@pytest.mark.parametrize("way", ["pid", "name", "alias", "trace", "rex"])
async def test_the_state_of_a_server_and_its_work(
    epmd: Epmd, tmp_path: Path, caplog: pytest.LogCaptureFixture, way: str, admin: bool
) -> None:
    with caplog.at_level(logging.INFO):
        async with alice_and_eve(epmd, tmp_path, admin=admin) as (alice, eve):
            pid = await Safe.start(name="safe")

            async def ask(number: int, request: Any) -> Any:
                order = (SYSTEM, (ME, ref(number)), request)
                match way:
                    case "pid":
                        eve.message((int(Op.SEND), NOBODY, pid), order)
                    case "trace":
                        eve.message((int(Op.SEND_TT), NOBODY, pid, []), order)
                    case "name":
                        eve.message((int(Op.REG_SEND), ME, NOBODY, Atom("safe")), order)
                    case "alias":
                        eve.message((int(Op.ALIAS_SEND), ME, aliases[number]), order)
                    case "rex":
                        eve.message(
                            (int(Op.REG_SEND), ME, NOBODY, Atom("rex")), (ME, (Atom("sbcast"), Atom("safe"), order))
                        )
                refused = (ref(number), (Atom("error"), (Atom("not_allowed"), request)))
                shown = (ref(number), (Atom("ok"), {Atom("secret"): 42}) if request == "get_state" else Atom("ok"))
                answer = await heard(eve, refused, shown)
                return answer == shown

            server = runtime_of(alice).find(pid)
            assert server is not None
            aliases = [runtime_of(alice).alias(server) for _ in range(3)] if way == "alias" else []
            allowed = admin and way != "rex"  # a relay has no powers
            assert await ask(0, Atom("get_state")) == allowed
            assert await ask(1, Atom("suspend")) == allowed
            assert await ask(2, Atom("resume")) == allowed
            assert await call("safe", "still here") == "still here"
    word = "sends the request" if admin and way != "rex" else "may not send the request"
    assert f"<eve@127.0.0.1.7.0> {word} suspend of sys to" in caplog.text


async def test_a_server_works_again_when_the_node_that_suspended_it_is_lost(epmd: Epmd, tmp_path: Path) -> None:
    """Nobody else would resume it, and its mailbox would grow for ever."""

    async with alice_and_eve(epmd, tmp_path, admin=True) as (_, eve):
        pid = await Safe.start()
        eve.message((int(Op.SEND), NOBODY, pid), (SYSTEM, (ME, ref(1)), Atom("suspend")))
        await heard(eve, (ref(1), Atom("ok")))
        waiting = asyncio.create_task(call(pid, "finally"))
        await asyncio.sleep(0.1)
        assert not waiting.done()
        eve.close()
        assert await waiting == "finally"


async def test_a_member_may_stop_a_server_as_by_an_exit_signal(epmd: Epmd, tmp_path: Path) -> None:
    async with alice_and_eve(epmd, tmp_path, admin=False) as (alice, eve):
        pid = await Safe.start()
        eve.message((int(Op.SEND), NOBODY, pid), (SYSTEM, (ME, ref(1)), (Atom("terminate"), Atom("normal"))))
        await heard(eve, (ref(1), Atom("ok")))
        await until(lambda: runtime_of(alice).find(pid) is None)


@ADMIN
async def test_the_output_of_a_process(
    epmd: Epmd, tmp_path: Path, caplog: pytest.LogCaptureFixture, admin: bool
) -> None:
    with caplog.at_level(logging.INFO):
        async with alice_and_eve(epmd, tmp_path, admin=admin) as (alice, eve):
            process = runtime_of(alice).find(spawn(idle))
            assert process is not None
            eve.frame(b"\x83D\0" + Codec().encode((int(Op.GROUP_LEADER), ME, process.pid))[1:])
            eve.message(
                (int(Op.REG_SEND), ME, NOBODY, Atom("net_kernel")),
                (Atom("$gen_call"), (ME, ref(1)), (Atom("is_auth"), EVE)),
            )
            await heard(eve, (ref(1), Atom("yes")))
            assert process.group_leader == (ME if admin else None)
    assert f"{EVE} {'redirects' if admin else 'may not redirect'} the output of <Process" in caplog.text


@ADMIN
async def test_a_free_name(epmd: Epmd, tmp_path: Path, caplog: pytest.LogCaptureFixture, admin: bool) -> None:
    """Messages of this node to that name would go to a process that Eve has chosen."""

    async with alice_and_eve(epmd, tmp_path, admin=admin) as (alice, eve):
        alice.export(idle, module="m", name="idle")
        mfa = (Atom("m"), Atom("idle"), 0)
        eve.message((int(Op.SPAWN_REQUEST), ref(1), ME, ME, mfa, [(Atom("name"), Atom("orders"))]), [])
        if admin:
            await until(lambda: whereis("orders") is not None)
        else:
            await heard(eve, (int(Op.SPAWN_REPLY), ref(1), ME, 0, Atom("not_allowed")))
            assert whereis("orders") is None

    assert admin or f"{EVE} may not start m:idle/0 as Atom('orders')" in caplog.text


class Rude(GenServer):
    async def handle_cast(self, request: Any) -> None:
        raise ValueError(f"what is {request}?")


async def test_the_log_of_a_crash_does_not_control_the_terminal(
    epmd: Epmd, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The error of a server often quotes the request."""

    async with alice_and_eve(epmd, tmp_path, admin=False) as (alice, eve):
        pid = await Rude.start()
        eve.message((int(Op.SEND), NOBODY, pid), (Atom("$gen_cast"), "\x1b[2J\x9bevil"))
        await until(lambda: runtime_of(alice).find(pid) is None)

    assert "ValueError: what is \\u001b[2J\\u009bevil?" in caplog.text
    assert "\x1b[2J" not in caplog.text and "\x9b" not in caplog.text


@pytest.mark.parametrize("forged", [False, True])
async def test_text_of_a_member_does_not_control_the_terminal(epmd: Epmd, tmp_path: Path, forged: bool) -> None:
    """Not even as a request in the name of a process of this node, which a relay passes on."""
    texts: list[str] = []

    async with alice_and_eve(epmd, tmp_path, admin=False, on_output=texts.append) as (_, eve):
        evil = (Atom("put_chars"), Atom("unicode"), "\x1b]0;title\x07\x9b2J\ra\tb\u202e\n")
        request = (Atom("io_request"), self_pid() if forged else ME, ref(1), evil)
        if forged:
            eve.message((int(Op.REG_SEND), ME, NOBODY, Atom("rex")), (ME, (Atom("sbcast"), Atom("user"), request)))
        else:
            eve.message((int(Op.REG_SEND), ME, NOBODY, Atom("user")), request)
        await until(lambda: texts)
        await io.put_chars("\x1b[1mour own\x1b[0m\n")

    assert texts == ["\\u001b]0;title\\u0007\\u009b2J\\u000da\tb\\u202e\n", "\x1b[1mour own\x1b[0m\n"]
