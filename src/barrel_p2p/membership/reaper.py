"""Removes what dead nodes have left on Erlang nodes, which would keep it for ever."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.membership.owned_map import OwnedMap, Reap
from barrel_p2p.membership.service import Membership
from barrel_p2p.support.clock import Timers

REAP_AFTER_S: Final = (1.0, 5.0)  # The range of a random delay, so that usually only one node reaps; not measured.
ERLANG_AFTER_S: Final = 60.0  # an Erlang node never takes a removal back, so it should be dead, not slow; not measured


@dataclass(eq=False, repr=False)
class Reaper:
    """Removes the ``entries`` of each dead node by ``write``, if there are Erlang nodes.

    Args:
        erlang: Whether to remove the entries of dead Erlang nodes as well. One reaper of a node may do that.
    """

    _context: ServiceContext
    _entries: OwnedMap
    _write: Callable[[Any], None]
    _membership: Membership
    erlang: bool = False

    def __post_init__(self) -> None:
        self._timers = Timers(self._context)
        self._membership.watch(lambda _: self._reap_later())

    def _reap_later(self) -> None:
        if "reap" not in self._timers:
            self._timers.start("reap", self._context.rng.uniform(*REAP_AFTER_S), self._reap)

    def _reap(self) -> None:
        table, hidden = self._membership.table, self._entries.hidden_nodes()
        if self.erlang:
            table.keep_lease_ends(hidden)  # a node that writes entries after its lease has ended is alive
        if not table.mixed:
            return
        due = [node for node in hidden if table.runs_python(node)]
        for node in hidden if self.erlang else ():
            ended = table.lease_ended_at(node)
            if ended is None or table.runs_python(node):
                continue
            if self._context.now() - ended >= ERLANG_AFTER_S:
                due.append(node)
            else:
                self._reap_later()
        if due:
            self._write(Reap(due))

    def stop(self) -> None:
        self._timers.close()
