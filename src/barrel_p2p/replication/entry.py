"""One entry of a replicated map, and the rule by which two entries of a key merge.

An entry is live or a tombstone. A live entry has a value and its *dots*, each of which is a node that wrote the key and
the stamp of its write. A tombstone has only a stamp. The last writer wins, as in the Erlang library. Of two entries the
greater one wins, by these criteria in turn:

    stamp, live above tombstone, node name, encoding of the value

So a merge is commutative, associative and idempotent. Two values with the same dot come only from a faulty node. Then
the last criterion decides, whereas the Erlang library takes the value that arrived last.

An entry keeps the greatest dot of each node, which is enough to find the same winner. The winner's dot is in the entry
itself, and most entries have no other. The other dots only tell who else wrote the key since it was last removed.
Writers get new names at each deploy, so an entry forgets the dots that are over a day older than the winner. It always
keeps the latest of them, because ``prune_on_peer_down`` spares a key that a second node has written.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from operator import attrgetter
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from barrel_p2p.replication.hlc import DAY, to_term
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.keys import canonical, is_same, term_key
from barrel_p2p.term.size import weigh
from barrel_p2p.term.stored import decode_to_pass_on
from barrel_p2p.term.types import Atom

MAX_NODES: Final = 64  # dots that an entry keeps; hardly ever do more nodes share a key
BUCKETS: Final = 1024  # of keys, by the upper 10 bits of the key's hash
BUCKET_SHIFT: Final = 54
OVERHEAD_BYTES: Final = 240  # of an entry and its places in the tables, beside its key and value
MIN_RUN: Final = 8  # entries. Fewer are quicker one by one.
UNREAD: Final = object()  # in place of a view

_codec: Final = Codec(exact_empty_str=True, max_bytes=(1 << 32) - 1)

#: With ``map``, these take a column out of many entries without a loop in Python.
key_of, index_of, value_of, node_of, stamp_of, more_of, bytes_of = map(
    attrgetter, ("key", "index", "value", "node", "stamp", "more", "size")
)


class Entry(Struct, eq=False, gc=False):
    """An entry, which nobody changes once it is in a map.

    The garbage collector needn't know entries, because none is in a cycle. A collection used to block the event loop
    for a second if there were a million.

    Attributes:
        index: The ``term_key`` of ``key``.
        node, stamp: The winning dot. A tombstone has no node.
        more: The dots of other nodes, if there are any.
        digest: 64 bits for this version of the key, equal on every node. The upper bits tell the key's bucket. ``more``
            doesn't count, because it may differ between replicas that agree. The map sets the digest if it is 0.
        size: About how many bytes the entry takes in memory. The map sets it, unless it was measured before.
        encoded: The bytes of the encoded key and value, if they were measured and are small. Otherwise 0.
    """

    key: Any
    index: Hashable
    value: Any
    node: Atom | None
    stamp: int
    more: dict[Atom, int] | None = None
    digest: int = 0
    size: int = 0
    encoded: int = 0

    @property
    def live(self) -> bool:
        return self.node is not None

    @property
    def content(self) -> Any:
        """The value in the form that its table takes and sends."""
        return self.value

    def dots(self) -> dict[Atom, int]:
        """The greatest stamp of the winner, and of each other writer that the entry remembers."""
        if self.node is None:
            return {}
        return {self.node: self.stamp, **self.more} if self.more else {self.node: self.stamp}

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Entry):
            return NotImplemented
        mine, theirs = (self.index, self.stamp, self.dots()), (other.index, other.stamp, other.dots())
        return mine == theirs and is_same(self.content, other.content)

    __hash__ = None  # type: ignore[assignment]  # the value may be anything

    def __repr__(self) -> str:
        if self.node is None:
            return f"Tombstone({self.key!r}, {self.stamp >> 32}.{self.stamp & 0xFFFFFFFF})"
        return f"Entry({self.key!r}, {self.content!r:.80}, {self.dots()!r})"


class Packed(Entry):
    """A live entry that holds its value encoded, as those of a program's maps do.

    So no class of the program runs when the entry is merged, sent or stored. Its readers, in any thread, fill in the
    last two attributes. Take the encoding from ``content``, because ``value`` is None after ``hold_only``.

    Attributes:
        view: The read-only object that all readers share, or ``UNREAD``.
        unknown_fields: The fields that a read has found, and that this node's classes lack.
    """

    view: Any = UNREAD
    unknown_fields: tuple[str, ...] = ()

    @property
    def content(self) -> bytes:
        return self.value or _codec.encode(self.view)

    def hold_only(self, view: bytes | str) -> None:
        """Keep a view in place of the encoding, which is a mere copy of it."""
        self.view = view
        self.value = None  # This comes last, because other threads read too.


def live_entry(key: Any, value: Any, node: Atom, stamp: int) -> Entry:
    return Entry(key, term_key(key), value, node, stamp)


def tombstone(key: Any, stamp: int) -> Entry:
    """Removes the values of the key whose stamps are smaller."""
    return Entry(key, term_key(key), None, None, stamp)


def is_run(entries: Sequence[Entry]) -> bool:
    """Whether these are many small values of one writer, without other dots. Most entries arrive in such *runs*.

    A run is checked, merged and indexed in bulk. Each of these steps declines what it can't do, and leaves that to the
    general rule, which gives the same result.
    """
    if len(entries) < MIN_RUN or entries[0].node is None:
        return False
    return len(set(map(node_of, entries))) == 1 and all(map(bytes_of, entries)) and not any(map(more_of, entries))


def dots_term(dots: Mapping[Atom, int]) -> dict[tuple[Atom, Any], bool]:
    """``#{{Node, Timestamp} => true}``."""
    return {(node, to_term(stamp)): True for node, stamp in dots.items()}


