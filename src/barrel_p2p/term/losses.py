"""Refuses a value that has a term, but wouldn't arrive whole.

An object may have attributes that are no fields, or code that changes its fields when the receiver creates it. A
subclass of ``list`` or ``dict`` may have attributes or items that its base class doesn't store.

The codec calls ``check`` for each object, unless its class shows that nothing can be lost. That is so for a dataclass
without code whose attributes are just its fields. ``tolerance.py`` has the values that are encoded nevertheless.
"""

from __future__ import annotations

import inspect
from collections import OrderedDict
from collections.abc import Callable
from functools import lru_cache, partial
from itertools import islice
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.support.attributes import slots_of
from barrel_p2p.term import changes, classes, measuring, plain_classes, stored, tolerance, trial, values

_OF_PYTHON: Final = (classes.ORIGINAL_CLASS, "__notes__")  # attributes that Python gives generic objects and exceptions
_ABSENT: Final = object()

#: Says what an object would lose, and what to do. None: nothing.
Finder = Callable[[Any], str | None]


def check(value: Any) -> bool:
    """Return whether all objects of this value's class arrive whole.

    Raises:
        EncodeError: this value wouldn't.
    """
    is_recorded = isinstance(value, dict) and _record_mapping(type(value))
    return _is_always_whole(value) and not is_recorded


def _record_mapping(kind: type) -> bool:
    """The read-only dicts of a map stand for plain ones."""
    writing = stored.writing.get()
    if writing is None or writing.mappings is None or kind in classes.written or hasattr(kind, "shown_as"):
        return False
    writing.mappings.append(kind)
    return True


def _is_always_whole(value: Any) -> bool:
    kind: Any = type(value)
    finder = _finder(kind, kind in classes.written)
    if finder is None or kind in classes.own_loads:
        return True
    if tolerance.is_unchecked() or measuring.current.get() is not None:
        return True
    if classes.has_late_fields(kind) and stored.writing.get() is None:  # A message carries all its attributes.
        return True
    if (loss := finder(value)) is not None:
        tolerance.refuse(loss)
    return False


def are_possible(kind: Any) -> bool:
    """Whether the objects of a class need ``check``."""
    return _finder(kind, kind in classes.written) is not None


def is_only_in_dict(kind: Any) -> bool:
    """Whether an object is whole if its ``__dict__`` has just its fields."""
    if (
        not plain_classes.has_fields(kind)
        or issubclass(kind, Struct)
        or plain_classes.runs_code(kind)
        or slots_of(kind)
    ):
        return False
    return kind.__dictoffset__ != 0 and kind.__getattribute__ is object.__getattribute__


@lru_cache(1024)
def _finder(kind: Any, is_registered: bool) -> Finder | None:
    if not is_registered and issubclass(kind, (list, dict)):
        return _finder_for_container(kind)
    if not is_registered and (not values.travels_by_fields(kind) or plain_classes.why_not_plain(kind)):
        return None  # It has a form of its own, or is refused anyway.
    if plain_classes.runs_code(kind):
        return partial(_lost_by_own_code, _others(kind))
    others = _others(kind) if plain_classes.has_fields(kind) else None
    return None if others is None else partial(_lost_attribute, others)


# --- attributes that don't travel -------------------------------------------------------------------------------------

#: Returns the names of an object's attributes that don't travel, and that are no cache.
Others = Callable[[Any], list[str]]


def _others(kind: Any) -> Others | None:
    """None if the objects of a class have no room for other attributes."""
    declared = {name for base in kind.__mro__ if vars(base).get("__slots__") for name in vars(base)}
    slots = declared.intersection(slots_of(kind)).difference(_fields(kind))  # without those of built-in classes
    if not slots and kind.__dictoffset__ == 0:
        return None
    harmless = frozenset({*_fields(kind), *_computed(kind), *_OF_PYTHON})

    def others(value: Any) -> list[str]:
        attributes = value.__dict__ if kind.__dictoffset__ else {}
        if not slots and harmless.issuperset(attributes):
            return []
        filled = [name for name in sorted(slots) if _is_filled(value, name)]
        known = harmless.union(_fields(kind))  # IPython's autoreload gives an existing class other fields.
        return [name for name in (*list(attributes), *filled) if name not in known]

    return others


