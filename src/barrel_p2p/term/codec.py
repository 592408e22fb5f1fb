"""Converts terms to bytes and back. The work is done by the native codec.

>>> decode(encode((Atom("ok"), [1, 2.5, "text", b"bytes"])))
(Atom('ok'), [1, 2.5, 'text', b'bytes'])
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from barrel_p2p._native import Codec as Codec
from barrel_p2p._native import give_way as give_way
from barrel_p2p._native import untrack as untrack
from barrel_p2p.errors import EncodeError
from barrel_p2p.term import maps, stored

MAX_DEPTH: Final = 512  # levels of a message that every release accepts

_codec: Final = Codec()  # for the functions of this module; each node has a codec of its own
_key_codec: Final = partial(Codec, exact_empty_str=True, max_depth=1024, max_bytes=(1 << 32) - 1)  # for any peer's key

maps.exact_key = partial(_key_codec().with_any_floats().canonical, texts=True)
maps.exact_key_with_nil = partial(_key_codec(none_atom="nil").with_any_floats().canonical, texts=True)

# These two methods are about Python's classes, so they are written in Python.
Codec.encode_stored = stored.encode  # type: ignore[method-assign, assignment]
Codec.decode_stored = stored.decode  # type: ignore[method-assign, assignment]


def encode(term: Any) -> bytes:
    """Encode a term in the external term format.

    >>> encode({Atom("a"): 1})
    b'\\x83t\\x00\\x00\\x00\\x01w\\x01aa\\x01'

    The bytes are those of ``term_to_binary/1`` of OTP 27, except for a ``str``.

    Args:
        term: any value of the table in ``docs/reference/terms.md``.

    Raises:
        EncodeError: a part of the value has no exact Erlang form. The message says where it is.
    """
    return _codec.encode(term)


def is_term(value: Any) -> bool:
    """Whether ``encode`` takes a value. An older node may still be unable to read it."""
    try:
        _codec.encode(value)
    except EncodeError:
        return False
    return True


def decode(data: bytes | bytearray | memoryview) -> Any:
    """Decode the term at the start of ``data``. Like ``binary_to_term/1``, it ignores any bytes after the term.

    >>> decode(b"\\x83a\\x01")
    1

    Args:
        data: the byte 131, then the term, which may be compressed. The data may be hostile: depth and size are bounded
            (see ``Codec``), and no code is ever loaded.

    Raises:
        DecodeError: the bytes aren't a term, or exceed a limit. The message names the fault and its offset.
    """
    return _codec.decode(data)
