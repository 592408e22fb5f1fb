"""``erlang:phash2``: a hash of terms that is the same on every node.

Erlang's documentation guarantees the same hash on all machines and in all releases. Clusters therefore use it to decide
who owns what. The function folds the term into 32 bits with Bob Jenkins' mix of three words ("lookup", 1996). Which
values and constants it mixes in for each type was learned from its outputs. A test checks a thousand of them.

A ``str`` has the hash of the binary that Erlang sees. A date or a set has that of its term for keys
(``term.values``), so that its owner stays the same in all releases.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache, reduce
from itertools import groupby
from struct import pack, unpack
from typing import Any, Final

from barrel_p2p._native import jenkins_mix
from barrel_p2p.support.slices import batched
from barrel_p2p.term.types import Atom, BitString, Export, Fun, ImproperList, NativeRecord, Pid, Port, Reference
from barrel_p2p.term.values import outgoing, registered

_M: Final = 0xFFFFFFFF
_GOLDEN: Final = 0x9E3779B9
_C: Final = [n * _GOLDEN & _M for n in range(20)]
_NIL: Final = 3468870702


def phash2(term: Any, limit: int = 1 << 27) -> int:
    """``erlang:phash2(term, limit)``: 0 to ``limit`` - 1 for a limit up to 2^32.

    >>> phash2(Atom("k1")), phash2(b"k1", 64)
    (1761, 37)

    Raises:
        ValueError: The value has no portable hash. It is a reference, a port, a fun, or no term at all.
    """
    return hash_on(0, term) % limit


def hash_on(h: int, term: Any) -> int:
    """Fold a term into the 32-bit state ``h``."""
    if term is True or term is False:
        return _atom(h, "true" if term else "false")
    if term is None:
        return _atom(h, "undefined")
    if isinstance(term, Atom):
        return _atom(h, term)
    if term.__class__ in registered:
        return hash_on(h, outgoing(term, exact=False, for_keys=True))
    if isinstance(term, int):
        return hash_integer(h, term)
    if isinstance(term, (bytes, bytearray)):
        return _binary(h, bytes(term))
    if isinstance(term, str):
        return _binary(h, term.encode())
    if isinstance(term, tuple):
        return reduce(hash_on, term, hash_tuple_of(h, len(term)))
    if isinstance(term, list):
        return _end(_elements(h, term))
    if isinstance(term, Mapping):
        return _map(h, term)
    if isinstance(term, float):
        high, low = unpack(">II", pack(">d", term or 0.0))
        return _mix(_C[12] + high, _C[12] + low, h)
    if isinstance(term, ImproperList):
        return hash_on(_elements(h, term.elements), term.tail)
    if isinstance(term, Pid):
        return _mix(_C[5] + term.id, _C[5], h)
    if isinstance(term, BitString):
        h = _block(term.data[:-1], _C[13] + h & _M)
        return _mix(_C[15] + term.bits, _C[15] + (term.data[-1] >> (8 - term.bits)), h)
    if isinstance(term, (Reference, Port, Export, Fun, NativeRecord)):
        raise ValueError(f"no portable hash for {type(term).__name__}")
    return hash_on(h, outgoing(term, exact=False, for_keys=True))  # a date, a set, or another value of Python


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


def _elements(h: int, items: Any) -> int:
    """Fold in the elements of a list. Integers up to 255 are packed in groups of four."""
    for are_bytes, run in groupby(items, lambda item: item.__class__ is int and 0 <= item <= 255):
        if are_bytes:
            for word in batched(run, 4):
                h = _mix(_C[4] + int.from_bytes(word), _C[4], h)
        else:
            h = reduce(hash_on, run, h)
    return h


def _map(h: int, term: Mapping[Any, Any]) -> int:
    h = _mix(_C[16] + len(term), _C[16], h)
    if not term:
        return h
    total = 0
    for key, value in term.items():
        total ^= hash_on(hash_on(0, key), value)
    return _mix(_C[19] + total, _C[19], h)
