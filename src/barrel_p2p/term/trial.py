"""Runs the code of a class on the fields of an object, as its receiver will, to see whether that changes them.

The code gets copies, because it may change its input in place. They keep their classes, which the receiver's
annotations may restore. No code of a nested object runs, because each object has a trial of its own.
"""

from __future__ import annotations

import copy
import enum
import sys
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import lru_cache
from types import NoneType
from typing import Any, Final
from uuid import UUID

from barrel_p2p._native import holds_only
from barrel_p2p.support.attributes import getter_of
from barrel_p2p.term import arrays, changes, classes, measuring, models, objects, plain_classes
from barrel_p2p.term.types import Atom, Pid

_FIXED: Final[set[type]] = {
    *(str, int, float, bool, bytes, NoneType, Atom, Pid),
    *(datetime, date, time, timedelta, Decimal, UUID),
}


class Failed(Exception):
    """Says what the code does to the fields."""


def run(value: Any) -> Any:
    """The object that the receiver would get. None if the value has no term anyway, which the codec then explains.

    Raises:
        Failed: it would differ in a field, or the class would refuse the fields.
    """
    kind: Any = type(value)
    names, read, make = _steps(kind, *getattr(kind, "__dataclass_fields__", ()))
    try:
        parts = read(value)
        copies = parts if holds_only(parts, _FIXED) else _copy(parts)
    except Exception:  # such as a missing field, or a cycle
        return None
    try:
        made = make(*copies)
        results = read(made)
    except MemoryError:
        raise
    except Exception as error:
        raise Failed(models.refusal_without_values(error)) from None
    if not changes.are_equal(results, parts):
        with measuring.Measurement():  # The comparison may encode the parts, and must run no ``dump``.
            for name, result, part in zip(names, results, parts, strict=True):
                if changes.differs(result, part):
                    raise Failed(f"changes its field {name!r}")
    return made


def field_names(kind: Any) -> tuple[str, ...]:
    return tuple(kind._fields if issubclass(kind, tuple) else objects.field_names.__wrapped__(kind))


@lru_cache(1024)
def _steps(kind: Any, *declared: str) -> tuple[tuple[str, ...], Callable[[Any], Any], Callable[..., Any]]:
    """The names of the fields, what reads their values, and what makes an object of those.

    ``declared`` is part of the cache's key, because IPython's autoreload gives an existing class other fields.
    """
    names = field_names(kind)
    if not hasattr(kind, "__pydantic_fields__") and plain_classes.takes_by_position(kind, names):
        return names, getter_of(names), kind
    load = classes.bare_conversion(kind)[1]
    return names, getter_of(names), lambda *parts: load(dict(zip(names, parts, strict=True)))


def _copy(value: Any) -> Any:
    """A value that shares nothing with the original which travels, and which code could change."""
    kind: Any = type(value)
    if kind in _FIXED:
        return value
    if holds_only(value, _FIXED):
        return kind(value)
    return _copier(kind)(value)


@lru_cache(1024)
def _copier(kind: Any) -> Callable[[Any], Any]:
    if kind in classes.own_loads or issubclass(kind, enum.Enum):
        return _share  # Only its ``dump`` could copy the first, and that may consume it.
    if issubclass(kind, tuple):
        return lambda value: tuple.__new__(kind, map(_copy, value))
    if issubclass(kind, (list, dict)):
        return _copy_container
    if issubclass(kind, (set, bytearray)):
        return copy.copy
    if issubclass(kind, getattr(sys.modules.get("numpy"), "ndarray", ())):
        return arrays.read_only  # as it arrives
    if objects.has_fields(kind):
        return _copier_of_fields(kind)
    if kind in classes.written and classes.is_ordinary(kind):
        dump, load = classes.conversion(kind)
        return lambda value: load(_copy(dump(value)))
    return _share


def _share(value: Any) -> Any:
    return value


def _copy_container(value: Any) -> Any:
    """The items are taken in one step, because another thread may change them."""
    if isinstance(value, list):
        return list(map(_copy, list.copy(value)))
    made = value.copy() if type(value).__module__ == "collections" else dict(dict.items(value))
    for key, part in list(made.items()):
        made[key] = _copy(part)
    return made


def _copier_of_fields(kind: Any) -> Callable[[Any], Any]:
    names = field_names(kind)
    read, replace = getter_of(names), objects.replacer(kind)

    def copier(value: Any) -> Any:
        parts = read(value)
        return replace(value, {} if holds_only(parts, _FIXED) else dict(zip(names, map(_copy, parts), strict=True)))

    return copier
