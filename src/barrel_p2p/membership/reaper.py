"""Removes the entries of dead Python nodes, which Erlang nodes would keep for good.

A Python node that was only cut off writes its entries again. An Erlang node doesn't, see ``erlang/entries.py``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.membership.owned_map import OwnedMap, Reap
from barrel_p2p.membership.peer import PeerChanged
from barrel_p2p.membership.service import Membership
from barrel_p2p.support.clock import Timers

REAP_AFTER_S: Final = (1.0, 5.0)  # The range of a random delay, so that usually only one node reaps.


class Reaper:
    """Removes the ``entries`` of each dead Python node by ``write``, if there are Erlang nodes."""

    def __init__(
        self,
        context: ServiceContext,
        entries: OwnedMap,
        write: Callable[[Reap], None],
        membership: Membership,
    ) -> None:
        self._context = context
        self._entries = entries
        self._write = write
        self._table = membership.table
        self._timers = Timers(context)
        membership.watch(self._peer_changed)

    def _peer_changed(self, change: PeerChanged) -> None:
        """Only the end of a lease counts. A node with a wrong clock never has a lease, and may be alive."""
        if change.lease is not None:
            self._reap_later()

    def _reap_later(self) -> None:
        if "reap" not in self._timers:
            self._timers.start("reap", self._context.rng.uniform(*REAP_AFTER_S), self._reap)

    def _reap(self) -> None:
        if not self._table.mixed:
            return
        due = [node for node in self._entries.hidden_nodes() if self._table[node].library == "python"]
        if due:
            self._write(Reap(due))

    def stop(self) -> None:
        self._timers.close()
