"""The events and actions of ``Joining``. Peers are node names."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from barrel_p2p.options import Address
from barrel_p2p.support.machine import StartTimer, TimerFired

Failure = Literal["closed", "silent", "busy", "refuses"]
"""Why a dial failed: nobody listens on the port, nothing answered, the peer had no time, or it doesn't let us in."""


class FormerMember(Struct, frozen=True):
    """A node that a seed remembers over a restart, and where it listened, if that is known.

    ``has_said_goodbye``: it has stopped since, and has no data that its cluster lacks.
    """

    name: str
    address: Address | None = None
    has_said_goodbye: bool = False


# --- events -----------------------------------------------------------------------------------------------------------


class Started(Struct, frozen=True):
    """The node is up. This is the first event.

    ``pinned`` are the former peers of a seed that knows only their names. It waits ``wait`` seconds for one of them.
    """

    former: tuple[FormerMember, ...] = ()
    pinned: tuple[str, ...] = ()
    wait: float = 0.0


class ContactsFound(Struct, frozen=True):
    """A lookup of ``contact_nodes`` returned ``peers``. Those in ``members`` are in our cluster already.

    DNS has failed for the entries in ``unanswered``.
    """

    peers: tuple[str, ...]
    members: tuple[str, ...] = ()
    unanswered: tuple[str, ...] = ()


class Answered(Struct, frozen=True):
    """There is a channel to ``peer``."""

    peer: str


class DialFailed(Struct, frozen=True):
    peer: str
    failure: Failure


class MemberUp(Struct, frozen=True):
    """``peer`` is in our cluster. It isn't a client."""

    peer: str


class MemberLeft(Struct, frozen=True):
    """``peer`` has called ``leave``. It may be in another cluster by the next start."""

    peer: str


class SaidGoodbye(Struct, frozen=True):
    """``peer`` stops, and has delivered its writes."""

    peer: str


class MemberDown(Struct, frozen=True):
    """The lease of ``peer`` has ended."""

    peer: str


class NeighbourUp(Struct, frozen=True):
    """A member became a neighbour, so we know where it listens."""

    member: FormerMember


class Moved(Struct, frozen=True):
    """The program has left the cluster, or has joined one while this node was alone. It finds its own way."""

    left: bool


Event = (
    Started
    | ContactsFound
    | Answered
    | DialFailed
    | MemberUp
    | MemberDown
    | MemberLeft
    | SaidGoodbye
    | NeighbourUp
    | Moved
    | TimerFired
)

# --- actions ----------------------------------------------------------------------------------------------------------


class LookUp(Struct, frozen=True):
    """Look up the contacts. The answer is ``ContactsFound``."""


class Dial(Struct, frozen=True):
    """Connect to ``peer``, which listened on ``address`` once. The answer is ``Answered`` or ``DialFailed``."""

    peer: str
    address: Address | None = None


class Link(Struct, frozen=True):
    """Make ``peer`` a neighbour. This merges its cluster with ours."""

    peer: str


class Release(Struct, frozen=True):
    """We dialled ``peer``, and need neither its channel nor its former address any more."""

    peer: str


class Save(Struct, frozen=True):
    """Replace the former members on the disk."""

    former: tuple[FormerMember, ...]


class Ready(Struct, frozen=True):
    """The node is ready, for good. ``dead`` are its contacts if none of them runs."""

    dead: tuple[str, ...] = ()


Action = LookUp | Dial | Link | Release | Save | Ready | StartTimer
