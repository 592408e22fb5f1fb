"""An Erlang node that joins through a Python neighbour learns who is a member, who leads, and what to remember."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p import Atom, receive, self_pid
from barrel_p2p.overlay.hyparview import wire as hyparview_wire
from barrel_p2p.overlay.hyparview.events import Join
from barrel_p2p.overlay.plumtree import wire as plumtree_wire
from foreign import ForeignNode, Link
from harness.distribution.beside_foreign import ALICE, ERL, beside_foreign
from harness.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio_loop]

REG_SEND = 6
MEMBERS, LEADERS = Atom("barrel_p2p_members_replica"), Atom("barrel_p2p_leader_replica")
REMINDERS = Atom("barrel_p2p_reminder_replica")
REPLICA, FULL_SYNC, DELTA = Atom("$barrel_p2p_replica"), Atom("full_sync"), Atom("delta")
VALUE, TIMESTAMP = Atom("value"), Atom("timestamp")


class ErlangMember:
    """Speaks the protocols of the Erlang library over a channel."""

    def __init__(self, erl: ForeignNode, channel: Link) -> None:
        self._pid = erl.pid()
        self._channel = channel
        self.copies: dict[str, Any] = {}
        self.broadcasts: dict[str, Any] = {}

    def send(self, name: Atom, message: Any) -> None:
        self._channel.send((REG_SEND, self._pid, Atom(""), name), message)

    async def read_until(self, found: Any) -> None:
        """Read what Alice sends until ``found()`` holds."""
        while not found():
            control, message = await self._channel.recv_message(timeout=20)
            if control[0] != REG_SEND:
                continue
            match message:
                case (tag, (kind, _, copy)) if tag == REPLICA and kind == FULL_SYNC:
                    self.copies[control[3]] = copy
                case (tag, (kind, _, instance, payload, _)) if tag == plumtree_wire.TAG and kind == "gossip":
                    self.broadcasts[instance] = payload


async def test_an_erlang_node_learns_all_from_a_python_neighbour(tmp_path: Path) -> None:
    async with beside_foreign(tmp_path, healthy=False) as (alice, erl, channel):
        alice.election.lead("x", quorum=None)
        _, _, (_, fence) = await receive(timeout=10)
        await alice.reminders.remind("later", time.time() + 1000, 7)
        member = ErlangMember(erl, channel)
        member.send(hyparview_wire.PROCESS, hyparview_wire.HyParViewWire(ERL).encode(Join()))
        copies = member.copies
        await member.read_until(lambda: {MEMBERS, LEADERS, REMINDERS} <= copies.keys())
        now = time.time() * 1000
        assert list(copies[MEMBERS]) == [ALICE] and abs(copies[MEMBERS][ALICE] - now) < 5000
        candidates, fences = copies[LEADERS]
        assert candidates["x", ALICE][:2] == (VALUE, (self_pid(), 0))
        assert fences == {"x": (TIMESTAMP, fence >> 32, fence & 0xFFFFFFFF)}
        at, payload, version = copies[REMINDERS]["later"][1]
        assert at > now and payload == 7 and version[0] == TIMESTAMP

        # Alice speaks the heartbeats of the Erlang library, and hears them.
        await member.read_until(lambda: MEMBERS in member.broadcasts)
        kind, _, beats = member.broadcasts[MEMBERS]
        assert kind == DELTA and beats[ALICE][1][0] == "alive"
        member.send(MEMBERS, (REPLICA, (FULL_SYNC, ERL, {ERL: int(now)})))
        await until(lambda: alice.placement.members() == [ALICE, ERL])
