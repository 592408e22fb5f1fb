"""The record that a node keeps of each other node, and the event that reports its changes.

A record is an opinion: a node that counts as dead may only be cut off. So only speed and availability rest on it.
Services read it, and follow three rules:

1. Nobody waits for a node that counts as dead, even if its connection is open.
2. Nobody waits twice for a silent path. Services go around it until it answers again.
3. Only responsive members carry the overlay.

Five properties of ``Peer`` suggest that a node is gone, even before its lease ends:

==========================  =========================================  ===============================================
property                    evidence                                   use it to
==========================  =========================================  ===============================================
``was_killed``              its channel ended at a closed port         drop its messages or names
``may_have_wrong_address``  only a dial met a member's closed port     keep counting on its data
``has_closed_port``         either of the two above                    move work, where a wrong guess is cheap
``is_not_listening``        the last dial met a closed port            judge a node without a lease, or over TCP
``has_exited``              ``is_not_listening``, or ``State.ENDED``   tell a node that has ended from one cut off
==========================  =========================================  ===============================================

``has_exited`` doesn't include ``was_killed``. ``MembershipTable.is_gone`` combines ``has_closed_port`` with the lease.

The model is the ``nodeState`` of HashiCorp's memberlist.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import Literal

from msgspec import Struct

from barrel_p2p.membership.lease_table import NodeAlive, NodeDead, NodeRestarted
from barrel_p2p.term.types import Atom

#: Why a dial has failed: nobody listens, nothing came back, the name has no address, the node has too many handshakes,
#: or it refuses this node.
DialFailure = Literal["closed", "silent", "no_address", "busy", "refuses"]
Library = Literal["python", "erlang"]


class State(Enum):
    """What the lease of a node says."""

    UNKNOWN = auto()  # It has had no lease here. It may be joining, or be no part of the cluster.
    ALIVE = auto()
    DEAD = auto()  # Its lease has run out. It may return.
    ENDED = auto()  # It has sent a stop notice, or a later incarnation has appeared.


class PathState(Enum):
    """The direct way from this node to another one. Other nodes may have other evidence."""

    ANSWERS = auto()  # Nothing speaks against it. It may never have been used.
    SILENT = auto()  # A probe or a dial has failed, and nothing has arrived since.
    CLOSED = auto()  # The channel has ended at a closed port. A killed node's host reports that at once.
    DIALLED_CLOSED = auto()  # A dial has met a closed port. The address may be wrong, which a heartbeat would show.


class Peer(Struct, frozen=True, gc=False):
    """What this node knows of one node.

    Attributes:
        is_client: It is a client or a ``barrel`` command. It owns no keys, has no vote, and is a leaf of the overlay.
        library: Which kind of lease it has, or had a short time ago.
        creation: Its latest known incarnation: that of its channel, or else that of its lease.
        lease_creation: The incarnation that sent the last heartbeat. A node that restarts quickly connects before it
            renews the lease of its name, and so never counts as dead.
        dial_failure: Why the last dial failed, unless the node has connected since.
        lost_at: When a connection or a dial last failed, in monotonic seconds. 0 if the node has connected since, or
            its lease has begun or ended.
        known_since: When this node first heard of the incarnation ``creation``, in monotonic seconds. The incarnation
            is no younger.
    """

    name: Atom
    is_client: bool = False
    library: Library | None = None
    creation: int | None = None
    lease_creation: int | None = None
    state: State = State.UNKNOWN
    path: PathState = PathState.ANSWERS
    is_connected: bool = False
    dial_failure: DialFailure | None = None
    lost_at: float = 0.0
    known_since: float = 0.0

    @property
    def is_alive(self) -> bool:
        return self.state is State.ALIVE

    @property
    def is_member(self) -> bool:
        return self.is_alive and not self.is_client

    @property
    def runs_erlang(self) -> bool:
        return self.is_alive and self.library == "erlang"

    @property
    def is_responsive(self) -> bool:
        """Whether it makes sense to wait for a direct answer."""
        return self.path is PathState.ANSWERS and self.state in (State.ALIVE, State.UNKNOWN)

    # The next properties tell before its lease ends that a node is gone. They differ in what a wrong guess may cost.

    @property
    def was_killed(self) -> bool:
        """Its channel has ended at a closed port. Use this where a wrong guess would drop messages or names."""
        return self.path is PathState.CLOSED

    @property
    def may_have_wrong_address(self) -> bool:
        """Only a dial has found its port closed. Its data must not count as lost for that."""
        return self.path is PathState.DIALLED_CLOSED

    @property
    def has_closed_port(self) -> bool:
        """Use this where a wrong guess only moves work. The next heartbeat corrects it."""
        return self.was_killed or self.may_have_wrong_address

    @property
    def is_not_listening(self) -> bool:
        """The last dial has met a closed port. Unlike the others, this also applies without a lease, and over TCP."""
        return self.dial_failure == "closed"

    @property
    def has_exited(self) -> bool:
        """It has stopped, or doesn't listen. So it is not just cut off."""
        return self.state is State.ENDED or self.is_not_listening

    def of_incarnation(self, creation: int) -> Peer:
        """The record as it applies to one incarnation of the node, such as that of a pid."""
        if creation == self.creation:
            return self
        if self.is_connected:
            return Peer(self.name, self.is_client, self.library, creation, state=State.ENDED)
        # Creations have no order, so this may also be a later incarnation whose first heartbeat is under way.
        path = PathState.ANSWERS if self.path is PathState.ANSWERS else PathState.SILENT
        return Peer(self.name, self.is_client, self.library, creation, path=path)

    def has_restarted_since(self, creation: int) -> bool:
        """Whether the channel to the node belongs to another incarnation."""
        return self.is_connected and creation != self.creation

    def has_lease(self, creation: int) -> bool:
        """Whether this very incarnation of a Python node renews the lease."""
        return self.is_alive and self.lease_creation == creation


class PeerChanged(Struct, frozen=True):
    """The record of a node has changed."""

    before: Peer
    after: Peer

    @property
    def node(self) -> Atom:
        return self.after.name

    @property
    def has_arrived(self) -> bool:
        """Whether the node has got a lease, or a new incarnation has taken the lease over."""
        is_new = not self.before.is_alive or self.before.lease_creation != self.after.lease_creation
        return self.after.is_alive and is_new

    @property
    def lease(self) -> NodeAlive | NodeDead | None:
        """The beginning or the end of the node's lease, if that is among the changes."""
        if self.before.is_alive == self.after.is_alive:
            return None
        if self.after.is_alive:
            return NodeAlive(self.node)
        return NodeDead(self.node)

    @property
    def incarnation_change(self) -> NodeAlive | NodeDead | NodeRestarted | None:
        """The beginning or the end of the lease, or its passing to a new incarnation."""
        return self.lease or (NodeRestarted(self.node) if self.has_arrived else None)


Watcher = Callable[[PeerChanged], None]


class OnLease(Struct, frozen=True):
    """A ``Watcher`` for a service that only cares when a lease begins or ends."""

    callback: Callable[[NodeAlive | NodeDead], object]

    def __call__(self, change: PeerChanged) -> None:
        lease = change.lease
        if lease is not None:
            self.callback(lease)


class OnIncarnation(Struct, frozen=True):
    """A ``Watcher`` for a table whose entries end with the incarnation of their node."""

    callback: Callable[[NodeAlive | NodeDead | NodeRestarted], object]

    def __call__(self, change: PeerChanged) -> None:
        event = change.incarnation_change
        if event is not None:
            self.callback(event)
