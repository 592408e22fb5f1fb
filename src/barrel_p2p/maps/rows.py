"""An entry as the row of a file, which is the term ``#{Key => Entry}``. An encoded value is copied in and out."""

from __future__ import annotations

from typing import Any, Final

from barrel_p2p.replication.entry import Entry, Packed, dots_term
from barrel_p2p.replication.wire import ENTRIES, VALUE, map_term
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.keys import term_map
from barrel_p2p.term.tolerance import passing_on

_VERSION: Final = b"\x83"  # before a term that stands alone
_BEFORE_KEY: Final = _VERSION + b"t\0\0\0\1"  # a map of one pair
_BEFORE_VALUE: Final = b"h\3w\5value"  # a tuple of three, and its first atom


def write_row(entry: Entry, codec: Codec) -> bytes:
    if type(entry) is not Packed:
        return passing_on(codec.encode, map_term([entry]))
    key = passing_on(codec.encode, entry.key)
    dots = codec.encode(dots_term(entry.dots()))
    return b"".join((_BEFORE_KEY, key[1:], _BEFORE_VALUE, entry.content[1:], dots[1:]))


def read_packed_row(data: bytes, codec: Codec) -> Any:
    """The term of a row, but with its value still encoded. Raises ValueError if the row is damaged."""
    if not data.startswith(_BEFORE_KEY):
        raise ValueError("the row is no map of one key")
    key, offset = codec.decode_prefix(data, len(_BEFORE_KEY), version=False)
    if not data.startswith(_BEFORE_VALUE, offset):
        return term_map([(key, codec.decode_prefix(data, offset, version=False)[0])])
    value, offset = split_value(data, offset + len(_BEFORE_VALUE))
    return term_map([(key, (VALUE, value, codec.decode_prefix(data, offset, version=False)[0]))])


def split_value(data: bytes, offset: int) -> tuple[bytes, int]:
    """The encoding of the value at ``offset`` within a term, and the offset behind it. Raises ValueError."""
    end = ENTRIES.end_of_value(data, offset)
    return _VERSION + data[offset:end], end
