"""The events, actions and messages of ``HyParView``. Peers are node names.

The *active view* has a node's few neighbours. A *leaf* is a further neighbour, a client or a silent member, on which
nobody relies. The messages are those of the Erlang library without their sender, which is always the peer at the other
end of the channel.
"""

from __future__ import annotations

from math import inf
from typing import Literal

from msgspec import Struct

from barrel_p2p.support.machine import StartTimer, StopTimer, TimerFired

Kind = Literal["python", "erlang"]
"""The library that a peer runs. A Python node says so in the handshake."""

Timer = Literal["reserved", "shuffle", "contact", "fill", "pending"]
"""The timers of the machine, at most one of each."""

DownReason = Literal["graceful", "dropped", "nodedown"]
"""Why a peer left the active view: it dropped us or left, we needed its place, or its channel is gone. The words are
those of the Erlang library."""

# --- messages ---------------------------------------------------------------------------------------------------------


class Join(Struct, frozen=True):
    """The sender is new. It has added the receiver to its active view."""


class ForwardJoin(Struct, frozen=True):
    """A random walk that finds neighbours for the new node ``joiner``. ``ttl`` hops are left."""

    joiner: str
    ttl: int


class Disconnect(Struct, frozen=True):
    """The sender has removed the receiver from its active view."""


class Neighbor(Struct, frozen=True):
    """The sender asks to be in the receiver's active view. ``high``: it has no neighbour, and must be accepted."""

    high: bool


class NeighborReply(Struct, frozen=True):
    """The reply to ``Neighbor``. ``accept``: the sender has added the receiver to its active view."""

    accept: bool


class Shuffle(Struct, frozen=True):
    """Some nodes that the sender knows. It is forwarded for ``ttl`` more hops."""

    ttl: int
    peers: tuple[str, ...]


class ShuffleReply(Struct, frozen=True):
    """Some nodes that the sender knows, in return for a ``Shuffle`` or for the place in its active view."""

    peers: tuple[str, ...]


Message = Join | ForwardJoin | Disconnect | Neighbor | NeighborReply | Shuffle | ShuffleReply

# --- events -----------------------------------------------------------------------------------------------------------


class Started(Struct, frozen=True):
    """The node is up. This is the first event."""


class JoinRequested(Struct, frozen=True):
    """The user wants to join the overlay through ``peer``.

    The outcome is ``JoinFailed``, or ``PeerUp`` of ``peer`` or of another node: a full Erlang contact leads to others.
    """

    peer: str


class LinkRequested(Struct, frozen=True):
    """``peer`` answers, but is in another cluster. It shall become a neighbour, unless this node has left."""

    peer: str


class PeerIsolated(Struct, frozen=True):
    """``peer`` is a connected Erlang member that has lost its way to our overlay, and won't look for a new one."""

    peer: str


class PeerConnected(Struct, frozen=True):
    """There is a channel to ``peer``, whoever opened it. This comes before any message on the channel."""

    peer: str
    kind: Kind = "python"
    is_client: bool = False


class ContactsFound(Struct, frozen=True):
    """A lookup of ``contact_nodes`` returned these nodes. Those in ``later`` wait their turn, as DNS asks."""

    peers: tuple[str, ...]
    later: tuple[str, ...] = ()


class ConnectFailed(Struct, frozen=True):
    """No channel to ``peer`` could be made."""

    peer: str


class PeerLost(Struct, frozen=True):
    """The channel to ``peer`` is gone."""

    peer: str


class PathChanged(Struct, frozen=True):
    """The channel to ``peer`` has fallen silent, or answers again. A silent peer keeps its place for ``reserve_s``."""

    peer: str
    answers: bool
    reserve_s: float = 0.0


class PeerLeft(Struct, frozen=True):
    """``peer`` has called ``leave``. It may turn up in another cluster."""

    peer: str


class PeerReturned(Struct, frozen=True):
    """``peer`` has got a new lease, so it is in this cluster."""

    peer: str


class MessageReceived(Struct, frozen=True):
    """``peer`` sent ``message``, which ``HyParViewWire`` has checked."""

    peer: str
    message: Message


class TrafficSeen(Struct, frozen=True):
    """A broadcast or a heartbeat came from ``peer``. We may be in its active view, or it may have room for us."""

    peer: str


class LeaveRequested(Struct, frozen=True):
    """The user wants to leave the overlay."""


Event = (
    Started | JoinRequested | ContactsFound | PeerConnected | ConnectFailed | PeerLost | MessageReceived | TrafficSeen
    | PathChanged | PeerLeft | PeerReturned | PeerIsolated | LinkRequested | TimerFired | LeaveRequested
)  # fmt: skip

# --- notifications ----------------------------------------------------------------------------------------------------


class PeerUp(Struct, frozen=True):
    """``peer`` is a neighbour now: in the active view, or as a leaf.

    ``known_since`` is the earliest time at which the peer is known to have run. The driver of ``Plumtree`` sets it.
    """

    peer: str
    kind: Kind = "python"
    is_client: bool = False
    known_since: float = -inf


class PeerDown(Struct, frozen=True):
    """``peer`` is no longer a neighbour, not even a leaf."""

    peer: str
    reason: DownReason


class PeerLingers(Struct, frozen=True):
    """The Erlang node ``peer`` has us in its active view, although we don't have it in ours.

    Either we dropped it without telling it, because DISCONNECT would make it forget its views, or it added us without
    asking. The channel stays, and the broadcast treats it as a lazy peer.
    """

    peer: str


class JoinFailed(Struct, frozen=True):
    """The node could not join through ``peer``. ``why`` is for people."""

    peer: str
    why: str


class Left(Struct, frozen=True):
    """This node has left, and the active view is empty. No ``PeerDown`` comes with it."""


Notification = PeerUp | PeerDown | PeerLingers | JoinFailed | Left

# --- actions ----------------------------------------------------------------------------------------------------------


class Connect(Struct, frozen=True):
    """Open a channel to ``peer``. The next event is ``PeerConnected`` or ``ConnectFailed``."""

    peer: str


class Send(Struct, frozen=True):
    """Send ``message`` to ``peer`` if there is a channel, else drop it."""

    peer: str
    message: Message


class Release(Struct, frozen=True):
    """The membership no longer needs the channel to ``peer``. Others may still use it.

    ``close``: close it anyway, after all messages were sent. This tells an Erlang node that we have left.
    """

    peer: str
    close: bool = False


class Notify(Struct, frozen=True):
    """Tell the broadcast and the subscribers of ``event``. The broadcast needs the notifications in this order."""

    event: Notification


class Follow(Struct, frozen=True):
    """Get the broadcasts of the Erlang node ``peer``, which has no place for this client."""

    peer: str


Action = Connect | Send | Release | Follow | StartTimer | StopTimer | Notify
