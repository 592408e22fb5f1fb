"""``erlang:phash2``: a hash of terms that is the same on every node.

Erlang's documentation guarantees the same hash on all machines and in all releases. Clusters therefore use it to decide
who owns what. The function folds the term into 32 bits with Bob Jenkins' mix of three words ("lookup", 1996). Which
values and constants it mixes in for each type was learned from its outputs. A test checks a thousand of them.

A ``str`` has the hash of the binary that Erlang sees. A date or a set has that of its term for keys
(``term.values``), so that its owner stays the same in all releases.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache
from itertools import groupby
from struct import pack, unpack
from types import NoneType
from typing import Any, Final

from barrel_p2p._native import jenkins_mix
from barrel_p2p.support.slices import batched
from barrel_p2p.term.types import Atom, BitString, Export, Fun, ImproperList, NativeRecord, Pid, Port, Reference
from barrel_p2p.term.values import outgoing, registered

_M: Final = 0xFFFFFFFF
_GOLDEN: Final = 0x9E3779B9
_C: Final = [n * _GOLDEN & _M for n in range(20)]
_NIL: Final = 3468870702
_WITHOUT_HASH: Final = (Reference, Port, Export, Fun, NativeRecord)
_SCALARS: Final = (str, int, bytes, NoneType, float, bytearray, Pid, BitString, *_WITHOUT_HASH)
_ERLANG_TYPES: Final = (*_SCALARS, tuple, list, ImproperList, Mapping)


def phash2(term: Any, limit: int = 1 << 27) -> int:
    """``erlang:phash2(term, limit)``: 0 to ``limit`` - 1 for a limit up to 2^32.

    >>> phash2(Atom("k1")), phash2(b"k1", 64)
    (1761, 37)

    Raises:
        ValueError: The value has no portable hash. It is a reference, a port, a fun, or no term at all.
    """
    try:
        return hash_on(0, term) % limit
    except RecursionError:
        raise ValueError("the key is nested too deeply, or contains itself") from None


def hash_on(h: int, term: Any) -> int:
    """Fold a term into the 32-bit state ``h``.

    Each level of nesting takes one frame, so that Python's stack holds any term that fits into a message.
    """
    while term.__class__ in registered or not isinstance(term, _ERLANG_TYPES):  # such as a date or a set
        term = outgoing(term, exact=False, for_keys=True)
    if isinstance(term, tuple):
        h = hash_tuple_of(h, len(term))
        for part in term:
            h = hash_on(h, part)
        return h
    if isinstance(term, (list, ImproperList)):
        for are_bytes, run in groupby(term if isinstance(term, list) else term.elements, _is_byte):
            if are_bytes:
                h = _packed(h, run)
                continue
            for part in run:
                h = hash_on(h, part)
        return _end(h) if isinstance(term, list) else hash_on(h, term.tail)
    if isinstance(term, _SCALARS):
        return _scalar(h, term)
    total = 0
    for key, value in term.items():
        total ^= hash_on(hash_on(0, key), value)
    h = _mix(_C[16] + len(term), _C[16], h)
    return _mix(_C[19] + total, _C[19], h) if term else h


def _scalar(h: int, term: Any) -> int:
    if term is True or term is False:
        return _atom(h, "true" if term else "false")
    if term is None:
        return _atom(h, "undefined")
    if isinstance(term, Atom):
        return _atom(h, term)
    if isinstance(term, str):
        return _binary(h, term.encode())
    if isinstance(term, int):
        return hash_integer(h, term)
    if isinstance(term, (bytes, bytearray)):
        return _binary(h, bytes(term))
    if isinstance(term, float):
        high, low = unpack(">II", pack(">d", term or 0.0))
        return _mix(_C[12] + high, _C[12] + low, h)
    if isinstance(term, Pid):
        return _mix(_C[5] + term.id, _C[5], h)
    if isinstance(term, BitString):
        h = _block(term.data[:-1], _C[13] + h & _M)
        return _mix(_C[15] + term.bits, _C[15] + (term.data[-1] >> (8 - term.bits)), h)
    raise ValueError(f"no portable hash for {type(term).__name__}")


def hash_integer(h: int, x: int) -> int:
    if -(1 << 27) <= x < 1 << 27:
        if x < 0:
            h = _mix(_GOLDEN - x, _GOLDEN, h)
        return _mix(_GOLDEN + x, _GOLDEN, h)
    c = _C[10] if x < 0 else _C[11]
    x = abs(x)
    while x:
        h = _mix(c + (x & _M), c + (x >> 32 & _M), h)
        x >>= 64
    return h


def hash_tuple_of(h: int, arity: int) -> int:
    """Fold in the head of a tuple. Its elements must follow."""
    return _mix(_C[9] + arity, _C[9], h)


def _mix(a: int, b: int, c: int) -> int:
    return jenkins_mix(a, b, c)[2]


def _atom(h: int, name: str) -> int:
    value = _atom_value(name)
    return _mix(_C[3] + value, _C[3], h) if h else value


@lru_cache(maxsize=4096)
def _atom_value(name: str) -> int:
    h = 0
    for char in name:
        for byte in (ord(char),) if ord(char) < 256 else char.encode():
            h = (h << 4) + byte
            high = h & 0xF0000000
            if high:
                h = h ^ high >> 24 ^ high
    return h


def _binary(h: int, data: bytes) -> int:
    return _block(data, _C[13] + h & _M) if data else _C[13] + h & _M


def _block(data: bytes, c: int) -> int:
    a = b = _GOLDEN
    length = len(data)
    whole = length - length % 12
    for one, two, three in zip(*[iter(unpack(f"<{whole // 4}I", data[:whole]))] * 3, strict=True):
        a, b, c = jenkins_mix(a + one & _M, b + two & _M, c + three & _M)
    tail = data[whole:]
    a += int.from_bytes(tail[:4], "little")
    b += int.from_bytes(tail[4:8], "little")
    c += length + (int.from_bytes(tail[8:], "little") << 8)
    return _mix(a & _M, b & _M, c & _M)


def _end(h: int) -> int:
    """Fold in the end of a list."""
    return _mix(_C[2] + 2, _C[2], h) if h else _NIL


def _is_byte(item: Any) -> bool:
    return item.__class__ is int and 0 <= item <= 255


def _packed(h: int, numbers: Iterable[int]) -> int:
    """In a list, integers up to 255 are packed in groups of four."""
    for word in batched(numbers, 4):
        h = _mix(_C[4] + int.from_bytes(word), _C[4], h)
    return h
