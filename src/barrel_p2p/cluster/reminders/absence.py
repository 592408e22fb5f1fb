"""Decides when a node that starts may fire the reminders on its disk. Others may have fired or cancelled them since.

A node remembers some members of its cluster, together with the reminders. After a start, these wait:

=====================================  ==========================================================================
the node                               waits
=====================================  ==========================================================================
has met a member                       until it is ready and its copy was equal to a neighbour's, or ``ALONE_S``
remembers nobody                       not at all, or ``ALONE_S`` if it has contacts
finds the ports of all members closed  ``ALONE_S``: the whole cluster has stopped, and the others may start as well
gets no answer from one of them        ``SILENT_S``: the fault may be in its own network
=====================================  ==========================================================================

No wait is endless, because the other nodes may be gone for good, and a reminder must fire at least once.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from itertools import islice
from math import inf
from typing import Final

from barrel_p2p.cluster.reminders.copy import Copy
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.membership.joining.machine import is_seed
from barrel_p2p.membership.joining.service import JoiningService
from barrel_p2p.membership.peer import PeerChanged
from barrel_p2p.membership.service import Membership
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.machine import EARLY
from barrel_p2p.support.repeat_log import OnceLog
from barrel_p2p.term.node_name import host_of
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.reminders")

# Seconds. None of them is measured.
ALONE_S: Final = 30.0  # the node has tried its contacts several times by then
SILENT_S: Final = 3600.0  # far longer than a network takes to come up
POLL_INTERVAL_S: Final = 1.0
ASK_S: Final = 5.0  # before the first dial or comparison; ``Joining`` has usually found the cluster by then
MAX_ASK_S: Final = 60.0  # between two of them
REMEMBER_S: Final = 600.0  # a member that has ended; it may restart while this node does
MAX_MEMBERS: Final = 16  # that are remembered; one that answers is enough


class Absence:
    """The wait of one start, and the members to remember for the next one.

    Args:
        release: Called when the old reminders may fire.
    """

    def __init__(
        self, kernel: Kernel, membership: Membership, joining: JoiningService, copy: Copy, release: Callable[[], None]
    ) -> None:
        self._kernel = kernel
        self._table = membership.table
        self._joining = joining
        self._copy = copy
        self._release = release
        self._timers = Timers(kernel)
        self._remembered = copy.former_members[:MAX_MEMBERS]
        self._former = tuple(self._remembered)
        self._alive: dict[Atom, None] = {}  # until they are members no more
        self._ended: dict[Atom, float] = dict.fromkeys(self._remembered, inf)  # with the time to forget each
        self._started = self._next_ask = 0.0
        self._met = inf  # since when there has been a member
        self._once = OnceLog(log)
        self._is_stopped = False
        membership.watch(self._peer_changed)

    def start(self) -> None:
        self._started = self._kernel.now()
        self._next_ask = self._started + ASK_S
        if self._copy.entries():
            self._poll()
        else:
            self._end_wait()

    def stop(self) -> None:
        self._is_stopped = True
        self._timers.close()

    # --- the wait -----------------------------------------------------------------------------------------------------

    def _poll(self) -> None:
        now = self._kernel.now()
        age = now - self._started
        silent = [node for node in self._former if not self._is_down(node)]
        if self._alive:  # Erlang nodes don't compare, and busy copies may never be equal
            is_over = (self._joining.ready and self._copy.caught_up) or now - self._met >= ALONE_S
        else:
            has_contacts = not is_seed(self._kernel.name, self._kernel.options.contact_nodes)
            is_over = age >= (SILENT_S if silent else ALONE_S if self._former or has_contacts else 0)
        if is_over:
            self._end_wait()
            return
        self._timers.start("poll", POLL_INTERVAL_S, self._poll)
        if now >= self._next_ask:
            self._next_ask = now + min(age, MAX_ASK_S)
            if self._alive:
                self._copy.compare()
            else:
                for peer in silent:
                    self._kernel.dial(peer, "reminders")
        if not self._alive:
            self._explain_wait(age, silent)

    def _explain_wait(self, age: float, silent: list[Atom]) -> None:
        if silent and age >= ALONE_S:
            self._once.warning(
                "the reminders from before this start wait, because %s may have fired them and can't be reached. "
                "They fire when this node has joined another one, or %d minutes after its start",
                ", ".join(silent),
                SILENT_S // 60,
            )
        elif not silent and age >= ASK_S:
            self._once.warning(
                "the schedules and reminders from before this start wait for %s, which may have run them. "
                "They run when this node has joined another one, or %g s after its start",
                ", ".join(self._former) or "its contacts",
                ALONE_S,
            )

    def _end_wait(self) -> None:
        self._release()
        self._ended = {peer: min(until, self._kernel.now() + REMEMBER_S) for peer, until in self._ended.items()}
        self._remember()

    def _is_down(self, node: Atom) -> bool:
        """A missing address may be a fault of DNS. But no network lies between two nodes of one host."""
        peer = self._table[node]
        is_local = host_of(node) == host_of(self._kernel.name)
        return peer.is_not_listening or (peer.dial_failure == "no_address" and is_local)

    # --- the members to remember --------------------------------------------------------------------------------------

    def _peer_changed(self, change: PeerChanged) -> None:
        if self._is_stopped or change.before.is_member == change.after.is_member:
            return
        if change.after.is_member:
            if not self._alive:
                self._met = self._kernel.now()
            self._alive[change.node] = None
            self._ended.pop(change.node, None)
            self._remember()
            return
        self._alive.pop(change.node, None)
        if change.node in self._remembered:
            self._ended[change.node] = self._kernel.now() + REMEMBER_S
            self._remember()

    def _remember(self) -> None:
        """Living members come first."""
        members = sorted([*islice(self._alive, MAX_MEMBERS), *self._ended][:MAX_MEMBERS])
        self._ended = {peer: until for peer, until in self._ended.items() if peer in members}
        if members != self._remembered:
            self._remembered = members
            self._copy.record_members(members)
        if (first := min(self._ended.values(), default=inf)) < inf:
            self._timers.start_at("forget", first + EARLY, self._forget_ended)

    def _forget_ended(self) -> None:
        self._ended = {peer: until for peer, until in self._ended.items() if until > self._kernel.now()}
        self._remember()
