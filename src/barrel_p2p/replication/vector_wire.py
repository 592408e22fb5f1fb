"""Version vectors as terms, and the check of those that other nodes send.

A vector is ``#{Node => {Heard, From, To}}``, with three timestamps. ``{Heard}`` is a writer whose writes were not seen.
Past rows come by the thousand. So they travel as a compressed term in a binary. Each stamp is one integer there, and
``From`` and ``To`` are distances from ``Heard``.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final

from barrel_p2p.errors import DecodeError
from barrel_p2p.replication.digests import read_numbers
from barrel_p2p.replication.hlc import from_term, to_term
from barrel_p2p.replication.version_vector import MAX_WRITERS, NOTHING, Row, Span
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.types import Atom

ABRIDGED: Final = Atom("abridged")
MAX_ROW_BYTES: Final = 1100  # a name of 255 characters with four bytes each, and three stamps

_COMPRESSED: Final = bytes([131, 80])  # begins a compressed term, before its size
_CODEC: Final = Codec(max_bytes=MAX_WRITERS * MAX_ROW_BYTES)


def write_vector(rows: Iterable[Row]) -> dict[Atom, tuple[Any, ...]]:
    return {
        node: (to_term(heard),) if span == NOTHING else (to_term(heard), to_term(span[0]), to_term(span[1]))
        for node, span, heard in rows
    }


def read_vector(vector: Any, latest_ms: int) -> Iterator[Row]:
    """The rows of a version vector. Those with an error or a stamp after ``latest_ms`` are left out."""
    return _read_rows(vector, latest_ms, _timestamps)


def write_past(rows: Iterable[Row]) -> bytes:
    term = {node: _with_distances(span, heard) for node, span, heard in rows}
    body = _CODEC.encode(term)[1:]
    return _COMPRESSED + len(body).to_bytes(4, "big") + zlib.compress(body)


def read_past(data: Any, latest_ms: int) -> Iterator[Row]:
    """As ``read_vector``, for the result of ``write_past``."""
    try:
        rows = _CODEC.decode(data) if data.__class__ is bytes else None
    except DecodeError:
        rows = None
    return _read_rows(rows, latest_ms, _distances)


def split_abridged(vector: Any) -> tuple[Any, int | None]:
    """Return the rows of ``{abridged, Checksum, Vector}`` and its checksum. A whole vector has none."""
    match vector:
        case (Atom() as tag, int() as checksum, rows) if tag == ABRIDGED:
            return rows, checksum
    return vector, None


def read_summary(data: Any) -> dict[int, int] | None:
    """The ``Archive.summary`` of another node. None for what no node sends."""
    numbers = read_numbers(data) if data.__class__ is bytes and len(data) <= 16 * MAX_WRITERS else None
    if numbers is None or len(numbers) % 2:
        return None
    return dict(zip(numbers[::2], numbers[1::2], strict=True))


def _with_distances(span: Span, heard: int) -> tuple[int, ...]:
    return (heard,) if span == NOTHING else (heard, heard - span[0], heard - span[1])


def _timestamps(terms: tuple[Any, ...]) -> Iterable[int | None]:
    return map(from_term, terms)


def _distances(terms: tuple[Any, ...]) -> Iterable[int | None]:
    if any(term.__class__ is not int for term in terms):
        return ()
    heard, *distances = terms
    return (from_term(to_term(heard - distance)) for distance in (0, *distances))


def _read_rows(
    rows: Any, latest_ms: int, read_stamps: Callable[[tuple[Any, ...]], Iterable[int | None]]
) -> Iterator[Row]:
    if not isinstance(rows, Mapping) or len(rows) > MAX_WRITERS:
        return
    for node, terms in rows.items():
        if node.__class__ is not Atom or terms.__class__ is not tuple or len(terms) not in (1, 3):
            continue
        stamps = [stamp for stamp in read_stamps(terms) if stamp is not None and stamp >> 32 <= latest_ms]
        if len(stamps) == len(terms):
            heard, *span = stamps
            yield node, (span[0], span[1]) if span else NOTHING, heard
