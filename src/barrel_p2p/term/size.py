"""How much a term takes, for bounds on what other nodes send."""

from __future__ import annotations

import sys
from functools import cache
from typing import Any, Final

from barrel_p2p.errors import EncodeError
from barrel_p2p.term.codec import MAX_DEPTH, Codec
from barrel_p2p.term.measuring import Measurement

IN_MEMORY: Final = 16  # times the encoding; ordinary terms take ten times as much at most, and an empty list 72

# These codecs check what all nodes of a cluster share. Some nodes may not know native records.
_codec: Final = Codec(max_depth=1024, max_bytes=(1 << 32) - 1).without_native_records()


def weigh(term: Any) -> int:
    """About how many bytes a term takes in memory.

    Raises:
        EncodeError: The term holds a fun in a format that no node reads any more.
    """
    return _codec.weigh(term)


def size_within(term: Any, around: int) -> int:
    """The bytes of a term that travels inside ``around`` levels of a message.

    Raises:
        EncodeError: The value isn't a term that every node knows, or the message would be nested too deeply.
    """
    return len(codec_within(around).encode(term))


@cache
def codec_within(levels: int) -> Codec:
    """The codec for terms that travel inside this many levels of a message."""
    return Codec(max_depth=MAX_DEPTH - levels, max_bytes=(1 << 32) - 1).without_native_records()


def is_shorter(request: Any, limit: int) -> bool:
    """Whether a request can be encoded in ``limit`` bytes. The encoder stops there, so a large one costs little.

    False if only a ``dump`` of the program could tell.
    """
    with Measurement(limit) as measurement:
        try:
            _codec_up_to(limit).encode(request)
        except EncodeError:
            return False
    return not measurement.has_skipped


def is_tiny(request: Any, limit: int) -> bool:
    """Whether a request ``fits`` into ``limit`` bytes. False if only a ``dump`` of the program could tell."""
    with Measurement(limit) as measurement:
        return fits(request, limit) and not measurement.has_skipped


@cache
def _codec_up_to(limit: int) -> Codec:
    return Codec(max_bytes=limit)


def is_huge(term: Any, limit: int) -> bool:
    """Whether a term takes too much memory to ``fit``. Weighing stops there, so a large one costs little."""
    most = IN_MEMORY * limit
    try:
        return _codec.weigh(term, most) > most
    except EncodeError:
        return False


def fits(term: Any, limit: int) -> bool:
    """Whether the encoding of a term takes at most ``limit`` bytes, and the term itself ``IN_MEMORY`` times as many.

    False if the term can't be encoded for every node.
    """
    most = min(IN_MEMORY * limit, sys.maxsize)  # A user may write ``sys.maxsize`` for no limit.
    try:
        return _codec.weigh(term, most) <= most and len(_codec.encode(term)) <= limit
    except EncodeError:
        return False
