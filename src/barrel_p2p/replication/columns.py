"""A delta as columns, for nodes with ``Feature.COLUMNS``. It needs no term for each entry, and no decoded values::

    {'$barrel_p2p_columns', AreEncoded, Values, Writers, Stamps, Others, Key1, ..., KeyN}

==============  =========================================================================================
``Values``      a list of terms, or with ``AreEncoded`` of their encodings. That of a tombstone is ignored.
``Writers``     a list of nodes, with 0 for each tombstone
``Stamps``      a binary with ``STAMP_BYTES`` for each stamp, most significant first
``Others``      a list with the further dots of each entry, as in ``wire``, or with 0 if there are none
==============  =========================================================================================

``Writers`` and ``Others`` may be a single item instead, which stands for all entries. The keys have no list of their
own, so they are nested as deeply as in the map form, and each key that a map takes can travel in both.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import repeat
from typing import Any, Final

from barrel_p2p._native import STAMP_BYTES
from barrel_p2p.replication.entry import Entry, Packed, dots_term, key_of, more_of, node_of, stamp_of, value_of
from barrel_p2p.term.types import Atom

COLUMNS: Final = Atom("$barrel_p2p_columns")
_NONE: Final = 0  # Nodes may differ in the atom that stands for None.
_FIRST_KEY: Final = 6

Columns = tuple[Atom, bool, list[Any], Any, bytes, Any, *tuple[Any, ...]]


def write_columns(entries: Sequence[Entry]) -> Columns:
    """There is at least one entry, and each has another key."""
    are_encoded = Packed in map(type, entries)
    values = list(map(value_of, entries))
    if are_encoded and not all(values):
        values = [entry.content or _NONE for entry in entries]
    nodes = list(map(node_of, entries))
    has_one_writer = nodes.count(nodes[0]) == len(nodes)
    writers = (nodes[0] or _NONE) if has_one_writer else [node or _NONE for node in nodes]
    stamps = b"".join(map(int.to_bytes, map(stamp_of, entries), repeat(STAMP_BYTES)))
    others: Any = _NONE
    if any(map(more_of, entries)):
        others = [dots_term(entry.more) if entry.more else _NONE for entry in entries]
    return COLUMNS, are_encoded, values, writers, stamps, others, *map(key_of, entries)


def is_columns(delta: Any) -> bool:
    """Whether a term has the tag and room for the columns. Whoever reads the other columns asks ``are_whole`` first."""
    if type(delta) is not tuple or len(delta) < _FIRST_KEY:
        return False
    return type(delta[0]) is Atom and delta[0] == COLUMNS


def are_whole(columns: Columns) -> bool:
    """Whether the columns have equal lengths. Their items may be anything."""
    _, is_encoded, values, writers, stamps, others = columns[:_FIRST_KEY]
    count = count_in(columns)
    if type(is_encoded) is not bool or type(values) is not list or type(stamps) is not bytes:
        return False
    if len(values) != count or len(stamps) != count * STAMP_BYTES:
        return False
    return (type(writers) is not list or len(writers) == count) and (type(others) is not list or len(others) == count)


def are_encoded(columns: Columns) -> bool:
    return columns[1]


def count_in(columns: Columns) -> int:
    return len(columns) - _FIRST_KEY


def keys_in(columns: Columns) -> list[Any]:
    return list(columns[_FIRST_KEY:])


def rows_and_stamps(columns: Columns) -> tuple[Iterator[tuple[Any, ...]], bytes]:
    """The arguments of ``EntryCodec.read_rows``."""
    _, _, values, writers, stamps, others = columns[:_FIRST_KEY]
    return zip(columns[_FIRST_KEY:], values, _items(writers), _items(others), strict=False), stamps


def _items(column: Any) -> Iterable[Any]:
    return column if type(column) is list else repeat(column)


def cut(columns: Columns, start: int, end: int) -> Columns:
    """The entries from ``start`` up to ``end``."""
    tag, is_encoded, values, writers, stamps, others = columns[:_FIRST_KEY]
    writers, others = (column[start:end] if type(column) is list else column for column in (writers, others))
    stamps = stamps[start * STAMP_BYTES : end * STAMP_BYTES]
    keys = columns[_FIRST_KEY + start : _FIRST_KEY + end]
    return tag, is_encoded, values[start:end], writers, stamps, others, *keys
