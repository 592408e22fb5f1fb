"""Scalars and arrays of numpy. Nothing here imports numpy: only a program that has done so sends or gets them.

An array travels as a struct with its type in numpy's notation, its shape and its bytes. The receiver's array is made
from these bytes without a copy, so it is read-only.
"""

from __future__ import annotations

import math
import re
import sys
from typing import Any, Final

from barrel_p2p.errors import EncodeError
from barrel_p2p.term.texts import as_text
from barrel_p2p.term.types import STRUCT, Atom

ARRAY: Final = Atom("Elixir.BarrelP2p.Array")
DTYPE, SHAPE, DATA = Atom("dtype"), Atom("shape"), Atom("data")

MAX_DIMENSIONS: Final = 64  # as in numpy 2
#: Numbers, booleans, dates and durations, and texts of a fixed length. Other types hold objects or have fields.
_PLAIN_TYPE: Final = re.compile(r"[<>|=][biufcmMSU][0-9]{1,9}(\[[0-9]{0,9}[a-zA-Zμ]{1,7}\])?")


def numpy_out(value: Any) -> Any:
    """The term for a scalar or an array, or ``NotImplemented`` if ``value`` is neither."""
    numpy: Any = sys.modules.get("numpy")
    if numpy is None:
        return NotImplemented
    if isinstance(value, numpy.generic):
        return _scalar(value)
    if type(value) not in (numpy.ndarray, numpy.memmap):
        return NotImplemented
    if not _has_plain_name(numpy, value.dtype):
        raise EncodeError(f"an array of {value.dtype} has no Erlang form; convert it by astype() or tolist()")
    flat = numpy.ascontiguousarray(value).reshape(-1).view(numpy.uint8) if value.size else b""
    return {STRUCT: ARRAY, DTYPE: value.dtype.str, SHAPE: value.shape, DATA: memoryview(flat)}


def is_longer(value: Any, limit: int) -> bool:
    """Whether a value is an array of more than ``limit`` bytes. Its term might take a copy."""
    numpy: Any = sys.modules.get("numpy")
    return numpy is not None and isinstance(value, numpy.ndarray) and value.nbytes > limit


def read_only(value: Any) -> Any:
    """A view of an array that can't change it. Any other value stays as it is."""
    numpy: Any = sys.modules.get("numpy")
    if numpy is None or not isinstance(value, numpy.ndarray) or not value.flags.writeable:
        return value
    view = value.view()
    view.flags.writeable = False
    return view


def _has_plain_name(numpy: Any, dtype: Any) -> bool:
    """Whether the receiver gets this very type from its name. Another package's ``float8_e5m2`` is called ``<f1``."""
    try:
        return _PLAIN_TYPE.fullmatch(dtype.str) is not None and bool(numpy.dtype(dtype.str) == dtype)
    except TypeError:
        return False


def has_array(message: Any, levels: int = 4) -> bool:
    """Whether an array is in a tuple, or in tuples within tuples. Lists and maps are not searched."""
    numpy: Any = sys.modules.get("numpy")
    if numpy is None:
        return False
    if isinstance(message, tuple) and levels:
        return any(has_array(item, levels - 1) for item in message[:8])
    return isinstance(message, numpy.ndarray)


def _scalar(value: Any) -> Any:
    plain = value.item()
    if type(plain) is type(value) or (value.dtype.kind in "mM" and (plain is None or type(plain) is int)):
        raise EncodeError(f"numpy's {value.dtype} {value} has no Erlang form")
    return plain


def array_in(struct: dict[Any, Any]) -> Any:
    numpy: Any = sys.modules.get("numpy")
    name, shape, data = as_text(struct[DTYPE]), struct[SHAPE], struct[DATA]
    if numpy is None or len(struct) != 4 or _PLAIN_TYPE.fullmatch(name) is None:
        return struct
    dtype = numpy.dtype(name)
    if len(shape) > MAX_DIMENSIONS or any(type(size) is not int or not 0 <= size <= sys.maxsize for size in shape):
        raise ValueError("no shape of an array")
    if math.prod(shape) * dtype.itemsize != len(data):
        raise ValueError("the bytes are not those of the shape")
    return numpy.ndarray(shape, dtype, data)
