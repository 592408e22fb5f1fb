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


def is_rounded(one: Any, other: Any, ulps: int = ULPS) -> bool:
    """Whether two values are equal except for the last bits of their floats."""
    kind: Any = type(one)
    if isinstance(one, float) and isinstance(other, float):
        return one == other or abs(one - other) <= ulps * math.ulp(min(abs(one), abs(other)))
    if kind is getattr(sys.modules.get("numpy"), "ndarray", None):
        return kind is type(other) and _is_rounded_array(one, other, ulps)
    if isinstance(one, dict) and isinstance(other, dict):
        return one.keys() == other.keys() and is_rounded(list(one.values()), [other[key] for key in one], ulps)
    if any(isinstance(one, base) and isinstance(other, base) for base in (list, tuple)):
        ulps += len(one)
        return len(one) == len(other) and all(is_rounded(*pair, ulps) for pair in zip(one, other, strict=False))
    if dataclasses.is_dataclass(kind) and kind is type(other):
        names = [field.name for field in dataclasses.fields(kind)]
        mine, theirs = ([getattr(each, name, None) for name in names] for each in (one, other))
        return is_rounded(mine, theirs, ulps)
    try:
        return one is other or bool(one == other)
    except Exception:  # Some objects have no answer.
        return False


def _is_rounded_array(one: Any, other: Any, ulps: int) -> bool:
    """numpy sums in pairs, so its error grows only with the logarithm of the size."""
    if one.dtype.kind != "f" or (one.dtype, one.shape) != (other.dtype, other.shape):
        return False
    spacing = sys.modules["numpy"].spacing(abs(one))
    return bool((abs(one - other) <= (ulps + one.size.bit_length()) * spacing).all())
