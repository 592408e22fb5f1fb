"""What the nodes of a publish/subscribe tell each other. ``wire.py`` has the terms.

Topics: each node spreads its ``Interest``. If it has many topics, that holds only a ``Change``. A node that can't apply
the change sends an ``Ask``, and gets the topics in one ``Piece`` or more.

Messages: a publisher numbers them, and packs them into ``Chunk``s. A ``Frame`` carries chunks to each ``Addressee``,
which answers with an ``Ack``. If a frame was lost, the publisher sends again from the acknowledged number (go-back-N).
That begins a new *round*.
"""

from __future__ import annotations

from typing import Final
from zlib import crc32

from msgspec import Struct

from barrel_p2p.term.types import Atom

KEY_BYTES: Final = 4  # of the hash of a topic. If two topics collide, a node gets messages that it ignores
MAX_TOPICS: Final = 4096  # in one interest
TIME_BYTES: Final = 8  # of the time of one message, a big-endian double
CHUNK_BYTES: Final = 32 << 10  # a chunk is closed at this size
FRAME_BYTES: Final = 128 << 10  # of the chunks of a frame, unless it has only one. A subscriber takes a millisecond

#: One life of a node, from its start to its end: its name and its creation.
Incarnation = tuple[Atom, int]


def key_of(topic: bytes) -> int:
    return crc32(topic)


class Change(Struct, frozen=True, gc=False):
    """How the topics of a node differ from those of the version before, as joined keys."""

    added: bytes = b""
    removed: bytes = b""
    is_known: bool = True


MANY: Final = Change(is_known=False)  # whoever needs the topics must ask for them


class Interest(Struct, frozen=True, gc=False):
    """The topics that have subscribers on one node.

    Attributes:
        version: A greater one replaces it.
        taken_at: When this was true, by the monotonic clock of that node.
        keys: The ``key_of`` each topic, joined. A ``Change`` if there are many. None: all topics.
        border: The node has an Erlang neighbour, which passes no interests on. All nodes then broadcast theirs too.
    """

    incarnation: Incarnation
    version: int
    taken_at: float
    keys: bytes | Change | None
    border: bool = False

    @property
    def size(self) -> int:
        """The bytes of its keys."""
        keys = self.keys
        return len(keys.added) + len(keys.removed) if isinstance(keys, Change) else len(keys or b"")


class Ask(Struct, frozen=True, gc=False):
    """The sender needs the topics of ``incarnation``. It has those of ``version``, or none if that is 0."""

    incarnation: Incarnation
    version: int


class Piece(Struct, frozen=True, gc=False):
    """A part of the joined keys of a version of an ``Interest``, which begins at the byte ``offset``."""

    incarnation: Incarnation
    version: int
    taken_at: float
    offset: int
    keys: bytes
    is_last: bool


class Chunk(Struct, frozen=True, gc=False):
    """Consecutive messages of one publisher on one topic. They are encoded once, for all subscribers.

    Attributes:
        first: The number of the first message. A publisher counts through all its topics.
        times: When each message was published, by the monotonic clock of the publisher.
        data: The encoded list of the encoded messages. Empty: the publisher no longer has them.
    """

    first: int
    topic: bytes
    times: bytes
    data: bytes

    @property
    def count(self) -> int:
        return len(self.times) // TIME_BYTES

    @property
    def end(self) -> int:
        return self.first + self.count

    @property
    def size(self) -> int:
        return len(self.topic) + len(self.times) + len(self.data)


class Addressee(Struct, frozen=True, gc=False):
    """A node that a frame is for.

    Attributes:
        round: The number of the round. An ``Ack`` repeats it, so that one loss begins only one new round.
        after: Where the previous frame for this node ended, or 0 in the first frame of a round. A node whose cursor is
            below that number has missed a frame.
        version, taken_at: Of the ``Interest`` by which the publisher chose the chunks.
    """

    incarnation: Incarnation
    round: int
    after: int
    version: int
    taken_at: float


class Frame(Struct, frozen=True):
    """Chunks in the order of their numbers. A frame without any only asks for an acknowledgement.

    Attributes:
        sent_at: By the monotonic clock of the publisher.
        epoch_ms: The wall time at which that clock showed 0. Nodes of one host have the same.
    """

    publisher: Incarnation
    sent_at: float
    epoch_ms: int
    to: list[Addressee]
    chunks: list[Chunk]


class Ack(Struct, frozen=True, gc=False):
    """``reader`` needs no message below ``cursor`` any more.

    Attributes:
        again: It could not take a frame of ``round``, so the publisher must begin again at ``cursor``.
        hops: How many nodes have passed this on.
    """

    publisher: Incarnation
    reader: Incarnation
    round: int
    cursor: int
    again: bool
    hops: int = 0
