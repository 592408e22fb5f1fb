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
from collections.abc import Callable, Sequence
from itertools import islice
from math import inf
from typing import Final

from msgspec import Struct

from barrel_p2p.cluster.reminders.copy import Copy
from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.membership.joining.machine import is_seed
from barrel_p2p.membership.joining.service import JoiningService
from barrel_p2p.membership.lease_table import NodeAlive, NodeDead
from barrel_p2p.membership.service import Membership
from barrel_p2p.support.machine import Driver, StartTimer, TableMachine, TimerFired
from barrel_p2p.term.node_name import host_of, is_visitor
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.reminders")

# Seconds. None of them is measured.
ALONE_S: Final = 30.0  # the node has tried its contacts several times by then
SILENT_S: Final = 3600.0  # far longer than a network takes to come up
LOOK_S: Final = 1.0  # between two looks whether the wait is over
ASK_S: Final = 5.0  # before the first dial or comparison; ``Joining`` has usually found the cluster by then
MAX_ASK_S: Final = 60.0  # between two of them
REMEMBER_S: Final = 600.0  # a member that has ended; it may restart while this node does
MAX_MEMBERS: Final = 16  # that are remembered; one that answers is enough

# --- events -----------------------------------------------------------------------------------------------------------


class Started(Struct, frozen=True):
    has_reminders: bool


class Dialled(Struct, frozen=True):
    """A node has answered, or it is certain that it doesn't run."""

    peer: Atom
    runs: bool


Event = Started | Dialled | NodeAlive | NodeDead | TimerFired

# --- actions ----------------------------------------------------------------------------------------------------------


class Release(Struct, frozen=True):
    """The old reminders may fire."""


class Dial(Struct, frozen=True):
    peer: Atom


class Compare(Struct, frozen=True):
    """Compare the reminders with those of a neighbour."""


class Remember(Struct, frozen=True):
    members: Sequence[Atom]


class Warn(Struct, frozen=True):
    """The old reminders wait for these nodes."""

    silent: Sequence[Atom]


Action = Release | Dial | Compare | Remember | Warn | StartTimer

# --- the machine ------------------------------------------------------------------------------------------------------


class Absence(TableMachine[Event, Action]):
    """The wait of one start, and the members to remember for the next one.

    Args:
        former: The members of the last ``Remember``.
        has_contacts: Whether the node has another contact than itself.
        caught_up: Returns whether the node is ready, and its copy has been equal to that of a neighbour.
    """

    def __init__(self, former: Sequence[Atom], *, has_contacts: bool, caught_up: Callable[[], bool]) -> None:
        super().__init__()
        self._has_contacts = has_contacts
        self._caught_up = caught_up
        self._remembered = list(former[:MAX_MEMBERS])
        self._silent = dict.fromkeys(self._remembered, True)  # False: it doesn't run
        self._alive: dict[Atom, None] = {}
        self._ended: dict[Atom, float] = dict.fromkeys(self._remembered, inf)  # with the time to forget each
        self._started = self._next_ask = 0.0
        self._met = inf  # since when there has been a member
        self._warned = False

    def _on_started(self, event: Started) -> None:
        self._started, self._next_ask = self._now, self._now + ASK_S
        if event.has_reminders:
            self._look()
        else:
            self._release()

    def _look(self) -> None:
        age = self._now - self._started
        silent = [peer for peer, is_silent in self._silent.items() if is_silent]
        if self._alive:  # Erlang nodes don't compare, and busy copies may never be equal
            over = self._caught_up() or self._now - self._met >= ALONE_S
        else:
            over = age >= (SILENT_S if silent else ALONE_S if self._silent or self._has_contacts else 0)
        if over:
            self._release()
            return
        if self._now >= self._next_ask:
            self._next_ask = self._now + min(age, MAX_ASK_S)
            self._out += [Compare()] if self._alive else map(Dial, silent)
        if age >= ALONE_S and not self._alive and not self._warned:
            self._warned = True
            self._out.append(Warn(silent))
        self._out.append(StartTimer("look", self._now + LOOK_S))

    def _release(self) -> None:
        self._out.append(Release())
        self._ended = {peer: min(until, self._now + REMEMBER_S) for peer, until in self._ended.items()}
        self._remember()

    def _on_dialled(self, event: Dialled) -> None:
        if event.peer in self._silent:
            self._silent[event.peer] = event.runs

    def _on_node_alive(self, event: NodeAlive) -> None:
        if not self._alive:
            self._met = self._now
        self._alive[event.node] = None
        self._ended.pop(event.node, None)
        self._remember()

    def _on_node_dead(self, event: NodeDead) -> None:
        self._alive.pop(event.node, None)
        if event.node in self._remembered:
            self._ended[event.node] = self._now + REMEMBER_S
            self._remember()

    def _remember(self) -> None:
        """Living members come first."""
        members = sorted([*islice(self._alive, MAX_MEMBERS), *self._ended][:MAX_MEMBERS])
        self._ended = {peer: until for peer, until in self._ended.items() if peer in members}
        if members != self._remembered:
            self._remembered = members
            self._out.append(Remember(members))
        if (first := min(self._ended.values(), default=inf)) < inf:
            self._out.append(StartTimer("forget", first))

    def _on_timer_fired(self, event: TimerFired) -> None:
        if event.timer == "look":
            self._look()
        else:
            self._ended = {peer: until for peer, until in self._ended.items() if until > self._now}
            self._remember()


class AbsenceDriver(Driver, PeerListener):
    """Drives ``Absence``, and calls ``release`` when the wait is over."""

    def __init__(
        self, kernel: Kernel, membership: Membership, joining: JoiningService, copy: Copy, release: Callable[[], None]
    ) -> None:
        machine = Absence(
            copy.former_members,
            has_contacts=not is_seed(kernel.name, kernel.options.contact_nodes),
            caught_up=lambda: joining.ready and copy.caught_up,
        )
        super().__init__(machine, kernel)
        self._kernel = kernel
        self._copy = copy
        self._release = release
        kernel.listen(self)
        membership.watch(self._lease_changed)

    def start(self, *, has_reminders: bool) -> None:
        self.tell(Started(has_reminders))

    def peer_up(self, channel: Channel) -> None:
        self.tell(Dialled(channel.name, runs=True))

    def peer_unreachable(self, peer: Atom) -> None:
        failure = self._kernel.connections.failure(peer)
        # A missing address may be a fault of DNS. But no network lies between two nodes of one host.
        if failure == "unreachable" or (failure == "unknown_address" and host_of(peer) == host_of(self._kernel.name)):
            self.tell(Dialled(peer, runs=False))

    def _lease_changed(self, change: NodeAlive | NodeDead) -> None:
        if not is_visitor(change.node):
            self.tell(change)

    def _perform(self, action: Action) -> None:
        match action:
            case Release():
                self._release()
            case Dial(peer):
                self._kernel.dial(peer, "reminders")
            case Compare():
                self._copy.compare()
            case Remember(members):
                self._copy.note_members(members)
            case Warn(silent):
                log.warning(
                    "the reminders from before this start wait, because %s may have fired them and can't be reached. "
                    "They fire when this node has joined another one, or %d minutes after its start",
                    ", ".join(silent),
                    SILENT_S // 60,
                )
