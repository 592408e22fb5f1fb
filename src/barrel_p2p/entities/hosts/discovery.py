"""Host discovery: a new host knows the others before it starts anything.

The registry tells every node who hosts a kind. But its updates can be some milliseconds late, and meanwhile a new host
could start a key that runs elsewhere. So a new host first asks the living nodes which hosts they know::

    {hosts, Number}                              whom do you know?
    {hosts, Number, #{Kind => [{Node, Creation}]}}   these

If the cluster has a final id, the answer also has it as a kind without hosts, ``/Id``. No real kind has such a name.

A node that has just joined a cluster first waits until it knows the other nodes. Then it offers its service, and asks.
If two hosts begin at the same time, at least one of them hears of the other. A host that was alone and gets its first
neighbour asks that one.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Mapping
from math import inf
from typing import Any, Final

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.arbiter_events import DownReason
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.wire import ENTITIES, MAX_HOSTS
from barrel_p2p.membership.joining.machine import is_seed
from barrel_p2p.membership.lease_table import NodeAlive, NodeDead
from barrel_p2p.membership.peer import OnLease
from barrel_p2p.membership.service import Membership
from barrel_p2p.overlay.hyparview.events import Notification, PeerUp
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.storage.embedded.known import KnownKinds
from barrel_p2p.support.clock import Timers
from barrel_p2p.term.types import Atom

HOSTS: Final = Atom("hosts")
ANSWER_S: Final = 1.0  # After this timeout, the registry knows the hosts as well.
JOIN_S: Final = 3.0  # How long a node with contacts waits for its first neighbour.
SETTLE_S: Final = 1.0  # How long a node then waits to hear of the other members. That allows a few broadcasts.
REPORT_TTL_S: Final = 5.0  # How long a peer's list of hosts is trusted. By then the registry has them.
MAX_ASKED: Final = 64  # The most nodes that are asked for hosts. In a larger cluster, a sample is enough.
MAX_KINDS: Final = 1000  # The most kinds accepted from one node. Programs have only a few.

Known = Mapping[str, list[tuple[Atom, int]]]


class HostDiscovery(PeerListener):
    """Asks other nodes for the hosts that they know, and answers their questions.

    Args:
        known: Returns the hosts that this node knows, for others.
        kinds: Has the id of this node's cluster.
        changed: Called when ``is_complete`` or the reported hosts have changed.

    Attributes:
        is_complete: This node has heard from all nodes that it asked.
    """

    def __init__(
        self,
        context: ServiceContext,
        overlay: Overlay,
        membership: Membership,
        known: Callable[[], Known],
        kinds: KnownKinds,
        changed: Callable[[], None],
    ) -> None:
        self._context = context
        self._overlay = overlay
        self._membership = membership
        self._is_seed = is_seed(context.name, context.options.contact_nodes)
        self._known = known
        self._kinds = kinds
        self._changed = changed
        self._number = 0
        self._start = self._met = self._context.now()  # the start, and the first neighbour
        self._waits_for: dict[Atom, None] = {}  # until they answer, or the search ends
        self._reported: dict[str, dict[Atom, int]] = {}
        self._timers = Timers(context)
        self.is_complete = True
        overlay.listen(self._overlay_changed)
        context.listen(self)
        membership.watch(OnLease(self._membership_changed))

    def reported(self, kind: str) -> dict[Atom, int]:
        """Hosts that others have told of, and their creations."""
        return self._reported.get(kind, {}).copy()

    def wait(self) -> float:
        """For how many seconds this node may not know the others yet."""
        if self._overlay.linked:
            return self._met + SETTLE_S - self._context.now()
        return 0.0 if self._is_seed else self._start + JOIN_S - self._context.now()

    def record_all_met(self) -> None:
        """The test kit has seen that this node knows all members."""
        self._met = -inf

    def ask_all(self) -> None:
        """Ask the living nodes."""
        channels = self._context.channels.values()
        known = dict.fromkeys([channel.name for channel in channels if channel.is_python])
        known |= dict.fromkeys(self._membership.table.python_nodes())
        self._ask([node for node in known if node != self._context.name][:MAX_ASKED])

    def _ask(self, nodes: Iterable[Atom]) -> None:
        self._number += 1
        self._waits_for = dict.fromkeys(nodes)
        self.is_complete = not self._waits_for
        self._timers.cancel("answers")
        if not self.is_complete:
            self._timers.start("answers", ANSWER_S, self._complete)
        for node in list(self._waits_for):
            self._context.send(node, ENTITIES, (HOSTS, self._number), dial=True)
        self._changed()

    def _complete(self) -> None:
        self._timers.cancel("answers")
        self._waits_for.clear()
        self.is_complete = True
        self._changed()

    def _overlay_changed(self, what: Notification) -> None:
        if isinstance(what, PeerUp) and self._overlay.is_first(what):
            self._met = self._context.now()
            if what.kind == "python":
                self._ask([Atom(what.peer)])

    def heard(self, peer: Atom, term: Any) -> None:
        """A node asks, or answers."""
        match term:
            case (_, int() as number):
                answer = dict(self._known())
                if final_id := self._kinds.cluster.final_value:
                    answer[f"/{final_id}"] = []
                self._context.send(peer, ENTITIES, (HOSTS, number, answer), dial=True)
            case (_, int() as number, dict() as known) if number == self._number and peer in self._waits_for:
                ids = [kind[1:] for kind in known if isinstance(kind, str) and kind.startswith("/")]
                of_ours = {} if any(map(self._kinds.may_be_foreign, ids)) else known
                for kind, hosts in itertools.islice(of_ours.items(), MAX_KINDS):
                    self._reported.setdefault(kind, {}).update(_hosts_in(hosts))
                self._timers.start("forget", REPORT_TTL_S, self._forget)
                self._answered(peer)

    def _membership_changed(self, change: NodeAlive | NodeDead) -> None:
        if isinstance(change, NodeDead):
            dropped = [hosts.pop(change.node, None) for hosts in self._reported.values()]
            if any(dropped):
                self._changed()

    def _answered(self, peer: Atom) -> None:
        if peer in self._waits_for:
            del self._waits_for[peer]
            if not self._waits_for:
                self._complete()

    def _forget(self) -> None:
        self._reported.clear()
        self._changed()

    def peer_down(self, channel: Channel, reason: DownReason, *, lost: bool) -> None:
        self._answered(channel.name)

    def peer_unreachable(self, peer: Atom) -> None:
        self._answered(peer)

    def stop(self) -> None:
        self._timers.close()


def _hosts_in(term: Any) -> list[tuple[Atom, int]]:
    """The well-formed hosts in a term of another node."""
    if term.__class__ is not list:
        return []
    return [(host[0], host[1]) for host in term[:MAX_HOSTS] if _is_host(host)]


def _is_host(term: Any) -> bool:
    return term.__class__ is tuple and len(term) == 2 and term[0].__class__ is Atom and term[1].__class__ is int
