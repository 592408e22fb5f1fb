"""The rules for the objects in a value that the program writes to a map. Both functions get the map's own copy."""

from __future__ import annotations

import dataclasses
from collections import deque
from collections.abc import Mapping, MutableMapping, MutableSequence, MutableSet
from typing import Any, Final

from msgspec import Struct

from barrel_p2p._native import holds_only
from barrel_p2p.term import classes, fields, models, unknown_fields
from barrel_p2p.term.attrs_classes import CACHED_HASH
from barrel_p2p.term.read_only import PROTECTED, SHARED
from barrel_p2p.term.types import STRUCT, Atom
from barrel_p2p.term.versions import Match, is_erased

#: The bytes of a term have these if it has any object.
STRUCT_BYTES: Final = STRUCT.encode()


def require_frozen(value: Any) -> None:
    """Raise TypeError for an object whose fields can be assigned, because such a change would reach no node."""
    waiting = [value]
    while waiting:
        each = waiting.pop()
        kind: Any = type(each)
        if kind in SHARED or holds_only(each, SHARED):
            continue
        if fields.are_sent(kind):
            parts = fields.of(each)
            if parts and not fields.are_frozen(kind):
                raise TypeError(_not_frozen(kind))
            waiting += parts.values()
        elif kind in classes.own_loads:
            continue
        elif kind not in PROTECTED and isinstance(each, (MutableMapping, MutableSequence, MutableSet)):
            raise TypeError(
                f"a map takes only values that it can make read-only, and the class of an object makes a "
                f"{kind.__name__} of a field. Let it make a list, a dict, a set, or a container of `collections`"
            )
        elif isinstance(each, Mapping):
            waiting += (*each, *each.values())
        elif isinstance(each, (list, tuple, set, frozenset, deque)):
            waiting += each


def _not_frozen(kind: type) -> str:
    name = kind.__name__
    if issubclass(kind, Struct):
        line = f"class {name}(msgspec.Struct, frozen=True)"
    elif models.is_model(kind):
        line = f"class {name}(BaseModel, frozen=True)"
    elif hasattr(kind, "__attrs_attrs__") and not dataclasses.is_dataclass(kind):
        line = "@attrs.frozen"
    else:
        line = "@dataclass(frozen=True)"
    return (
        f"a map takes only frozen objects, because a change of a field would reach no other node, and {name} isn't "
        f"frozen. Declare it with `{line}`. If the class isn't yours, register it with "
        f'`sendable("{name}", dump=..., load=...)({name})`, and each read gives a copy'
    )


def keep_unknown_fields(old: Any, new: Any) -> None:
    """Give the objects in ``new`` the fields that other versions of their classes have written to ``old``.

    Two objects correspond if they have the same class, and the same keys and fields lead to them.
    """
    waiting = [(old, new)]
    while waiting:
        old, new = waiting.pop()
        if isinstance(old, dict) and type(new) is dict:
            old_parts, new_parts = old, new
        elif fields.are_sent(type(new)) and (known := _fields_as(type(new), old)) is not None:
            (old_parts, unknown), new_parts = known, fields.of(new)
            own = unknown_fields.of(new)
            if unknown:
                kept = unknown if own is None else unknown | own.fields
                unknown_fields.keep(new, unknown_fields.Unknown(kept, were_stored=False))
        else:
            continue
        if not holds_only(new_parts, SHARED):
            waiting += ((old_parts[key], part) for key, part in new_parts.items() if key in old_parts)


def _fields_as(kind: type, old: Any) -> tuple[dict[Any, Any], dict[Any, Any]] | None:
    """The known and the unknown fields of a value of this class. It may have stayed a struct."""
    if type(old) is kind:
        kept = unknown_fields.of(old)
        known, unknown = fields.of(old), {} if kept is None else kept.fields
    elif type(old) is dict and type(name := old.get(STRUCT)) is Atom and classes.find(name) is kind:
        match = Match(kind, old)
        known, unknown = match.attributes, match.unknown
    else:
        return None
    if hasattr(kind, "__attrs_attrs__"):  # Such a class is offered all attributes that arrive.
        declared = {CACHED_HASH, *(field.name for field in kind.__attrs_attrs__)}
        others = [name for name in known if name not in declared and not is_erased(kind, name)]
        unknown = unknown | {Atom(name): known[name] for name in others}
    return known, unknown
