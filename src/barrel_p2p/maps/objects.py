"""The rules for the objects in the value of a map."""

from __future__ import annotations

import dataclasses
import sys
from collections import deque
from collections.abc import Iterator, Mapping, MutableMapping, MutableSequence, MutableSet
from enum import Enum
from functools import lru_cache
from typing import Any, Final

from msgspec import Struct

from barrel_p2p._native import holds_only
from barrel_p2p.term import classes, fields, models, plain_classes, unknown_fields, values
from barrel_p2p.term.attrs_classes import CACHED_HASH
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.read_only import PROTECTED, SHARED
from barrel_p2p.term.types import STRUCT
from barrel_p2p.term.versions import is_erased

_STRUCT_BYTES: Final = STRUCT.encode()
_SHORT_ATOM: Final = b"w"  # a tag of the external term format, before the length and the text


def has_objects(data: bytes) -> bool:
    """False if an encoded value has no object. A text in the value may make it True."""
    return data.find(_STRUCT_BYTES) >= 0  # ``in`` takes twice as long.


def require_frozen(outermost: Any, data: bytes, codec: Codec) -> None:
    """Raise TypeError for an object whose fields can be assigned, because such a change would reach no node.

    ``data`` is an encoded value of the class ``outermost``. The classes that it names decide most cases. Only the
    others need the objects that a reader would get.
    """
    count = data.count(_STRUCT_BYTES)
    # An unregistered named tuple travels without its name, so the only object may be one of its items.
    if not count or (count == 1 and _is_frozen_data(outermost) and not issubclass(outermost, tuple)):
        return
    if all(map(_names_frozen_class, data.split(_STRUCT_BYTES)[1:])):
        return
    for each in _parts(codec.decode(data)):
        kind: Any = type(each)
        if fields.are_sent(kind):
            if not fields.are_frozen(kind) and fields.of(each):
                raise TypeError(_not_frozen(kind))
        elif kind not in PROTECTED and isinstance(each, (MutableMapping, MutableSequence, MutableSet)):
            raise TypeError(
                f"a map takes only values that it can make read-only, and the class of an object makes a "
                f"{kind.__name__} of a field. Let it make a list, a dict, a set, or a container of `collections`"
            )


def _names_frozen_class(rest: bytes) -> bool:
    """Whether some bytes begin with the name of a class whose objects are frozen, and hold just what is sent."""
    if len(rest) < 2 or not rest.startswith(_SHORT_ATOM):
        return False
    name = rest[2 : 2 + rest[1]].decode(errors="replace")
    if name in values.READERS:
        return True
    kind: Any = classes.find(name)
    return _is_frozen_data(kind) and kind not in classes.own_loads


@lru_cache(1024)
def _is_frozen_data(kind: Any) -> bool:
    if kind is None:
        return False
    if issubclass(kind, Enum):
        return True
    has_code = models.is_model(kind) or plain_classes.runs_code(kind)
    return not has_code and fields.are_sent(kind) and fields.are_frozen(kind)


def _parts(value: Any) -> Iterator[Any]:
    """A decoded value and all that it holds, except for what needs no check, and objects with their own ``load``."""
    waiting = [value]
    while waiting:
        each = waiting.pop()
        kind: Any = type(each)
        if kind in SHARED or kind in classes.own_loads or holds_only(each, SHARED):
            continue
        yield each
        if fields.are_sent(kind):
            waiting += fields.of(each).values()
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


def unknown_fields_in(value: Any) -> tuple[str, ...]:
    """The fields in a decoded value that only other versions of its classes know, each as ``Class.field``."""
    if not unknown_fields.exist() and "attr" not in sys.modules:
        return ()
    return tuple({f"{type(each).__name__}.{name}" for each in _parts(value) for name in _unknown_fields_of(each)})


def _unknown_fields_of(value: Any) -> list[Any]:
    kind = type(value)
    kept = unknown_fields.of(value)
    names = [] if kept is None else list(kept.fields)
    if hasattr(kind, "__attrs_attrs__") and fields.are_sent(kind):  # Such a class takes all attributes that arrive.
        declared = {CACHED_HASH, *(field.name for field in kind.__attrs_attrs__)}
        names += [name for name in fields.of(value) if name not in declared and not is_erased(kind, name)]
    return names
