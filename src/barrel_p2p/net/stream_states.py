"""The states of a byte stream's two halves, and their transitions. ``quic_stream.py`` drives them.

An event without an entry in the table leaves its half as it is. With receipts, both halves wait for the peer's answer:
the first thing that arrives of its half accepts or refuses the stream. Without them, a stream counts as accepted.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final


class _Key(Enum):
    """A key of the tables. ``Enum`` hashes in Python, which would be most of the cost of a transition."""

    __hash__ = object.__hash__


class Inbound(_Key):
    """The peer's half. Bytes that have arrived can be read in any state."""

    #: This node has opened the stream, and the peer has neither accepted nor refused it.
    UNACCEPTED = auto()
    #: More bytes may arrive.
    OPEN = auto()
    #: Nothing more will arrive.
    ENDED = auto()


class Outbound(_Key):
    """Our half."""

    #: The program may write.
    OPEN = auto()
    #: The program has closed it. The peer lacks some bytes, or the end.
    CLOSING = auto()
    #: QUIC has acknowledged the end, but the peer may still refuse the stream.
    ACKNOWLEDGED = auto()
    #: The peer has all bytes so far, and takes no more. The program may still close it without an error.
    STOPPED = auto()
    #: It is closed, and the peer has accepted the stream and has all bytes.
    DELIVERED = auto()
    #: The peer misses bytes, or has refused the stream.
    FAILED = auto()
    #: The program has aborted it.
    RESET = auto()


class Event(_Key):
    """The causes of a transition."""

    #: The program has closed our half.
    CLOSED = auto()
    #: The program has tried to write bytes that the peer no longer takes.
    WROTE_IN_VAIN = auto()
    #: The program has reset the stream.
    RESET = auto()
    #: The first byte or the end of the peer's half has arrived. A refusal fails our half before this event.
    ANSWERED = auto()
    #: QUIC has acknowledged all bytes of our half, and its end.
    ACKNOWLEDGED = auto()
    #: The peer or the connection has ended our half, and no byte is missing.
    ENDED_WHOLE = auto()
    #: The peer or the connection has ended our half, and bytes may be missing.
    ENDED_SHORT = auto()
    #: The peer's half was finished, reset, stopped or lost.
    INPUT_ENDED = auto()


INBOUND: Final[Mapping[Inbound, Mapping[Event, Inbound]]] = {
    Inbound.UNACCEPTED: {Event.ANSWERED: Inbound.OPEN, Event.INPUT_ENDED: Inbound.ENDED},
    Inbound.OPEN: {Event.INPUT_ENDED: Inbound.ENDED},
    Inbound.ENDED: {},
}

OUTBOUND: Final[Mapping[Outbound, Mapping[Event, Outbound]]] = {
    Outbound.OPEN: {
        Event.CLOSED: Outbound.CLOSING,
        Event.ENDED_WHOLE: Outbound.STOPPED,
        Event.ENDED_SHORT: Outbound.FAILED,
        Event.RESET: Outbound.RESET,
    },
    Outbound.CLOSING: {
        Event.ACKNOWLEDGED: Outbound.ACKNOWLEDGED,
        Event.ENDED_WHOLE: Outbound.DELIVERED,
        Event.ENDED_SHORT: Outbound.FAILED,
        Event.RESET: Outbound.RESET,
    },
    Outbound.ACKNOWLEDGED: {
        Event.ANSWERED: Outbound.DELIVERED,
        Event.ENDED_WHOLE: Outbound.DELIVERED,
        Event.ENDED_SHORT: Outbound.FAILED,
        Event.RESET: Outbound.RESET,
    },
    Outbound.STOPPED: {
        Event.CLOSED: Outbound.DELIVERED,
        Event.WROTE_IN_VAIN: Outbound.FAILED,
        Event.RESET: Outbound.RESET,
    },
    Outbound.FAILED: {Event.RESET: Outbound.RESET},
    Outbound.DELIVERED: {},
    Outbound.RESET: {},
}

#: Our half has been closed, and waits for the peer.
UNDER_WAY: Final = (Outbound.CLOSING, Outbound.ACKNOWLEDGED)
#: Nothing that the peer does can change our half any more.
SETTLED: Final = (Outbound.STOPPED, Outbound.DELIVERED, Outbound.FAILED, Outbound.RESET)
#: A program that waits for the delivery of our half gets an error.
UNDELIVERED: Final = (Outbound.FAILED, Outbound.RESET)
