"""Finds the nodes that are frozen, cut off or powered off while this node has slow calls open there.

A *check* pings the transport of such a node. A thread acknowledges the ping even while the peer's event loop is
blocked, so a busy node isn't silent. Silence is counted in pings and not in seconds, so a pause of this node counts as
one ping. A TCP connection has no such ping, and is never silent.

If this node is cut off, all others seem silent. So it also pings some *witnesses*. A silent node is *to blame* only if
another node has answered meanwhile, as with the local health of Lifeguard (Dadgar and others, 2018).

The verdict doesn't go into the membership's record. It comes after a third of a second, which is enough to pick
another instance, but too little to rebuild the overlay.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import Context
from heapq import nsmallest
from itertools import islice
from math import inf
from typing import Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.membership.service import Membership
from barrel_p2p.net.connection import Connection
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.tables import add_count
from barrel_p2p.support.tasks import Tasks
from barrel_p2p.term.node_name import host_of
from barrel_p2p.term.types import Atom

ROUND_S: Final = 0.1
#: This bounds the cost. With more nodes, each is checked less often. Half of the checks are for nodes with new calls.
CHECKS_PER_ROUND: Final = 10
PING_S: Final = 0.05
#: The missed pings that make a node silent. At 5 % loss in each direction, one check in a million loses them all. They
#: also outlast 200 ms of sudden delay, plus the 50 ms that the peer's thread may need to take over from a blocked loop.
PINGS: Final = 6
ROUND_TRIPS: Final = 3  # The pings go on for this many round trips more, as in QUIC's persistent congestion.
WITNESSES: Final = 5
WITNESS_PINGS: Final = 3
RECOVERY_S: Final = 1.5  # After an outage of this node, a stalled connection takes up to a second to resume.


class Silence:
    """Watches the nodes with slow calls. The listeners hear of a node again and again while it stays silent.

    Attributes:
        on_silent: Gets a node that answers nothing.
        on_blamed: Gets it too, unless this node may be the one that is cut off.
    """

    def __init__(self, context: ServiceContext, membership: Membership) -> None:
        self._context = context
        self._peers = membership.table
        self._timers = Timers(context)
        self._tasks = Tasks(context.runtime.loop)
        self._awaited: dict[Atom, int] = {}  # The numbers of their slow calls, in the order of their next checks.
        self._with_new_calls: dict[Atom, None] = {}  # those with a new slow call since their last check
        self._checks: dict[Atom, bool] = {}  # The running checks, and whether each has missed a ping.
        self._hearing: asyncio.Task[None] | None = None  # It pings the witnesses for all checks.
        self._answers = 0  # of all nodes, ever
        self._cut_off_at = -inf
        self.on_silent: Callable[[Atom], None] = lambda node: None
        self.on_blamed: Callable[[Atom], None] = lambda node: None

    def begin(self, node: Atom) -> None:
        """A call has become slow. The current code must belong to no process."""
        if node != self._context.name:
            add_count(self._awaited, node, 1)
            self._with_new_calls[node] = None
            self._timers.ensure("round", ROUND_S, self._round)

    def end(self, node: Atom) -> None:
        if node != self._context.name:
            add_count(self._awaited, node, -1)
            if node not in self._awaited:
                self._with_new_calls.pop(node, None)

    def misses_pings(self, node: Atom) -> bool:
        return self._checks.get(node, False)

    def stop(self) -> None:
        self._timers.close()
        self._tasks.cancel()

    def _round(self) -> None:
        first = dict.fromkeys(islice(self._with_new_calls, CHECKS_PER_ROUND // 2))
        due = first | dict.fromkeys(islice(self._awaited, CHECKS_PER_ROUND))
        for node in islice(due, CHECKS_PER_ROUND):
            self._with_new_calls.pop(node, None)
            self._awaited[node] = self._awaited.pop(node)  # to the end of the queue
            channel = self._context.find_channel(node)
            if channel is not None and node not in self._checks:
                self._checks[node] = False
                self._tasks.start(self._check(node, channel.connection), Context())
        if self._awaited:
            self._timers.start("round", ROUND_S, self._round)

    async def _check(self, node: Atom, connection: Connection) -> None:
        try:
            if not await self._is_silent(connection, 1):
                return
            if not await self._is_silent(connection, _pings_in_round_trips(connection)):
                return
            self._checks[node] = True
            answers_before = self._answers
            hearing = self._hear_witnesses(node)
            if not await self._is_silent(connection, PINGS - 1):
                return
            self.on_silent(node)
            if hearing is not None:
                await asyncio.wait([hearing])
                if self._answers == answers_before:
                    self._cut_off_at = self._context.now()
            # One more ping, because an outage of this node may have ended just before the witness answered.
            if await self._is_silent(connection, 1) and self._context.now() > self._cut_off_at + RECOVERY_S:
                self.on_blamed(node)
        finally:
            del self._checks[node]

    async def _is_silent(self, connection: Connection, pings: int) -> bool:
        """Whether this many pings in a row are missed. The end of a connection has its own consequences."""
        for _ in range(pings):
            if await connection.probe(PING_S):
                self._answers += 1
                return False
        return not connection.closed

    def _hear_witnesses(self, accused: Atom) -> asyncio.Task[None] | None:
        """The task that pings other nodes. None if no node could tell whether this one is cut off."""
        if self._hearing is None or self._hearing.done():
            witnesses = self._witnesses(accused)
            self._hearing = self._tasks.start(self._ping_all(witnesses), Context()) if witnesses else None
        return self._hearing

    def _witnesses(self, accused: Atom) -> list[Connection]:
        """A node of this machine proves nothing about the way to another machine.

        The nodes beside the accused come last. If their machine hangs, this node would seem to be cut off.
        """
        here, there = host_of(self._context.name), host_of(accused)
        is_remote = there != here
        channels = self._context.channels
        nodes = [node for node in channels if node != accused and not (is_remote and host_of(node) == here)]

        def doubt(node: Atom) -> tuple[bool, bool, float]:
            is_unresponsive = self.misses_pings(node) or not self._peers[node].is_responsive
            return is_unresponsive, host_of(node) == there, self._context.rng.random()

        return [channels[node].connection for node in nsmallest(WITNESSES, nodes, key=doubt)]

    async def _ping_all(self, witnesses: list[Connection]) -> None:
        """Return when the first witness has answered, or all have failed to."""
        pings = [self._is_silent(each, WITNESS_PINGS + _pings_in_round_trips(each)) for each in witnesses]
        answers_before = self._answers
        for ping in asyncio.as_completed([self._tasks.start(each, Context()) for each in pings]):
            await ping
            if self._answers > answers_before:
                return


def _pings_in_round_trips(connection: Connection) -> int:
    round_trip_s = connection.stats().get("rtt_us", 0) / 1e6
    return round(ROUND_TRIPS * round_trip_s / PING_S)
