"""Finds out whether a neighbour with late heartbeats is really silent, or only has them queued behind other data.

Heartbeats overtake other messages where they can. But Erlang nodes send them in order with all other messages. And over
TCP, a node that waits for a full mailbox reads nothing at all.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from barrel_p2p.net.connection import Connection
from barrel_p2p.term.types import Atom

#: The bytes per check that indicate a backlog. Ticks are smaller, as are the refused heartbeats of a
#: node with a wrong clock.
BACKLOG: Final = 4096


class _Sample(Struct, frozen=True):
    connection: Connection
    received: int
    heard_at: float  # of the first check, or of the last one that found a backlog


class Arrivals:
    """Watches the connections to neighbours while their heartbeats are late.

    Args:
        timeout_s: For how long a neighbour counts as alive only because this node doesn't read from it.
    """

    def __init__(self, *, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._samples: dict[Atom, _Sample] = {}  # until the next ``check``

    def check(self, late: Mapping[Atom, Connection], now: float) -> list[Atom]:
        """Return the neighbours whose silence proves nothing. All that aren't ``late`` are forgotten."""
        before, self._samples = self._samples, {}
        alive = []
        for peer, connection in late.items():
            received = connection.arrived
            last = before.get(peer)
            if last is None or last.connection is not connection:
                last = _Sample(connection, received, now)
            has_backlog = received - last.received >= BACKLOG
            self._samples[peer] = _Sample(connection, received, now if has_backlog else last.heard_at)
            if has_backlog or (not connection.is_reading and now - last.heard_at < self._timeout_s):
                alive.append(peer)
        return alive
