"""Which nodes are alive: all the evidence that one node has.

| evidence | question | who asks |
|---|---|---|
| a lease, until it ends or the node says goodbye | ``alive``, ``nodes``, ``members`` | all services |
| bytes from a neighbour whose heartbeat ``is_late``; they renew its lease | the same | the same |
| the same, for one run of a node | ``has_lease``, ``has_expired`` | global names |
| the time at which a lease ended | ``lease_ended_at`` | the reaper |
| a lost connection or a failed dial | ``lost_at`` | the registry |
| a channel that has ended at a closed port | ``has_ended`` | the roster, publish/subscribe, global names |
| the same, or a dial that has met a closed port | ``has_closed_port`` | entities, global names |
| a heartbeat that came through another node | ``relayed_heartbeat`` | entities |
| the creation of a channel | ``has_restarted`` | the registry |
| the creation of a channel, or else of a heartbeat | ``creation`` | groups |

The answers are opinions: a node that counts as dead may only be cut off. So each service chooses the evidence that it
can afford to act on.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from dataclasses import dataclass
from typing import Any, Final

from barrel_p2p.membership.erlang_leases import TTL_MS, ErlangLeases
from barrel_p2p.membership.lease_table import MAX_NODES
from barrel_p2p.membership.node_leases import NodeLeases
from barrel_p2p.support.bounded import put_newest
from barrel_p2p.term.node_name import is_visitor
from barrel_p2p.term.types import Atom, Pid

MAX_LOST: Final = 1024  # The most lost nodes, and closed ports, that are remembered. The oldest goes first.


@dataclass(eq=False, repr=False)
class MembershipTable:
    """The evidence about other nodes. Only ``Membership`` records it. All times are monotonic seconds."""

    _node: Atom
    _node_leases: NodeLeases
    _erlang_leases: ErlangLeases
    _ticked: float  # the time of the last tick, or of the start
    _channel_creation: Callable[[Atom], int | None]  # of a node to which there is a channel, else None

    def __post_init__(self) -> None:
        self._alive: dict[Atom, None] = {}  # the others; it follows the leases, one change at a time
        self._lease_ends: dict[Atom, float] = {}
        self._lost: dict[Atom, float] = {}
        self._closed_ports: dict[Atom, int] = {}  # with the creation that had the port
        self._closed_dials: dict[Atom, tuple[int, int | None]] = {}  # the creation and its heartbeat; None: it lives
        self._creations: dict[Atom, int | None] = {}  # as last recorded
        self._ran = 0.0  # seconds up to the last tick, without pauses; the next two are times of this clock
        self._grace_until = 0.0
        self._grace: dict[Atom, float] = {}  # of nodes whose leases ended soon after a pause of this node

    # --- questions ----------------------------------------------------------------------------------------------------

    def alive(self, node: Atom) -> bool:
        """Whether a node has a lease. This node always has one."""
        return node in self._alive or node == self._node

    def nodes(self) -> list[Atom]:
        """All living nodes, sorted, with this one."""
        return sorted([self._node, *self._alive])

    def members(self) -> list[Atom]:
        """All living nodes but clients, sorted."""
        return [node for node in self.nodes() if not self.is_client(node)]

    def is_client(self, node: Atom) -> bool:
        """Whether a node is a client or a ``barrel`` command, by its name or by its lease."""
        return is_visitor(node) or self._node_leases.is_command(node)

    @property
    def count(self) -> int:
        """How many nodes are alive, with this one."""
        return len(self._alive) + 1

    def python_nodes(self) -> list[Atom]:
        """The living nodes of this library, sorted, with this one."""
        return self._node_leases.nodes()

    def recent_nodes(self) -> list[Atom]:
        """The ``python_nodes`` that would be alive by this node's ``lease_ms`` too, in any order."""
        return self._node_leases.recent_nodes()

    def runs_erlang(self, node: Atom) -> bool:
        """Whether a living node runs the Erlang library."""
        return self._erlang_leases.alive(node) and not self._node_leases.knows(node)

    def runs_python(self, node: Atom) -> bool:
        """Whether a node runs this library, or did so when its lease ended a short time ago."""
        return self._node_leases.knows(node)

    @property
    def mixed(self) -> bool:
        """Whether a living node runs the Erlang library."""
        return any(self.runs_erlang(node) for node in self._erlang_leases.members())

    def has_lease(self, node: Atom, creation: int) -> bool:
        """Whether this run of a node of this library has a lease."""
        return self._node_leases.creation(node) == creation and self._node_leases.alive(node)

    def has_expired(self, node: Atom, creation: int) -> bool:
        """Whether the lease of this run has ended a short time ago. That of a new run may be yet to come."""
        return self._node_leases.creation(node) == creation and not self._node_leases.alive(node)

    def lease_ended_at(self, node: Atom) -> float | None:
        """When a dead node lost its lease. A node with a wrong clock never has a lease, and may be alive."""
        return self._lease_ends.get(node)

    def lost_at(self, node: Atom) -> float:
        """When this node last lost a peer or failed to reach it. 0 if it has connected or its lease has changed."""
        return self._lost.get(node, 0.0)

    def has_stopped(self, node: Atom) -> bool:
        """Whether a node of this library has ended its lease by a goodbye, a short time ago."""
        return self._node_leases.has_stopped(node)

    def has_ended(self, node: Atom, creation: int) -> bool:
        """Whether the channel to this creation of a node ended at a closed port, and the node hasn't connected since.

        The operating system of a killed node reports that at once, long before the lease ends.
        """
        return self._closed_ports.get(node) == creation

    def has_closed_port(self, node: Atom, creation: int) -> bool:
        """Whether this creation ``has_ended``, or a dial has met a closed port and no heartbeat has come since.

        A node that starts after a kill has only its dial. That is weaker evidence, because the address may be wrong.
        """
        dialled, heartbeat = self._closed_dials.get(node, (None, None))
        return self.has_ended(node, creation) or (dialled == creation and heartbeat is not None)

    def relayed_heartbeat(self, node: Atom) -> int | None:
        """The number of the newest heartbeat of a living node, if another node brought it."""
        return self._node_leases.relayed_heartbeat(node)

    def has_restarted(self, pid: Pid) -> bool:
        """Whether the channel to the node of ``pid`` shows that the node has restarted since the process lived."""
        return self._channel_creation(pid.node) not in (None, pid.creation)

    def creation(self, node: Atom) -> int | None:
        """The creation of a node by its channel, or else by its last heartbeat. None: not known."""
        creation = self._channel_creation(node)
        return self._node_leases.creation(node) if creation is None else creation

    # --- leases -------------------------------------------------------------------------------------------------------

    def since_tick_ms(self, now: float) -> int:
        return round((now - self._ticked) * 1000)

    def record_tick(self, now: float, tick_s: float) -> None:
        """Count the time in which this node ran. A pause counts as one tick."""
        if self._paused(now):
            self._ran += tick_s
            self._grace_until = self._ran + TTL_MS / 1000
        else:
            self._ran += now - self._ticked
        self._ticked = now

    def is_late(self, node: Atom, wall_ms: int) -> bool:
        """Whether a node has a lease, but its next heartbeat is overdue."""
        if self._node_leases.knows(node):
            return self._node_leases.is_late(node)
        return self._erlang_leases.is_late(node, wall_ms)

    def expired(self) -> list[Atom]:
        """The nodes that still count as alive, though their leases have ended."""
        return [node for node in self._alive if not self._has_lease(node)]

    def record_lease(self, node: Atom) -> bool:
        """Count a node as alive if it has a lease. Return whether that is new."""
        if not self._has_lease(node):
            return False
        self._grace.pop(node, None)
        if self.alive(node):
            return False
        self._alive[node] = None
        self._lease_ends.pop(node, None)
        return True

    def record_lease_end(self, node: Atom, now: float) -> bool:
        """Count a node as dead if it has lost its lease. Return whether that is new.

        After a pause this waits for the next heartbeats: the leases of Erlang nodes end by the wall clock, also while
        this node doesn't run. Later pauses don't start the wait again, else a busy node would wait for ever.
        """
        if node not in self._alive or self._has_lease(node) or self._paused(now):
            return False
        if self._ran < self._grace.setdefault(node, self._grace_until):
            return False
        del self._alive[node], self._grace[node]
        put_newest(self._lease_ends, node, now, MAX_NODES)
        return True

    def keep_lease_ends(self, nodes: Container[Atom]) -> None:
        """Forget when the leases of all other nodes ended."""
        self._lease_ends = {node: at for node, at in self._lease_ends.items() if node in nodes}

    def forget_clients(self) -> None:
        """Forget the evidence about clients that have neither a channel nor a remembered lease."""
        tables: tuple[dict[Atom, Any], ...] = (self._lease_ends, self._lost, self._closed_ports, self._creations)
        for table in tables:
            for node in [node for node in table if self.creation(node) is None and is_visitor(node)]:
                del table[node]

    def _has_lease(self, node: Atom) -> bool:
        """Erlang nodes hear of a node of this library for a while after its death, and so do we."""
        if self._node_leases.knows(node):
            return self._node_leases.alive(node)
        return self._erlang_leases.alive(node)

    def _paused(self, now: float) -> bool:
        """Whether this node did not run for a while before ``now``, and has not ticked since."""
        return (now - self._ticked) * 1000 > self._node_leases.max_tick_ms

    # --- connections --------------------------------------------------------------------------------------------------

    def record_loss(self, node: Atom, now: float) -> list[Atom]:
        """Return the nodes whose ``lost_at`` has changed."""
        return [*put_newest(self._lost, node, now, MAX_LOST), node]

    def clear_loss(self, node: Atom) -> bool:
        return self._lost.pop(node, None) is not None

    def record_closed_port(self, node: Atom, creation: int) -> None:
        put_newest(self._closed_ports, node, creation, MAX_LOST)

    def clear_closed_port(self, node: Atom) -> bool:
        return (self._closed_ports.pop(node, None), self._closed_dials.pop(node, None)) != (None, None)

    def record_closed_dial(self, node: Atom) -> bool:
        """Return whether that is new. Only the first dial to a creation counts, else a wrong address would flap."""
        creation = self._node_leases.creation(node)
        if creation is None or not self.alive(node) or self._closed_dials.get(node, (None,))[0] == creation:
            return False
        put_newest(self._closed_dials, node, (creation, self._node_leases.heartbeat(node)), MAX_LOST)
        return True

    def review_closed_dials(self) -> list[Atom]:
        """Return the nodes whose heartbeats have proved a closed dial wrong. Forget the dials to dead nodes."""
        dials = self._closed_dials = {node: dial for node, dial in self._closed_dials.items() if self.alive(node)}
        wrong = [node for node, (_, then) in dials.items() if then not in (None, self._node_leases.heartbeat(node))]
        dials.update({node: (dials[node][0], None) for node in wrong})
        return wrong

    def record_creation(self, node: Atom) -> bool:
        """Return whether ``creation`` may have changed since the last call."""
        creation = self.creation(node)
        changed = node not in self._creations or self._creations[node] != creation
        put_newest(self._creations, node, creation, MAX_NODES)
        return changed
