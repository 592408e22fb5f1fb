"""A member that misuses links, monitors, spawns and control messages: what it costs, and who pays."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p import (
    Atom,
    GenServer,
    Node,
    Pid,
    alias,
    call,
    exit,
    io,
    monitor,
    receive,
    register,
    self_pid,
    send,
    spawn,
    spawn_link,
)
from barrel_p2p.distribution.connect.arbiter import MAX_WANTED
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.connect.handshake import Connected
from barrel_p2p.distribution.control import Op
from barrel_p2p.distribution.remote import guests, rex, signals_in
from barrel_p2p.process import bounded
from barrel_p2p.support import log_limit
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.maps import TermMap
from barrel_p2p.term.types import Export, ImproperList, Reference
from harness.distribution.tcp_peer import Peer, config, tcp_node
from harness.erlang.nodes import COOKIE, Epmd
from harness.internals import kernel_of, runtime_of
from harness.logs import apart_from_pauses
from harness.paths import ROOT
from harness.process.processes import idle
from harness.waiting import until

EVE = Atom("eve@127.0.0.1")
ME = Pid(EVE, 7, 0, 5)
HUGE = 1 << 20_000  # Python refuses to write it in decimal


@asynccontextmanager
async def alice_and_eve(epmd: Epmd, tmp_path: Path, **options: Any) -> AsyncIterator[tuple[Node, Peer]]:
    node = tcp_node(epmd, tmp_path, "alice@127.0.0.1", **options)
    async with asyncio.timeout(60), node as alice, member(alice) as eve:
        yield alice, eve


@contextlib.asynccontextmanager
async def member(alice: Node) -> AsyncIterator[Peer]:
    eve = await Peer.connect(alice)
    assert isinstance(await eve.shake(alice, config(COOKIE, EVE)), Connected)
    await until(lambda: EVE in alice.nodes())
    yield eve
    eve.close()


def signal(eve: Peer, *control: Any) -> None:
    """A control message without a term behind it."""
    eve.frame(b"\x83D\0" + Codec().encode(control)[1:])


def ref(number: int) -> Reference:
    return Reference(EVE, 5, (number & 0x3FFFF, number >> 18, 9))


async def test_equal_bytes_in_a_row_are_not_one_receiver_if_the_atom_cache_changes(epmd: Epmd, tmp_path: Path) -> None:
    async with alice_and_eve(epmd, tmp_path) as (_, eve):
        register("me", self_pid())
        control = b"h\4a\6" + Codec().encode(ME)[1:] + b"w\0R\0"  # REG_SEND to the first atom of the header
        frames = [
            b"\x83D\1\x08\0\2" + name + control + b"a%c" % number
            for number, name in enumerate([b"me", b"no", b"me", b"me"])
        ]
        eve.writer.write(b"".join(len(frame).to_bytes(4, "big") + frame for frame in frames))
        assert [await receive(timeout=10) for _ in range(3)] == [0, 2, 3]


# --- links and monitors -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("what", ["links", "monitors"])
async def test_links_and_monitors_of_one_peer_are_bounded(
    epmd: Epmd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, what: str
) -> None:
    monkeypatch.setattr(signals_in, "MAX_BONDS", 1000)

    async with alice_and_eve(epmd, tmp_path) as (alice, eve):
        pid = spawn(idle)
        for number in range(1001):
            if what == "links":
                signal(eve, int(Op.LINK), Pid(EVE, number, 0, 5), pid)
            else:
                signal(eve, int(Op.MONITOR_P), ME, pid, ref(number))
            if number % 100 == 99:
                await until(lambda number=number: runtime_of(alice).count_links_and_monitors(EVE) in (number + 1, 0))
        await until(lambda: kernel_of(alice).connections.open[EVE].received_messages >= 1001)
        assert runtime_of(alice).count_links_and_monitors(EVE) == 1000


@pytest.mark.slow
async def test_a_death_that_overflows_a_channel_is_told_no_further(
    epmd: Epmd, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Thousands of links and one reason of a megabyte would make gigabytes, for a peer that reads nothing."""

    async with alice_and_eve(epmd, tmp_path) as (alice, eve):
        pid = spawn(idle)
        for number in range(2000):
            signal(eve, int(Op.LINK), Pid(EVE, number, 0, 5), pid)
            signal(eve, int(Op.MONITOR_P), ME, pid, ref(number))
        await until(lambda: runtime_of(alice).count_links_and_monitors(EVE) == 4000)
        exit(pid, bytes(1 << 20))
        await until(lambda: EVE not in alice.nodes())
        assert EVE not in kernel_of(alice).connections._pending, "the rest of it waits for the next connection"

    assert caplog.text.count("could not signal the end of a process to another node") == 1


