"""The events, actions and messages of ``Plumtree``.

The notifications of ``hyparview`` are events here as well, and so is its ``PeerLost``.
"""

from __future__ import annotations

from typing import Any, Literal

from msgspec import Struct

from barrel_p2p.overlay.hyparview.events import JoinFailed, Left, PeerDown, PeerLingers, PeerLost, PeerUp
from barrel_p2p.support.machine import StartTimer, TimerFired

# --- messages ---------------------------------------------------------------------------------------------------------


class Gossip(Struct, frozen=True, gc=False):
    """A broadcast.

    Attributes:
        size: About how many bytes the cached broadcast takes. It isn't sent.
        packed: The encoded payload. The cache keeps it in place of the payload, because Python's garbage collector
            regularly walks over all parts of a term. None in simulations.
    """

    id: bytes
    tag: str
    payload: Any
    size: int = 0
    packed: bytes | None = None


class IHave(Struct, frozen=True):
    """The sender has the broadcast ``id``."""

    id: bytes


class Graft(Struct, frozen=True):
    """Send the payload of ``id``, and of all broadcasts to come."""

    id: bytes


class Prune(Struct, frozen=True):
    """From now on, send only the ids of broadcasts."""


Message = Gossip | IHave | Graft | Prune

# --- events -----------------------------------------------------------------------------------------------------------


class MessageReceived(Struct, frozen=True):
    """``peer`` sent ``message``, which ``PlumtreeWire`` has checked."""

    peer: str
    message: Message


class Stopping(Struct, frozen=True):
    """This node is about to close its channels, and will answer no more requests."""


Event = (
    PeerUp | PeerDown | PeerLingers | JoinFailed | Left | PeerLost | Gossip | MessageReceived | Stopping | TimerFired
)
"""A ``Gossip`` is a broadcast of this node, with a ``new_id``. It reaches every node, this one included."""

# --- actions ----------------------------------------------------------------------------------------------------------


class Send(Struct, frozen=True):
    """Send ``message`` to ``peer`` if there is a channel, else drop it."""

    peer: str
    message: Message


class SendPart(Struct, frozen=True):
    """Send ``peer`` the part ``id`` of a bundle, as a broadcast of its own."""

    peer: str
    bundle: Gossip
    id: bytes


class Deliver(Struct, frozen=True):
    """Give a broadcast to the subscribers of its tag. It came from ``peer``; None if this node made it.

    Attributes:
        delivered: The positions of those parts of a bundle that have come singly before.
    """

    id: bytes
    tag: str
    payload: Any
    peer: str | None
    delivered: frozenset[int] = frozenset()


class Hint(Struct, frozen=True):
    """Tell the membership ``TrafficSeen(peer)``."""

    peer: str


class Missed(Struct, frozen=True):
    """``forgotten``: ``peer`` asked for a broadcast that has left the cache. ``unanswered``: we asked it in vain."""

    peer: str
    reason: Literal["forgotten", "unanswered"]
    count: int = 1  # of broadcasts, which is more for a bundle


Action = Send | SendPart | Deliver | Hint | Missed | StartTimer
