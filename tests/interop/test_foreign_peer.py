"""Our node and a foreign node (``tests/foreign``) that behaves as an Erlang node, dialling in both directions."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from aioquic.quic.packet import QuicTransportParameters

from barrel_p2p import Atom, NodeDown, NoProc, call, link, monitor, process_flag, receive, self_pid, send, spawn
from foreign import ERLANG_FLAGS, FRAGMENTS, NO_MESSAGE
from harness.distribution.beside_foreign import ALICE, ERL, beside_foreign

pytestmark = pytest.mark.asyncio_loop

LINK, SEND, EXIT, REG_SEND, MONITOR_P, MONITOR_P_EXIT, SEND_SENDER = 1, 2, 3, 6, 19, 21, 22
PAYLOAD_EXIT, PAYLOAD_MONITOR_P_EXIT, ALIAS_SEND = 24, 28, 33

DIRECTIONS = pytest.mark.parametrize("dialer", ["alice", "erl"])


@pytest.mark.slow
@DIRECTIONS
@pytest.mark.parametrize("flags", [ERLANG_FLAGS, ERLANG_FLAGS & ~FRAGMENTS])
async def test_messages_both_ways_small_and_large(tmp_path: Path, dialer: str, flags: int) -> None:
    async with beside_foreign(tmp_path, dialer, behaviour={"flags": flags}) as (_, erl, channel):
        theirs = erl.pid()
        for message in ("text", {Atom("a"): [1, 2.5]}, b"z" * (4 << 20)):
            send(theirs, message)
            control, got = await channel.recv_message(timeout=20)
            assert control[0] in (SEND, SEND_SENDER) and control[2] == theirs
            assert got == message
            channel.send((SEND_SENDER, theirs, self_pid()), message)
            assert await receive(timeout=20) == message


@DIRECTIONS
async def test_a_peer_with_short_packets_gets_one_mib_at_a_time(
    tmp_path: Path, dialer: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """More would only wait in its socket, and delay all other packets. aioquic has no option for Erlang's size."""
    parameters = partial(QuicTransportParameters, max_udp_payload_size=1452)
    monkeypatch.setattr("aioquic.quic.connection.QuicTransportParameters", parameters)

    async with beside_foreign(tmp_path, dialer) as (alice, erl, _):
        send(erl.pid(), bytes(2 << 20))
        [peer] = alice.statistics().peers.values()
        assert 0.9 < peer.queued_bytes / (1 << 20) < 1.1


@pytest.mark.slow
@DIRECTIONS
async def test_order_holds_within_a_pair_over_sixteen_streams(tmp_path: Path, dialer: str) -> None:
    async with beside_foreign(tmp_path, dialer) as (_, erl, channel):
        senders = [erl.pid() for _ in range(20)]
        used = {channel.send((SEND_SENDER, s, self_pid()), (s, n)) for n in range(50) for s in senders}
        assert len(used) >= 4, "the senders share no stream"
        seen: dict[Any, list[int]] = {}
        for _ in range(50 * len(senders)):
            sender, number = await receive(timeout=10)
            seen.setdefault(sender, []).append(number)
        assert all(numbers == list(range(50)) for numbers in seen.values())


@DIRECTIONS
async def test_a_reader_that_takes_one_read_for_one_message(tmp_path: Path, dialer: str) -> None:
    async with beside_foreign(tmp_path, dialer, behaviour={"read_delay": 0.003}) as (_, _, channel):
        assert channel.peer == ALICE


@DIRECTIONS
async def test_links_and_monitors_fire_once_with_noconnection_when_it_dies(tmp_path: Path, dialer: str) -> None:
    async with beside_foreign(tmp_path, dialer) as (_, erl, channel):
        process_flag("trap_exit", True)
        theirs = erl.pid()
        link(theirs)
        assert await channel.recv_message() == ((LINK, self_pid(), theirs), NO_MESSAGE)
        reference = monitor(theirs)
        assert (await channel.recv_message())[0][:3] == (MONITOR_P, self_pid(), theirs)
        channel.close()
        got = [await receive(timeout=5) for _ in range(2)]
        assert (Atom("EXIT"), theirs, Atom("noconnection")) in got
        assert (Atom("DOWN"), reference, Atom("process"), theirs, Atom("noconnection")) in got
        with pytest.raises(TimeoutError):
            await receive(timeout=0.1)


@DIRECTIONS
async def test_it_monitors_links_and_calls_by_name(tmp_path: Path, dialer: str) -> None:
    async with beside_foreign(tmp_path, dialer) as (alice, erl, channel):

        async def short() -> str:
            return str(await receive())

        ours, theirs, reference = spawn(short, name="short"), erl.pid(), erl.ref()
        channel.send((MONITOR_P, theirs, Atom("short"), reference))
        channel.send((LINK, theirs, ours))
        channel.send((REG_SEND, theirs, Atom(""), Atom("short")), "end")
        controls = [(await channel.recv_message())[0] for _ in range(2)]
        assert {control[0] for control in controls} <= {EXIT, MONITOR_P_EXIT, PAYLOAD_EXIT, PAYLOAD_MONITOR_P_EXIT}
        assert len({control[0] for control in controls}) == 2
        caller = asyncio.create_task(call(("server", ERL), "question", timeout=5, node=alice))
        (_, _, _, name), (tag, (pid, call_reference), question) = await channel.recv_until(REG_SEND)
        assert (name, tag, question) == ("server", "$gen_call", "question")
        assert pid.node == ALICE
        channel.send((ALIAS_SEND, theirs, call_reference.tail), (call_reference, "answer"))
        assert await caller == "answer"


@pytest.mark.slow
@DIRECTIONS
async def test_a_new_connection_replaces_one_that_it_left_in_silence(tmp_path: Path, dialer: str) -> None:
    async with beside_foreign(tmp_path, dialer) as (alice, erl, channel):
        alice.monitor_nodes()
        channel.disconnect()
        again = await erl.dial(ALICE, alice.listen_address)
        assert await receive(timeout=5) == ("nodedown", ERL)
        assert await receive(timeout=5) == ("nodeup", ERL)
        send(erl.pid(), "still there")
        assert (await again.recv_message())[1] == "still there"


async def test_a_call_to_a_node_that_vanishes_ends(tmp_path: Path) -> None:
    async with beside_foreign(tmp_path, "alice") as (alice, erl, channel):
        caller = asyncio.create_task(call(("server", ERL), "question", timeout=20, node=alice))
        await channel.recv_until(REG_SEND)
        await erl.kill()  # the kernel answers for the closed port
        with pytest.raises((NodeDown, NoProc)):
            await asyncio.wait_for(caller, 5)
