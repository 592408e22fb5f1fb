"""Prevention of overlapping partitions, OTP's default since OTP 25.

If two nodes lose each other, no third node stays connected to both. A node that loses another one tells all nodes that
it knows (``lost_connection``). They pass it on, and leave the lost node: ``remove_connection`` asks it to disconnect.
So the cluster falls into parts in which all nodes are connected.

There are three departures. OTP's nodes report every node that they lose. The others then leave both, the lost node and
the one that reports. A living Erlang node reports the loss of this node itself, and everybody notices the loss of a
dead one. A report of ours would only make the others leave a healthy Erlang node. So this node only reports the loss of
nodes of this library. At least one of two nodes that lose each other still reports it.

OTP's nodes trust every report that others pass on, so any member could part any two nodes. A node that is connected
reports its losses here itself. So others are trusted only about nodes that this one has just lost or left.
In rare cases a node then misses a report, and partitions do overlap.

A member may also lie about itself, or really disconnect from one node after the other. So after ``MAX_PARTINGS`` this
node leaves the one that tells it to leave others.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Final

from barrel_p2p.global_names.core import Core
from barrel_p2p.global_names.coroutines import sleep
from barrel_p2p.global_names.events import Disconnect
from barrel_p2p.global_names.wire import MIN_VERSION
from barrel_p2p.support.bounded import put_newest
from barrel_p2p.support.shown import printable
from barrel_p2p.term.types import Atom

REMEMBER_SECONDS: Final = 3600.0
"""How long a report is remembered, to detect duplicates (OTP's value)."""
DISCONNECT_SECONDS: Final = 5.0
"""Then this node closes a connection that the peer was asked to close."""
MAX_REPORTS: Final = 4096
"""Reports remembered. The oldest goes first. It is the number of pairs that lose each other in an
hour."""
RELAY_SECONDS: Final = 10.0
"""How long others may report the losses of a node that is gone. They pass a report on at once."""
MAX_PARTINGS: Final = 8
"""Nodes that this one leaves on the word of another one, in ``REMEMBER_SECONDS``. A node that loses more
nodes, all of which this one reaches, is most likely the one with the fault."""


class Partitions:
    """Prevents overlapping partitions.

    ``leave(node)`` takes a node out of all tables.
    """

    def __init__(self, core: Core, creation: int, leave: Callable[[Atom], None]) -> None:
        self._core = core
        self._id = core.rng.getrandbits(26) << 32 | creation  # tells our reports from those before a restart
        self._leave = leave
        # An entry stays until a report finds it older than ``REMEMBER_SECONDS``, or needs its place.
        self._reports: dict[tuple[Atom, Atom], tuple[int, int, float]] = {}
        # An entry stays until ``MAX_REPORTS`` others have followed.
        self._gone: dict[Atom, float] = {}  # when this node lost or left a node
        # An entry stays until ``MAX_REPORTS`` others have followed.
        self._partings: dict[Atom, tuple[int, float]] = {}  # nodes left on the word of a node, and since when

    def gone(self, node: Atom) -> None:
        """A node is no longer known."""
        put_newest(self._gone, node, self._core.now, MAX_REPORTS)

    def lost(self, node: Atom) -> None:
        """This node has lost a node of this library."""
        core = self._core
        if core.mesh:
            self._spread((Atom("lost_connection"), core.me, self._id, core.number(), node), node)

    def reported(self, message: tuple[Any, ...], source: Atom) -> None:
        """``{lost_connection, A, Id, Number, B}``: A has lost B, says ``source``."""
        core = self._core
        _, reporter, id_, number, lost = message
        if not core.mesh:
            return
        before = self._reports.get((reporter, lost))
        if before is not None and before[0] == id_ and number <= before[1]:
            return
        if source != reporter and core.now - self._gone.get(reporter, float("-inf")) > RELAY_SECONDS:
            return
        self._spread(message, reporter)
        self._remember(reporter, lost, id_, number)
        other = reporter if lost == core.me else lost
        if other not in core.known and other not in core.pending:
            return
        if other != source and not self._may_part(source):
            other = source
        text = f"to prevent overlapping partitions ({printable(reporter)} lost it)"
        core.log(logging.WARNING, f"global: asks {other} to disconnect, {text}")
        core.send(other, (Atom("remove_connection"), core.me))
        core.removing[other] = None
        self._leave(other)
        core.start(self._enforce_disconnect(other))

    def _may_part(self, source: Atom) -> bool:
        """Whether to leave one more node on the word of ``source``."""
        now = self._core.now
        count, since = self._partings.pop(source, (0, now))
        if since <= now - REMEMBER_SECONDS:
            count, since = 0, now
        put_newest(self._partings, source, (min(count + 1, MAX_PARTINGS), since), MAX_REPORTS)
        return count < MAX_PARTINGS

    async def _enforce_disconnect(self, node: Atom) -> None:
        """Disconnect from a node that was asked to disconnect.

        The node itself should do that, else it might report the loss of this node. OTP's node doesn't if it thinks that
        the two aren't connected any more, or not yet.
        """
        await sleep(DISCONNECT_SECONDS)
        if node in self._core.removing and node in self._core.connected:
            self._core.emit(Disconnect(node))

    def asked_to_go(self, node: Atom) -> None:
        """``{remove_connection, Node}``: that node wants to be left."""
        core = self._core
        if node in core.known or node in core.connected:
            text = f"global: disconnects from {node}, to prevent overlapping partitions: {node} asks for it"
            core.log(logging.WARNING, text)
            core.emit(Disconnect(node))
            core.removing[node] = None
            self._leave(node)

    def _spread(self, message: tuple[Any, ...], skip: Atom) -> None:
        core = self._core
        for node, version in [*core.known.items(), *core.pending.items()]:
            if node != skip and version >= MIN_VERSION:
                core.send(node, message)

    def _remember(self, reporter: Atom, lost: Atom, id_: int, number: int) -> None:
        now = self._core.now
        self._reports.pop((reporter, lost), None)
        while self._reports:
            oldest, (_, _, since) = next(iter(self._reports.items()))
            if len(self._reports) < MAX_REPORTS and since > now - REMEMBER_SECONDS:
                break
            del self._reports[oldest]
        self._reports[reporter, lost] = (id_, number, now)