def size_of(key: Any, value: Any) -> int:
    """About how many bytes an entry takes in memory."""
    return OVERHEAD_BYTES + weigh((key, value))


def join(mine: Entry, other: Entry) -> Entry:
    """Merge two entries of one key. Returns ``mine`` itself if nothing changes."""
    if mine.node is None:
        if other.node is None:
            return other if other.stamp > mine.stamp else mine
        return other if other.stamp >= mine.stamp else mine
    if other.node is None:
        return other if other.stamp > mine.stamp else mine
    # Most keys have one writer.
    if other.node == mine.node and other.stamp > mine.stamp and mine.more is None and other.more is None:
        return replace(other, key=mine.key, index=mine.index)
    if other.stamp == mine.stamp and other.node == mine.node:
        winner = other if _greater(other, mine) else mine
        if winner is mine and other.more is None:
            return mine
    else:
        winner = other if (other.stamp, other.node) > (mine.stamp, mine.node) else mine
    dots = mine.dots()
    for node, stamp in other.dots().items():
        if stamp > dots.get(node, -1):
            dots[node] = stamp
    assert winner.node is not None
    del dots[winner.node]
    more = keep_recent(dots, winner.stamp) or None
    if winner is mine and more == mine.more:
        return mine
    return replace(winner, key=mine.key, index=mine.index, more=more)


def put_over(mine: Entry | None, key: Any, value: Any, node: Atom, stamp: int) -> Entry:
    """The entry after ``node`` put a value with a stamp above ``mine``."""
    if mine is None:
        return live_entry(key, value, node, stamp)
    return join(mine, Entry(mine.key, mine.index, value, node, stamp))


def keep_recent(others: dict[Atom, int], winner: int) -> dict[Atom, int]:
    """Return the dots that an entry keeps beside that of the winner, whose stamp is ``winner``."""
    oldest = winner - DAY
    if len(others) <= 1 or (len(others) < MAX_NODES and min(others.values()) >= oldest):
        return others
    latest, *earlier = sorted(others.items(), key=lambda dot: (dot[1], dot[0]), reverse=True)[: MAX_NODES - 1]
    return dict([latest, *(dot for dot in earlier if dot[1] >= oldest)])


def _greater(one: Entry, other: Entry) -> bool:
    """Whether the value of ``one`` wins over that of ``other``, which has the same dot."""
    try:
        return not is_same(one.content, other.content) and _rank(one) > _rank(other)
    except ValueError:
        return False  # values nested too deeply for an order, which only a faulty node writes


def _rank(entry: Entry) -> bytes:
    """One value may have several encodings, for example after its way through an Erlang node."""
    return canonical(decode_to_pass_on(_codec, entry.content) if type(entry) is Packed else entry.value)


def bucket_shift(count: int) -> int:
    """By how much to shift a hash or digest right to get its bucket, one of ``count``."""
    return 65 - count.bit_length()
