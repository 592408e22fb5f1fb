"""How large a message to a peer may be. The sender refuses what the receiver would, so no connection is lost for it.

``max_message`` limits the messages of users, and the lower value of two nodes holds for both. The library's services
carry values that have limits of their own, to nodes that the writer may not know yet. So every node accepts
``MIN_ACCEPTED`` bytes whatever its option says, and services may send as much.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from barrel_p2p._native import ServiceMessage as ServiceMessage
from barrel_p2p.distribution.announcement import Announcement
from barrel_p2p.errors import MessageTooLarge
from barrel_p2p.options import MIN_ACCEPTED, MIN_MESSAGE

HEADER: Final = 19  # bytes of a frame before its terms, as in rust/src/py/limits.rs
ENVELOPE: Final = 4096  # bytes of a message beside its content: names of nodes and services, stamps, cached atoms
UNCOUNTED: Final = 512 << 10  # bytes of a header with its atoms and of a control term, which a peer may not count


class Limit(NamedTuple):
    """A limit in bytes, and its name in error messages."""

    bytes: int
    name: str

    def check(self, size: int) -> None:
        if size > self.bytes:
            raise MessageTooLarge(f"a message of {size} bytes exceeds {self.name}")


class Limits(NamedTuple):
    """For messages of users, and for those in a ``ServiceMessage``."""

    user: Limit
    service: Limit


def own_limits(max_message: int) -> Limits:
    return _with_services(Limit(max_message, f"max_message={max_message}"))


def limits_with(peer: str, announcement: Announcement | None, max_message: int) -> Limits:
    """The limits of what this node sends to a peer. ``announcement`` is None for an Erlang node, which has no limit."""
    ours = own_limits(max_message)
    if announcement is None or announcement.max_message is None:
        return ours
    theirs = max(announcement.max_message, MIN_MESSAGE)
    return ours if theirs >= max_message else _with_services(Limit(theirs, f"max_message={theirs} of {peer}"))


def largest_frame(max_message: int) -> int:
    """The most bytes that this node takes in one message."""
    return max(max_message, MIN_ACCEPTED) + UNCOUNTED


def _with_services(user: Limit) -> Limits:
    if user.bytes >= MIN_ACCEPTED:
        return Limits(user, user)
    return Limits(user, Limit(MIN_ACCEPTED, f"both {user.name} and the {MIN_ACCEPTED} bytes that every node accepts"))
