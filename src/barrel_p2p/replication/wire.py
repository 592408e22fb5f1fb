"""Entries and maps of entries as terms, and the check of those that other nodes send.

The shapes are those of the Erlang library. A delta and a whole state are both ``#{Key => Entry}``. An entry is either
``{value, V, #{Dot => true}}``, with at least one dot ``{Node, {timestamp, W, L}}``, or ``{tombstone, {timestamp, W,
L}}``.

Each entry is checked by itself. A bad one is refused and counted by its reason, and the others are taken. Nothing
raises. The Erlang library checks only the shape, with gaps that can stop its nodes. Here the numbers in stamps and the
sizes are checked as well, and keys and writers if the data type has a rule for them (``Rules.check``).
Each node reads each write, so the shapes are read in Rust (``py/entries.rs``).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from typing import Any, Final

from msgspec import Struct, field

from barrel_p2p._native import EntryCodec
from barrel_p2p.overlay.plumtree.wire import AROUND_PAYLOAD
from barrel_p2p.replication.entry import BUCKET_SHIFT, OVERHEAD_BYTES, Entry, keep_recent, size_of
from barrel_p2p.replication.hlc import pack, to_term
from barrel_p2p.support.slices import batched
from barrel_p2p.term.keys import term_key, term_map
from barrel_p2p.term.size import IN_MEMORY, codec_within, fits
from barrel_p2p.term.tolerance import unchecked
from barrel_p2p.term.types import Atom

DELTA: Final = Atom("delta")
VALUE: Final = Atom("value")
TOMBSTONE: Final = Atom("tombstone")

AROUND_DELTA: Final = AROUND_PAYLOAD + 1  # levels of a message
AROUND_KEY: Final = AROUND_DELTA + 1
AROUND_VALUE: Final = AROUND_KEY + 1
MAX_AHEAD_MS: Final = 86_400_000  # a day; entries with later stamps are refused
PART_ENTRIES: Final = 200  # of one message, which by itself costs as much as some dozen entries
PART_BYTES: Final = 1 << 15  # of one message, roughly; a larger entry travels alone
ENTRY_BYTES: Final = 80  # of an entry without its key, its value and the name of its writer, at most
SMALL_BYTES: Final = 4096  # of a key and its value, encoded
SLICE_ENTRIES: Final = 67  # merged at once: a third of a message
MAX_ENTRIES: Final = 1 << 20  # of a message of another node

ENTRIES: Final = EntryCodec(Entry, term_key, codec_within(AROUND_KEY), OVERHEAD_BYTES, IN_MEMORY, BUCKET_SHIFT)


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

    @property
    def small_bytes(self) -> int:
        """An entry of this encoded size is far from all limits, as most are. Its parts need no checks of their own."""
        return min(self.max_key_bytes, self.max_value_bytes, SMALL_BYTES)


#: For entries that are on this node's own disk, or that are only compared.
ANY_ENTRY: Final = Rules(max_ahead_ms=1 << 48, max_value_bytes=1 << 32, max_key_bytes=1 << 32)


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
    entries, malformed = unchecked(ENTRIES.read, islice(term.items(), rules.max_entries), rules.small_bytes)
    for fault in malformed:
        read.refuse(fault)
    future = pack(wall_ms + rules.max_ahead_ms + 1)
    check = rules.check
    for entry in entries:
        if entry.more:
            entry.more = keep_recent(entry.more, entry.stamp)
        # The reader measures only small entries, which are far from all limits of size.
        reason = None if entry.size and entry.stamp < future else _exceeded_limit(entry, rules, future)
        if reason is None and check is not None:
            try:
                reason = check(entry)
            except Exception:  # a validator is the user's code
                reason = "check_failed"
        if reason is None:
            read.entries.append(entry)
        else:
            read.refuse(reason)
    if len(term) > rules.max_entries:
        read.refuse("too_many", len(term) - rules.max_entries)
    return read


def _exceeded_limit(entry: Entry, rules: Rules, future: int) -> str | None:
    is_large = not entry.size
    if is_large and entry.live and not unchecked(fits, entry.value, rules.max_value_bytes):
        return "value_too_large"
    if entry.stamp >= future:
        return "future"
    if is_large and not unchecked(fits, entry.key, rules.max_key_bytes):
        return "key_too_large"
    return None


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
    size = entry.encoded
    if not size:  # A term takes more in memory than encoded.
        size = (entry.size or size_of(entry.key, entry.value)) - OVERHEAD_BYTES
    if entry.more:
        size += sum(ENTRY_BYTES + len(node) for node in entry.more)
    return ENTRY_BYTES + len(entry.node or "") + size


def delta_slices(delta: Any, size: int = SLICE_ENTRIES) -> Iterator[Any] | None:
    """Cut a delta of another node into smaller ones. None: it is short, or no delta.

    Entries beyond ``MAX_ENTRIES`` are left out.
    """
    if not isinstance(delta, Mapping) or len(delta) <= size:
        return None
    return map(term_map, batched(islice(delta.items(), MAX_ENTRIES), size))