def _fields(kind: Any) -> tuple[str, ...]:
    return () if issubclass(kind, (list, dict)) and kind not in classes.written else trial.field_names(kind)


def _computed(kind: type) -> list[str]:
    """The names under which a class computes values. ``cached_property`` and its kin keep theirs in the object."""
    members = inspect.getmembers_static(kind)
    return [name for name, each in members if hasattr(type(each), "__get__") and not inspect.ismemberdescriptor(each)]


def _is_filled(value: Any, slot: str) -> bool:
    try:
        object.__getattribute__(value, slot)  # ``hasattr`` would ask a ``__getattr__``
    except AttributeError:
        return False
    return True


def _lost_attribute(others: Others, value: Any) -> str | None:
    names = others(value)
    return _no_field(value, names[0]) if names else None


def _no_field(value: Any, name: str) -> str:
    return (
        f"this {type(value).__qualname__} would lose its attribute {name!r}, which is no field. "
        "Give the attribute an annotation in the class, or make it a cached_property"
    )


# --- classes with code of their own -----------------------------------------------------------------------------------


def _lost_by_own_code(others: Others | None, value: Any) -> str | None:
    """The code may set other attributes. Those count as derived if it sets them as they are."""
    try:
        arrived = trial.run(value)
    except trial.Failed as fault:
        return (
            f"this {type(value).__qualname__} would not arrive as it is, because its code runs again and {fault}. "
            "Make the class accept its own values unchanged, or give sendable a dump and a load"
        )
    if others is None or arrived is None:
        return None
    derived = others(arrived)
    with measuring.Measurement():  # The comparison may encode the attributes, and must run no ``dump``.
        for name in others(value):
            if name not in derived and not hasattr(value, "__post_init__"):
                return _no_field(value, name)
            if not name.startswith("_") and not _arrives(getattr(value, name), getattr(arrived, name, _ABSENT)):
                return f"{_no_field(value, name)}. If it may be lost, begin its name with _"
    return None


def _arrives(part: Any, derived: Any) -> bool:
    """A value without a term, such as a lock, is never meant to travel."""
    return not changes.has_term(part) if derived is _ABSENT else not changes.differs(derived, part)


# --- subclasses of list and dict --------------------------------------------------------------------------------------


def _finder_for_container(kind: Any) -> Finder | None:
    """The codec writes the items that the base class stores. Keys and digests depend on these bytes."""
    others, has_own_view = _others(kind), _has_own_view(kind)
    if (others is None and not has_own_view) or hasattr(kind, "shown_as"):  # The latter are a map's read-only values.
        return None
    base, plain = ("list", "list(value)") if issubclass(kind, list) else ("dict", "dict(value.items())")
    remedy = f"Send {plain}, or register the class with sendable, a dump and a load"

    def finder(value: Any) -> str | None:
        if has_own_view and _shows_other_items(value):
            return f"this {kind.__qualname__} would lose the items that its base class {base} doesn't store. {remedy}"
        for name in () if others is None else others(value):
            if not _mirrors_an_item(value, name):
                return f"this {kind.__qualname__} would arrive as a {base}, and lose its attribute {name!r}. {remedy}"
        return None

    return finder


def _mirrors_an_item(value: Any, name: str) -> bool:
    """Many subclasses of ``dict`` offer their items as attributes too."""
    if not isinstance(value, dict) or not dict.__contains__(value, name):
        return False
    return getattr(value, "__dict__", {}).get(name) is dict.__getitem__(value, name)


def _has_own_view(kind: Any) -> bool:
    if issubclass(kind, list):
        return kind.__len__ is not list.__len__
    return kind.__len__ is not dict.__len__ or _has_own_items(kind)


def _has_own_items(kind: Any) -> bool:
    return kind.items is not dict.items and kind.items is not OrderedDict.items


def _shows_other_items(value: list[Any] | dict[Any, Any]) -> bool:
    """It doesn't iterate over the value itself, because that may consume the items."""
    try:
        if isinstance(value, list):
            return len(value) != list.__len__(value)
        if len(value) != dict.__len__(value):
            return True
        if not _has_own_items(type(value)):
            return False
        pairs = dict(dict.items(value))
        return dict(islice(value.items(), len(pairs) + 1)) != pairs  # The iterator may never end.
    except Exception:  # The class's own code has failed, which must not fail the send.
        return False