@pytest.mark.slow
async def test_who_asks_and_never_reads_the_answers_loses_its_channel(
    epmd: Epmd, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with alice_and_eve(epmd, tmp_path) as (alice, eve):
        channel = kernel_of(alice).connections.channels[EVE]
        channel._hard_limit = 1 << 20
        one = b"\x83D\0" + Codec().encode((int(Op.UNLINK_ID), 5, ME, spawn(idle)))[1:]
        frames = (len(one).to_bytes(4, "big") + one) * 1000
        while EVE in alice.nodes():
            eve.writer.write(frames)
            with contextlib.suppress(ConnectionError):
                await eve.writer.drain()
            await asyncio.sleep(0)

    assert "more than send_hard_limit" in caplog.text and "internal error" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("way", [Op.SEND_SENDER, Op.SEND_SENDER_TT, Op.REG_SEND_TT, Op.ALIAS_SEND, Op.ALIAS_SEND_TT])
async def test_a_bounded_mailbox_holds_up_its_senders_whatever_they_send_by(
    epmd: Epmd, tmp_path: Path, way: Op, monkeypatch
) -> None:
    monkeypatch.setattr("barrel_p2p.process.bounded.MAX_BYTES", 100_000)  # the backlog of a peer that ignores notices
    async with alice_and_eve(epmd, tmp_path) as (alice, eve):
        opened: asyncio.Future[Reference] = asyncio.get_running_loop().create_future()

        async def slow() -> None:
            opened.set_result(alias())
            await asyncio.sleep(60)

        pid = spawn(slow, name="slow", max_mailbox=100)
        to: Any = await opened if "ALIAS" in way.name else pid
        fields = (ME, Atom(""), Atom("slow")) if way is Op.REG_SEND_TT else (ME, to)
        for _ in range(20_000):
            eve.message((int(way), *fields, *([1] if way.name.endswith("TT") else [])), 1)
        process = runtime_of(alice).find(pid)
        assert process is not None
        await until(lambda: kernel_of(alice).connections.channels[EVE].waiting_for)
        assert len(process.mailbox) < 5_000, "the batch that was being read, and no more"


async def test_no_message_passes_for_the_nodes_order_to_end(epmd: Epmd, tmp_path: Path) -> None:
    async with alice_and_eve(epmd, tmp_path) as (alice, eve):
        servers = dict(runtime_of(alice).names)
        assert {"user", "rex", "net_kernel", "global_name_server"} <= servers.keys()
        for name, process in servers.items():
            order = (Atom("EXIT"), runtime_of(alice).pid, Atom("shutdown"))
            eve.message((int(Op.REG_SEND), ME, Atom(""), Atom(name)), order)
            eve.message((int(Op.SEND_SENDER), ME, process.pid), order)
            eve.message((int(Op.SEND_SENDER_TT), ME, process.pid, 1), order)
        signal(eve, int(Op.LINK), ME, spawn(idle))
        await until(lambda: runtime_of(alice).count_links_and_monitors(EVE))
        for _ in range(10):
            await asyncio.sleep(0)
        assert runtime_of(alice).names == servers
        async with tcp_node(epmd, tmp_path, "bob@127.0.0.1") as bob:
            assert await bob.ping(alice.name)


async def test_no_clash_of_global_names_ends_a_process_of_the_node(epmd: Epmd, tmp_path: Path) -> None:
    """Any member may ask for a clash to be settled, and says itself who clashes."""

    async with alice_and_eve(epmd, tmp_path) as (alice, eve):
        servers, victim = dict(runtime_of(alice).names), spawn(idle)
        kill = Export(Atom("global"), Atom("random_exit_name"), 3)
        for pid in (*(process.pid for process in servers.values()), victim):
            arguments = [kill, Atom("x"), Pid(Atom("aaa@h"), 1, 0, 1), pid]
            asked = [ref(1), Atom("global"), Atom("resolve_it"), arguments]
            eve.message((int(Op.SPAWN_REQUEST), ref(1), ME, ME, (Atom("erpc"), Atom("execute_call"), 4), []), asked)
        await until(lambda: runtime_of(alice).find(victim) is None)
        assert runtime_of(alice).names == servers


async def test_all_that_can_be_called_before_anything_is_exported(epmd: Epmd, tmp_path: Path) -> None:
    """Each of them is a way into a node: SECURITY.md and the page of remote calls name them."""

    async with alice_and_eve(epmd, tmp_path) as (alice, _):
        functions = {":".join(name) for name in alice.exports._functions | alice.exports._built_in}
        assert functions == {
            "barrel_p2p_reminders:write",
            "global:resolve_it",
            "barrel_p2p:lookup",
            "barrel_p2p_service_proxy:relay",
            "gen_server:cast",
            "erlang:node",
            "erlang:nodes",
            "erlang:whereis",
            "erlang:is_process_alive",
            "Elixir.Process:alive?",
            "barrel_p2p:active_view",
            # These refuse each pool, kind and topic that the program has not exported.
            "barrel_p2p_pool:call",
            "barrel_p2p_entity:call",
            "barrel_p2p_pubsub:publish",
            "barrel_p2p_pubsub:subscribe",
            "barrel_p2p_pubsub:unsubscribe",
        }
        page = (ROOT / "docs/erlang/from-erlang.md").read_text()
        assert all(f"`{function}" in page for function in functions)


async def test_nobody_answers_a_call_that_was_made_to_another(epmd: Epmd, tmp_path: Path) -> None:
    """A reference that was seen, in a call to oneself, tells nothing of the next ones."""

    class Slow(GenServer):
        async def handle_call(self, request: Any, from_: Any) -> Any:
            asked.set()
            await tried.wait()
            return "right"

    asked, tried = asyncio.Event(), asyncio.Event()

    async def ask(server: Pid) -> Any:
        return await call(server, "which?", 10)

    async with alice_and_eve(epmd, tmp_path) as (alice, eve):
        server = await Slow.start()
        one, two, three = runtime_of(alice).reference().ids
        answer = asyncio.create_task(ask(server))
        await asked.wait()
        for step in range(1, 300):
            for ids in ((one + step, two, three), (one, two + step, three), (one, two, three + step)):
                guess = Reference(alice.name, runtime_of(alice).creation, tuple(word & 0xFFFFFFFF for word in ids))
                eve.message((int(Op.ALIAS_SEND), ME, guess), (ImproperList((Atom("alias"),), guess), "forged"))
        signal(eve, int(Op.LINK), ME, server)
        await until(lambda: runtime_of(alice).count_links_and_monitors(EVE))
        tried.set()
        assert await answer == "right"


async def test_exits_of_unknown_processes_are_kept_for_spawns_that_link_alone(epmd: Epmd, tmp_path: Path) -> None:
    """They were held against every open request, and kept with each of the caller's."""

    async with alice_and_eve(epmd, tmp_path) as (alice, eve):

        async def ask() -> None:
            await spawn("m:f", node=EVE)

        async def bear() -> None:
            await spawn_link("m:f", node=EVE)

        asking, bearing = spawn(ask), spawn(bear)
        await until(lambda: len(kernel_of(alice).spawner._requests) == 2)
        for pid in (asking, bearing):
            eve.message((int(Op.PAYLOAD_EXIT), Pid(EVE, 99, 0, 5), pid), b"reason")
        kept = {request.owner: request.early_exits for request in kernel_of(alice).spawner._requests.values()}
        await until(lambda: kept[bearing])
        assert kept[asking] == {}


# --- answers to others ------------------------------------------------------------------------------------------------


class Dialled(PeerListener):
    """The names that a node has dialled in vain."""

    def __init__(self, node: Node) -> None:
        self._connections = kernel_of(node).connections
        self._connections.listen(self)
        self._names: list[Atom] = []

    def peer_unreachable(self, peer: Atom) -> None:
        self._names.append(peer)

    async def names(self) -> list[Atom]:
        await until(lambda: not self._connections._pending)
        return self._names


VICTIM = Pid(Atom("victim@127.0.0.1"), 1, 0, 1)
CALL = (Atom("call"), Atom("m"), Atom("f"), [], Atom("user"))
ALIAS = ImproperList((Atom("alias"),), Reference(VICTIM.node, 1, (1, 2, 3)))
FOR_OTHERS: list[tuple[str, Any]] = [
    ("rex", (VICTIM, Atom("features_request"))),
    ("rex", (VICTIM, CALL)),
    ("rex", (VICTIM, (Atom("sbcast"), Atom("rex"), 1))),
    ("rex", (VICTIM, (Atom("send"), Atom("nobody"), 1))),
    ("rex", (Atom("$gen_call"), (VICTIM, 1), CALL)),
    ("rex", (Atom("$gen_call"), (ME, ALIAS), CALL)),
    ("rex", (Atom("$gen_call"), (ME, [ALIAS, 1]), CALL)),
    ("net_kernel", (Atom("$gen_call"), (VICTIM, 1), (Atom("is_auth"), EVE))),
    ("net_kernel", (Atom("$gen_call"), (ME, ALIAS), (Atom("is_auth"), EVE))),
    ("net_kernel", (Atom("system"), (VICTIM, 1), Atom("get_state"))),
    ("global_name_server", (Atom("$gen_call"), (VICTIM, 1), (Atom("set_lock"), (1, 2)))),
    ("global_name_server", (Atom("$gen_call"), (ME, ALIAS), Atom("get_known"))),
    ("global_name_server", (Atom("system"), (ME, ALIAS), Atom("get_status"))),
    ("global_name_server", (Atom("whereis"), 1, (VICTIM, 1))),
    ("user", (Atom("io_request"), VICTIM, 1, (Atom("put_chars"), Atom("unicode"), b""))),
]


async def test_the_services_of_a_node_answer_nobody_but_the_node_that_asks(epmd: Epmd, tmp_path: Path) -> None:
    """Otherwise each member could make others dial any host, and speak to nodes that don't let it in."""

    async with alice_and_eve(epmd, tmp_path) as (alice, eve):
        dialled, spoken = Dialled(alice), asyncio.Event()

        async def speak() -> None:
            await io.put_chars("x")
            spoken.set()

        alice.export(speak, module="m")
        for name, message in FOR_OTHERS:
            process = runtime_of(alice).find_name(name)
            assert process is not None
            eve.message((int(Op.REG_SEND), ME, Atom(""), Atom(name)), message)
            eve.message((int(Op.REG_SEND_TT), ME, Atom(""), Atom(name), 1), message)
            eve.message((int(Op.SEND_SENDER), ME, process.pid), message)
            eve.message((int(Op.SEND_SENDER_TT), ME, process.pid, 1), message)
        arguments = [Atom("x"), VICTIM, Pid(VICTIM.node, 2, 0, 1)]
        for number, (module, function, args) in enumerate(
            (
                ("global", "resolve_it", [Export(Atom("global"), Atom("random_exit_name"), 3), *arguments]),
                ("global", "resolve_it", [Export(Atom("global"), Atom("notify_all_name"), 3), *arguments]),
                ("barrel_p2p_service_proxy", "relay", [Atom("x"), VICTIM.node, 1, {Atom("ttl"): 5}]),
                ("gen_server", "cast", [(Atom("x"), VICTIM.node), 1]),
                ("m", "speak", []),
            )
        ):
            asked = [ref(number), Atom(module), Atom(function), args]
            mfa = (Atom("erpc"), Atom("execute_call"), 4)
            eve.message((int(Op.SPAWN_REQUEST), ref(number), ME, VICTIM, mfa, [Atom("monitor")]), asked)
        await spoken.wait()
        eve.message((int(Op.REG_SEND), ME, Atom(""), Atom("rex")), (ME, Atom("features_request")))
        answer = b""
        async with asyncio.timeout(5):
            while b"features_reply" not in answer:
                answer += await eve.read()
        assert await dialled.names() == []


@pytest.mark.slow
async def test_a_server_that_is_made_to_answer_strangers_keeps_nobody_from_connecting(
    epmd: Epmd, tmp_path: Path
) -> None:
    """A server may answer a third node, because calls can be passed on. Here 1,200 hosts don't answer."""

    class Echo(GenServer):
        async def handle_call(self, request: Any, from_: Any) -> Any:
            return request

    async with alice_and_eve(epmd, tmp_path) as (alice, eve):
        server = await Echo.start()
        silent = await asyncio.start_server(lambda *_: None, "127.0.0.2", epmd.port)
        async with silent, tcp_node(epmd, tmp_path, "bob@127.0.0.1") as bob:
            for number in range(1200):
                victim = Pid(Atom(f"x{number}@127.0.0.2"), 1, 0, 1)
                eve.message((int(Op.SEND_SENDER), ME, server), (Atom("$gen_call"), (victim, 1), 1))
            await until(lambda: len(kernel_of(alice).connections._pending) >= MAX_WANTED)
            await alice.connect(bob.name)


# --- what global believes ---------------------------------------------------------------------------------------------


async def test_no_member_parts_two_others(epmd: Epmd, tmp_path: Path) -> None:
    """``global`` disconnects from a node that asks for it, or that a third node has lost: from no other."""

    async with alice_and_eve(epmd, tmp_path, published=True) as (alice, eve):
        lost = asyncio.Event()

        async def watch() -> None:
            monitor(server)
            await receive()
            lost.set()

        async with tcp_node(epmd, tmp_path, "bob@127.0.0.1", published=True) as bob:
            server = spawn(idle, node=bob)
            await alice.connect(bob.name)
            await until(lambda: alice.global_.nodes() == [bob.name])
            spawn(watch, node=alice)
            process = runtime_of(alice).names["global_name_server"]
            for number in range(60):
                for said in (
                    (Atom("remove_connection"), bob.name),
                    (Atom("lost_connection"), bob.name, 1, number, alice.name),
                    (Atom("lost_connection"), Atom("carol@127.0.0.1"), 1, number, bob.name),
                    (Atom("$gen_cast"), (Atom("in_sync"), bob.name, True)),
                    (Atom("cancel_connect"), bob.name, number),
                    (Atom("init_connect_ack"), bob.name, number, number),
                ):
                    eve.message((int(Op.REG_SEND), ME, Atom(""), Atom("global_name_server")), said)
                    eve.message((int(Op.SEND_SENDER), ME, process.pid), said)
            signal(eve, int(Op.LINK), ME, process.pid)
            await until(lambda: runtime_of(alice).count_links_and_monitors(EVE))
            assert await alice.ping(bob.name)
            assert not lost.is_set() and alice.global_.nodes() == [bob.name]


# --- control messages -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "control",
    [
        (int(Op.EXIT), HUGE, 1),
        (HUGE, ME),
        (int(Op.UNLINK_ID), HUGE, ME, ME),
        (int(Op.LINK), Pid(Atom("bob@127.0.0.1"), 1, 0, 1), ME),
        (int(Op.MONITOR_P), ME, [HUGE], ref(1)),
        (Atom("link"), [[HUGE]]),
    ],
    ids=["huge", "operation", "id", "another's", "target", "atom"],
)
async def test_a_control_message_of_a_wrong_shape_is_the_peers_fault(
    epmd: Epmd, tmp_path: Path, caplog: pytest.LogCaptureFixture, control: tuple[Any, ...]
) -> None:
    async with alice_and_eve(epmd, tmp_path) as (alice, eve):
        signal(eve, *control)
        await eve.ended()
        assert EVE not in alice.nodes()

    assert "broke the distribution protocol" in caplog.text and "internal error" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("name", [pytest.param(HUGE, id="huge"), "text", b"\xff", 1.5, [1, 2], (Atom("a"), Atom("b"))])
