"""Tells whether floats differ only in their last bits.

Code that scales floats to a sum or a length of 1 changes those bits when it runs again, as it does at a receiver.
"""

from __future__ import annotations

import dataclasses
import math
import sys
from typing import Any, Final

#: Units in the last place, for some operations on a float. Each part of its container adds one, as in a sum.
ULPS: Final = 16


def is_rounded(one: Any, other: Any) -> bool:
    """Whether two values are equal except for the last bits of their floats."""
    waiting = [(one, other, ULPS)]  # The codec takes deeper values than a recursion would.
    entered = set()  # A value may have a cycle.
    while waiting:
        one, other, ulps = waiting.pop()
        if one is other or (id(one), id(other)) in entered:
            continue
        if (pairs := _pairs_of_parts(one, other)) is not None:
            entered.add((id(one), id(other)))
            waiting += ((mine, theirs, ulps + len(pairs)) for mine, theirs in pairs)
        elif not _is_rounded_leaf(one, other, ulps):
            return False
    return True


def _pairs_of_parts(one: Any, other: Any) -> list[tuple[Any, Any]] | None:
    """None unless both are containers or dataclasses of one shape."""
    if isinstance(one, dict) and isinstance(other, dict) and one.keys() == other.keys():
        return [(part, other.get(key)) for key, part in list(one.items())]
    if any(isinstance(one, base) and isinstance(other, base) for base in (list, tuple)) and len(one) == len(other):
        return list(zip(one, other, strict=False))
    if type(one) is type(other) and dataclasses.is_dataclass(type(one)):
        return [(getattr(one, each.name, None), getattr(other, each.name, None)) for each in dataclasses.fields(one)]
    return None


def _is_rounded_leaf(one: Any, other: Any, ulps: int) -> bool:
    if isinstance(one, float) and isinstance(other, float):
        if math.isnan(one):
            return math.isnan(other)
        return one == other or abs(one - other) <= ulps * math.ulp(min(abs(one), abs(other)))
    if type(one) is type(other) is getattr(sys.modules.get("numpy"), "ndarray", None):
        return _is_rounded_array(one, other, ulps)
    try:
        return bool(one == other)
    except Exception:  # Some objects have no answer.
        return False


def _is_rounded_array(one: Any, other: Any, ulps: int) -> bool:
    """numpy sums in pairs, so its error grows only with the logarithm of the size."""
    if one.dtype.kind != "f" or (one.dtype, one.shape) != (other.dtype, other.shape):
        return False
    spacing = sys.modules["numpy"].spacing(abs(one))
    return bool((abs(one - other) <= (ulps + one.size.bit_length()) * spacing).all())
