"""Gives the fields of an arriving object the members of a ``StrEnum`` or an ``IntEnum``, at any depth.

Such a member travels as its plain value. The converter of typed methods rebuilds it, but gets only the *outline* of the
field's annotation: its enums, and the containers that lead to them. So nothing else in the field changes.

A peer can name the class. So the names of an annotation in quotes are only looked up, and nothing is evaluated.
"""

from __future__ import annotations

import enum
from collections import abc
from collections.abc import Callable, Hashable
from functools import lru_cache
from types import GenericAlias, NoneType
from typing import Any, Final, Literal, TypedDict, Union

from msgspec import Struct

from barrel_p2p.term import classes
from barrel_p2p.term.annotations import converter_for
from barrel_p2p.term.hints import alternatives, is_plain_enum, looked_up_hints

MAX_DEPTH: Final = 16  # of an annotation, which may contain itself
MAX_PARTS: Final = 1000  # likewise

_SCALARS: Final = (NoneType, str, bytes, int, float, bool)


class _Other:
    """Stands for a class whose objects arrive whole."""


@lru_cache(1024)
def converters(kind: type) -> dict[str, Callable[[Any], Any]]:
    """The converter of each field that has enums within it. ``classes.members_of_fields`` has the simplest fields."""
    found = {}
    for name, annotation in looked_up_hints(kind).items():
        outliner = _Outliner()
        outline = outliner.outline(annotation, MAX_DEPTH, keeps_enums=issubclass(kind, Struct))
        if outliner.has_enums and name not in classes.members_of_fields(kind) and (convert := converter_for(outline)):
            found[name] = convert
    return found


class _Outliner:
    """With ``keeps_enums``, a member travels with its class, as in the lists, tuples and dict values of a struct.

    A plain value must stay plain there, as for a registered enum. A member would change its bytes, and so its key.
    """

    def __init__(self) -> None:
        self.has_enums = False
        self._parts = 0

    def outline(self, annotation: Any, depth: int, keeps_enums: bool) -> Any:
        self._parts += 1
        if not depth or self._parts > MAX_PARTS:
            return Any
        members = [self._member(*each, depth - 1, keeps_enums) for each in alternatives(annotation)]
        return Union[tuple(members)]  # noqa: UP007 - any number of members

    def _member(self, kind: Any, arguments: tuple[Any, ...], depth: int, keeps_enums: bool) -> Any:
        def inner(annotation: Any, keeps: bool = keeps_enums) -> Any:
            return ... if annotation is ... else self.outline(annotation, depth, keeps)

        if kind is Literal:
            is_known = self._member(type(arguments[0]), (), depth, keeps_enums) is not _Other
            return Literal[arguments[0]] if is_known and isinstance(arguments[0], Hashable) else _Other
        if kind is object:
            return Any
        if kind in _SCALARS:
            return kind
        if issubclass(kind, enum.Enum):
            is_rebuilt = is_plain_enum(kind) and kind not in classes.written and not keeps_enums
            self.has_enums |= is_rebuilt
            return kind if is_rebuilt else _Other
        if kind in classes.written:
            return _Other
        if issubclass(kind, dict) and hasattr(kind, "__required_keys__"):
            fields = {name: inner(each) for name, each in looked_up_hints(kind).items()}
            return TypedDict(kind.__name__, fields, total=False)  # type: ignore[operator]
        if issubclass(kind, tuple) and hasattr(kind, "_fields"):  # It arrives as a plain tuple.
            hints = looked_up_hints(kind)
            return GenericAlias(tuple, tuple(inner(hints.get(name, Any), False) for name in kind._fields))
        if not issubclass(kind, abc.Iterable):
            return _Other
        if issubclass(kind, abc.Mapping):
            key, value, *_ = *arguments, Any, Any
            return GenericAlias(dict, (inner(key, False), inner(value)))
        if kind is tuple and arguments:
            return GenericAlias(tuple, tuple(map(inner, arguments)))
        item, *_ = *arguments, Any
        keeps = keeps_enums and not issubclass(kind, abc.Set)
        return GenericAlias(kind if kind in (list, set, frozenset) else abc.Iterable, inner(item, keeps))


classes.enum_converters = converters
