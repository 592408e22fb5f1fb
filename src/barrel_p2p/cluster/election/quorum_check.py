"""Warns of a quorum that is not a reachable majority of the members."""

from __future__ import annotations

import logging
from typing import Any, Final, Literal

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.membership.table import MembershipTable
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.repeat_log import OnceLog
from barrel_p2p.support.shown import Shown
from barrel_p2p.term.keys import term_key

log = logging.getLogger("barrel_p2p.election")

Use = Literal["lock", "election"]

_TOO_HIGH: Final[dict[Use, str]] = {"lock": "nobody gets it", "election": "nobody leads"}
_TOO_LOW: Final[dict[Use, str]] = {
    "lock": "two nodes can hold it during a partition",
    "election": "two nodes can lead during a partition",
}


class QuorumCheck:
    def __init__(self, context: ServiceContext, members: MembershipTable, use: Use) -> None:
        self._members = members
        self._use = use
        self._grace_s = 2 * context.options.lease_ms / 1000
        self._timers = Timers(context)
        self._once = OnceLog(log)

    def check_later(self, name: Any, quorum: int) -> None:
        """Nobody votes during the first lease of a cluster, and its nodes may still be joining."""
        self._timers.start(term_key(name), self._grace_s, self.check, name, quorum)

    def cancel(self, name: Any) -> None:
        self._timers.cancel(term_key(name))

    def check(self, name: Any, quorum: int) -> None:
        voters = len(self._members.python_members())
        if quorum <= voters < 2 * quorum:
            return
        if voters < quorum:
            effect, advice = _TOO_HIGH[self._use], f"Keep {quorum} of them running, and use"
        else:
            effect, advice = _TOO_LOW[self._use], "Use"
        text = "the %s %s has quorum=%d among %d living Python members, so %s. %s a majority of all your nodes"
        self._once.warning(text, self._use, Shown(name), quorum, voters, effect, advice)

    def stop(self) -> None:
        self._timers.close()
