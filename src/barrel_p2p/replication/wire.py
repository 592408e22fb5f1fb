"""Entries and maps of entries as terms, and the check of those that other nodes send.

The shapes are those of the Erlang library. A delta and a whole state are both ``#{Key => Entry}``. An entry is either
``{value, V, #{Dot => true}}``, with at least one dot ``{Node, {timestamp, W, L}}``, or ``{tombstone, {timestamp, W,
L}}``.

Each entry is checked by itself. A bad one is refused and counted by its reason, and the others are taken. Nothing
raises. The Erlang library checks only the shape, with gaps that can stop its nodes. Here the numbers in stamps and the
sizes are checked as well, and keys and writers if the data type has a rule for them (``Rules.check``).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from typing import Any, Final

from msgspec import Struct, field

from barrel_p2p.overlay.plumtree.wire import AROUND_PAYLOAD
from barrel_p2p.replication.entry import MAX_NODES, OVERHEAD_BYTES, Entry, keep_greatest, size_of, tombstone
from barrel_p2p.replication.hlc import from_term, to_term
from barrel_p2p.support.slices import batched
from barrel_p2p.term.keys import term_key, term_map
from barrel_p2p.term.size import fits, weigh_small
from barrel_p2p.term.types import Atom

DELTA: Final = Atom("delta")
VALUE: Final = Atom("value")
TOMBSTONE: Final = Atom("tombstone")

AROUND_DELTA: Final = AROUND_PAYLOAD + 1  # levels of a message
AROUND_KEY: Final = AROUND_DELTA + 1
AROUND_VALUE: Final = AROUND_KEY + 1
MAX_AHEAD_MS: Final = 86_400_000  # a day; entries with later stamps are refused
PART_ENTRIES: Final = 50  # of one message; making it takes a quarter of a millisecond
PART_BYTES: Final = 1 << 15  # of one message, roughly; a larger entry travels alone
ENTRY_BYTES: Final = 80  # of an entry without its key and value, roughly
SMALL_BYTES: Final = 4096  # of a key and its value, encoded
SLICE_ENTRIES: Final = 17  # merged at once: a third of a message, which takes some 0.2 ms
MAX_ENTRIES: Final = 1 << 20  # of a message of another node


class Rules(Struct, frozen=True):
    """The checks for entries of other nodes.

    Args:
        check: Called with each entry of the right shape. A short text or an exception refuses the entry.
        max_ahead_ms: How far a stamp may be ahead of our wall clock.
        max_key_bytes: The rough size of a key, by ``fits``.
        max_value_bytes: The size of an encoded value.
        max_entries: The number of entries in one message. The rest are refused.
    """

    check: Callable[[Entry], str | None] | None = None
    max_ahead_ms: int = MAX_AHEAD_MS
    max_key_bytes: int = 4096
    max_value_bytes: int = 1 << 20
    max_entries: int = MAX_ENTRIES

    def size_if_small(self, key: Any, value: Any) -> int:
        """The ``size_of`` an entry that is far from all limits, as most are. 0: its parts need their own checks."""
        weight = weigh_small((key, value), min(self.max_key_bytes, self.max_value_bytes, SMALL_BYTES), AROUND_KEY)
        return weight and OVERHEAD_BYTES + weight


class Read(Struct):
    """The good entries of a message, and the number of refused ones by reason."""

    entries: list[Entry] = field(default_factory=list)
    refused: dict[str, int] = field(default_factory=dict)

    def refuse(self, reason: str, count: int = 1) -> None:
        self.refused[reason] = self.refused.get(reason, 0) + count


def read_entries(term: Any, rules: Rules, wall_ms: int) -> Read:
    """Read a map of entries that another node sent. The term may be anything."""
    read = Read()
    if not isinstance(term, Mapping):
        read.refuse("no_map")
        return read
    latest = wall_ms + rules.max_ahead_ms
    entries = read.entries
    for count, (key, shape) in enumerate(term.items()):
        if count >= rules.max_entries:
            read.refuse("too_many", len(term) - count)
            break
        try:
            entry = _entry(key, shape, rules, latest)
        except ValueError:
            entry = "bad_key"
        if entry.__class__ is str:
            read.refuse(entry)
        else:
            entries.append(entry)  # type: ignore[arg-type]  # mypy doesn't narrow by class
    return read


def _entry(key: Any, shape: Any, rules: Rules, latest: int) -> Entry | str:
    """The entry, or why it is refused."""
    if shape.__class__ is not tuple:
        return "bad_shape"
    if len(shape) == 3 and shape[0].__class__ is Atom and shape[0] == "value":
        entry = _live_entry(key, shape[1], shape[2])
        if entry is None:
            return "bad_dots"
    elif len(shape) == 2 and shape[0].__class__ is Atom and shape[0] == "tombstone":
        stamp = from_term(shape[1])
        if stamp is None:
            return "bad_stamp"
        entry = tombstone(key, stamp)
    else:
        return "bad_shape"
    entry.size = rules.size_if_small(key, entry.value)
    if not entry.size and entry.live and not fits(entry.value, rules.max_value_bytes):
        return "value_too_large"
    if entry.stamp >> 32 > latest:
        return "future"
    if not entry.size and not fits(key, rules.max_key_bytes):
        return "key_too_large"
    if rules.check is not None:
        try:
            reason = rules.check(entry)
        except Exception:  # a validator is the user's code
            reason = "check_failed"
        if reason is not None:
            return reason
    return entry


def _live_entry(key: Any, value: Any, dots: Any) -> Entry | None:
    """None if a dot is wrong. The Erlang library keeps and sends every dot, and we keep the greatest of each node."""
    if dots.__class__ is not dict and not isinstance(dots, Mapping):
        return None
    stamps: dict[Atom, int] = {}
    for dot in dots:
        if dot.__class__ is not tuple or len(dot) != 2 or dot[0].__class__ is not Atom:
            return None
        node, stamp = dot[0], from_term(dot[1])
        if stamp is None:
            return None
        if len(dots) == 1:
            return Entry(key, term_key(key), value, node, stamp)
        stamps[node] = max(stamp, stamps.get(node, 0))
    if not stamps:
        return None
    stamp, node = max((stamp, node) for node, stamp in stamps.items())
    del stamps[node]
    return Entry(key, term_key(key), value, node, stamp, keep_greatest(stamps, MAX_NODES - 1) or None)


def entry_term(entry: Entry) -> tuple[Any, ...]:
    if entry.node is None:
        return (TOMBSTONE, to_term(entry.stamp))
    if entry.more is None:
        return (VALUE, entry.value, {(entry.node, to_term(entry.stamp)): True})
    return (VALUE, entry.value, {(node, to_term(stamp)): True for node, stamp in entry.dots().items()})


def delta_term(entries: Iterable[Entry]) -> Mapping[Any, Any]:
    """Entries of different keys as one delta."""
    return term_map([(entry.key, entry_term(entry)) for entry in entries])


def delta_parts(entries: Iterable[Entry]) -> Iterator[Mapping[Any, Any]]:
    """Entries of different keys as deltas of moderate size."""
    return (delta_term(part) for part, _ in entry_parts(entries))


def copy_parts(entries: Iterable[Entry]) -> Iterator[Mapping[Any, Any]]:
    """The ``delta_parts`` of a map as it is now.

    Each entry is released with its part. The map may remove them all meanwhile, and to free them at once takes long.
    """
    rest = deque(entries)
    return delta_parts(rest.popleft() for _ in range(len(rest)))


def entry_parts(entries: Iterable[Entry]) -> Iterator[tuple[list[Entry], int]]:
    """The entries of each of the ``delta_parts``, and about how many bytes they take."""
    part: list[Entry] = []
    total = 0
    for entry in entries:
        size = part_size(entry)
        if part and (total + size > PART_BYTES or len(part) >= PART_ENTRIES):
            yield part, total
            part, total = [], 0
        part.append(entry)
        total += size
    if part:
        yield part, total


def part_size(entry: Entry) -> int:
    """About how many bytes an entry adds to a delta, at most."""
    return ENTRY_BYTES + (entry.size or size_of(entry.key, entry.value)) - OVERHEAD_BYTES


def delta_slices(delta: Any, size: int = SLICE_ENTRIES) -> Iterator[Any] | None:
    """Cut a delta of another node into smaller ones. None: it is short, or no delta.

    Entries beyond ``MAX_ENTRIES`` are left out.
    """
    if not isinstance(delta, Mapping) or len(delta) <= size:
        return None
    return map(term_map, batched(islice(delta.items(), MAX_ENTRIES), size))