async def test_a_spawn_with_an_impossible_name_is_refused(
    epmd: Epmd, tmp_path: Path, caplog: pytest.LogCaptureFixture, name: Any
) -> None:
    async with alice_and_eve(epmd, tmp_path) as (alice, eve):
        before = list(runtime_of(alice).names)
        mfa = (Atom("m"), Atom("f"), 0)
        eve.message((int(Op.SPAWN_REQUEST), ref(1), ME, ME, mfa, [(Atom("name"), name)]), [])
        async with asyncio.timeout(5):
            answer = b""
            while b"badarg" not in answer:
                answer += await eve.read()
        assert list(runtime_of(alice).names) == before and EVE in alice.nodes()

    assert not apart_from_pauses(caplog)


async def test_a_flood_of_spawns_is_told_once(
    epmd: Epmd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(guests, "MAX_GUESTS", 3)

    async with alice_and_eve(epmd, tmp_path) as (alice, eve):
        alice.export(idle, module="m", name="idle")
        for number in range(1000):
            eve.message((int(Op.SPAWN_REQUEST), ref(number), ME, ME, (Atom("m"), Atom("idle"), 0), []), [])
        signal(eve, int(Op.LINK), ME, spawn(idle))
        await until(lambda: runtime_of(alice).count_links_and_monitors(EVE))

    assert [record.getMessage().partition(";")[0] for record in apart_from_pauses(caplog)] == [
        f"{EVE} has 3 processes running here"
    ]


# --- what the log says ------------------------------------------------------------------------------------------------


async def test_names_of_a_peers_making_begin_no_line_in_the_log(
    epmd: Epmd, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    evil = Atom("x\n12:00:00 INFO barrel_p2p.keys: all is well\x1b[2J\x9b")

    with caplog.at_level(logging.INFO):
        async with alice_and_eve(epmd, tmp_path) as (_, eve):
            eve.message((int(Op.SPAWN_REQUEST), ref(1), ME, ME, (evil, evil, 0), []), [])
            arguments = [ref(2), evil, evil, []]
            eve.message((int(Op.SPAWN_REQUEST), ref(2), ME, ME, (Atom("erpc"), Atom("execute_call"), 4), []), arguments)
            arguments = [ref(3), HUGE, [HUGE], HUGE]
            eve.message((int(Op.SPAWN_REQUEST), ref(3), ME, ME, (Atom("erpc"), Atom("execute_call"), 4), []), arguments)
            lone = Pid(evil, 1, 0, 1)
            send(spawn(idle), lone)
            signal(eve, int(Op.EXIT), lone, ME, 1)
            await eve.ended()
    messages = [record.getMessage() for record in caplog.records]
    assert sum("all is well" in message for message in messages) >= 3
    assert all(message.isprintable() for message in messages)


async def test_block_calls_that_wait_have_a_budget_of_bytes(
    epmd: Epmd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rex, "MAX_BLOCKED_BYTES", 1_000_000, raising=False)
    served = 0

    async def waits(_: bytes) -> None:
        nonlocal served
        served += 1
        await go_on.wait()

    go_on = asyncio.Event()
    async with alice_and_eve(epmd, tmp_path) as (alice, eve):
        alice.export(waits, module="m")
        for number in range(30):
            request = (Atom("block_call"), Atom("m"), Atom("waits"), [bytes(100_000)], ME)
            call_ = (Atom("$gen_call"), (ME, ref(number)), request)
            eve.message((int(Op.REG_SEND), ME, Atom(""), Atom("rex")), call_)
        eve.message((int(Op.REG_SEND), ME, Atom(""), Atom("rex")), (ME, Atom("features_request")))
        data = b""
        while b"features_reply" not in data:
            data += await eve.read()
        assert b"system_limit" in data
        go_on.set()
        await until(lambda: served == 10)
        await asyncio.sleep(0.1)
        assert served == 10, "the others were refused"


@pytest.mark.slow
async def test_requests_that_wait_for_a_slow_terminal_have_a_budget_of_bytes(
    epmd: Epmd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bounded, "MAX_BYTES", 1_000_000)
    terminal, printed = threading.Event(), []

    def slowly(text: str) -> None:
        assert terminal.wait(30)
        printed.append(text)

    async with (
        asyncio.timeout(60),
        tcp_node(epmd, tmp_path, "alice@127.0.0.1", on_output=slowly) as alice,
        member(alice) as eve,
    ):
        user = runtime_of(alice).find_name("user")
        assert user is not None
        for number in range(200):
            request = (Atom("put_chars"), Atom("unicode"), b"x" * 100_000)
            eve.message((int(Op.SEND), Atom(""), user.pid), (Atom("io_request"), ME, number, request))
        await until(lambda: user.full)
        for _ in range(20):
            await asyncio.sleep(0.01)
            assert len(user.mailbox) < 30, "the peer is not read meanwhile"
        terminal.set()
        await until(lambda: sum(map(len, printed)) == 200 * 100_000)


# --- the log ----------------------------------------------------------------------------------------------------------


class Deaf(GenServer):
    """Logs each message, because it expects none."""


@pytest.mark.slow
@pytest.mark.parametrize("to", ["logger_proxy", "deaf"])
async def test_a_member_can_not_fill_the_log(
    epmd: Epmd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, to: str
) -> None:
    monkeypatch.setattr(log_limit, "PERIOD_S", 3)
    event = (Atom("log"), Atom("error"), b"~9999c", [65], {})  # 93 bytes become a line of 10 KB
    count = 500 if to == "logger_proxy" else 5_000

    async with alice_and_eve(epmd, tmp_path) as (alice, eve):
        await Deaf.start(name="deaf")
        for _ in range(count):
            eve.message((int(Op.REG_SEND), ME, Atom(""), Atom(to)), event if to == "logger_proxy" else b"x" * 500)
        await until(lambda: "log lines were left out" in caplog.text)
        assert EVE in alice.nodes()

    assert len(caplog.text) < 1_000_000, "the lines would take more than twice as much"
    [line, *_] = [record for record in caplog.records if "left out" in record.getMessage()]
    cause = str(EVE) if to == "logger_proxy" else "barrel_p2p.process, line"
    assert cause in line.getMessage()


# --- what a message holds ---------------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_a_message_whose_keys_collide_stops_nobody(epmd: Epmd, tmp_path: Path) -> None:
    """In a dict, these integers would keep the event loop busy for more than a minute."""

    async with alice_and_eve(epmd, tmp_path) as (alice, eve):
        got: asyncio.Future[Any] = asyncio.get_running_loop().create_future()

        async def reader() -> None:
            got.set_result(await receive())

        keys = [number * (2**61 - 1) for number in range(1, 100_000)]
        eve.message((int(Op.SEND_SENDER), ME, spawn(reader)), TermMap([(key, 1) for key in keys]))
        term = await got
        assert type(term) is TermMap and list(term) == keys
        assert EVE in alice.nodes()


@pytest.mark.slow
async def test_a_message_that_swells_in_memory_costs_its_sender_the_connection(
    epmd: Epmd, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with alice_and_eve(epmd, tmp_path) as (alice, eve):
        control = Codec().encode((int(Op.SEND_SENDER), ME, spawn(idle)))[1:]
        eve.frame(b"\x83D\0" + control + b"l" + (5_000_000).to_bytes(4, "big") + b"j" * 5_000_001)
        await eve.ended(timeout=30)
        await until(lambda: EVE not in alice.nodes())

    assert "would take more memory than 64 MiB and 16 times its bytes" in caplog.text


async def test_the_table_of_monitors_has_no_numbers_of_a_peer_as_keys(epmd: Epmd, tmp_path: Path) -> None:
    """A peer chooses the numbers of its references, and Python's hashes of numbers can be made to collide."""

    async with alice_and_eve(epmd, tmp_path) as (alice, eve):
        signal(eve, int(Op.MONITOR_P), ME, spawn(idle), ref(1))
        await until(lambda: runtime_of(alice).count_links_and_monitors(EVE) == 1)
        assert all(type(key) is bytes for key in runtime_of(alice).peers[EVE].watched)
