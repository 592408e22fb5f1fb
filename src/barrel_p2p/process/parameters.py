"""Checks the arguments of a call before the method runs, so that a caller's mistake doesn't crash the server.

The check looks at the outermost type only, and only at types that arrive as they were sent.
"""

from __future__ import annotations

import dataclasses
import enum
import inspect
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cached_property
from numbers import Integral, Real
from types import NoneType, SimpleNamespace, UnionType
from typing import Any, Final, Union, get_args, get_origin, get_type_hints

from msgspec import Struct

from barrel_p2p.support.shown import shown
from barrel_p2p.term.models import is_model

MOST_SHAPES: Final = 64  # that a method remembers; callers use a few

#: The classes that an annotation admits. Scalars of numpy are ``Integral`` or ``Real``.
_ADMITS: Final[dict[Any, tuple[type, ...]]] = {
    NoneType: (NoneType,),
    bool: (bool,),
    int: (Integral,),
    float: (Real,),
    str: (str,),
    bytes: (bytes, bytearray, memoryview),
    list: (list,),
    tuple: (tuple,),
    dict: (Mapping,),
}

_SIGNATURE_OPTIONS: Final[dict[str, Any]] = {}
if sys.version_info >= (3, 14):  # else a name that only type checkers import would raise
    from annotationlib import Format

    _SIGNATURE_OPTIONS["annotation_format"] = Format.STRING


class Parameters:
    """The parameters of a method.

    Attributes:
        shapes: The classes of the elements of requests that have passed as they were. A further one needs no check.
    """

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function
        self._signature = inspect.signature(function, **_SIGNATURE_OPTIONS)
        self.shapes: set[tuple[type, ...]] = set()

    def by_position(
        self, arguments: tuple[Any, ...], keywords: dict[str, Any]
    ) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Turn as many keyword arguments as possible into positional ones."""
        try:
            bound = self._signature.bind(None, *arguments, **keywords)
        except TypeError:
            return arguments, keywords
        return bound.args[1:], bound.kwargs

    def check(self, request: tuple[Any, ...], keywords: dict[str, Any]) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Return the arguments for the function, without ``self``. Raise TypeError if they are wrong."""
        bound = self._signature.bind(*request, **keywords)  # the name stands in for ``self``
        is_usual = not keywords
        for name, value in bound.arguments.items():
            classes = self._classes.get(name)
            if classes is not None and not isinstance(value, classes):
                is_usual = False
                if value is not self._signature.parameters[name].default:
                    bound.arguments[name] = self._converted(name, value)
        if is_usual and len(self.shapes) < MOST_SHAPES:
            self.shapes.add(tuple(map(type, request)))
        return bound.args[1:], bound.kwargs

    def _converted(self, name: str, value: Any) -> Any:
        """Erlang has one type for text and bytes."""
        if type(value) is bytes and str in self._classes[name]:
            with suppress(UnicodeDecodeError):
                return value.decode()
        annotation = self._signature.parameters[name].annotation
        wanted = annotation if isinstance(annotation, str) else inspect.formatannotation(annotation)
        raise TypeError(f"{name} must be {wanted}, not {shown(value, 100)}")

    @cached_property
    def _classes(self) -> dict[str, tuple[type, ...]]:
        """What each parameter admits, if that is known. The first call asks, because all names are defined by then."""
        names = getattr(inspect.unwrap(self._function), "__globals__", {})
        found = {}
        for each in list(self._signature.parameters.values())[1:]:
            if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
                with suppress(Exception):  # an annotation may be any expression, with names that only checkers know
                    hints = get_type_hints(SimpleNamespace(__annotations__={"it": each.annotation}), names)
                    found[each.name] = _admitted(hints["it"])
        return found


def _admitted(annotation: Any) -> tuple[type, ...]:
    origin = get_origin(annotation) or annotation
    if origin in (Union, UnionType):
        return tuple(admitted for member in get_args(annotation) for admitted in _admitted(member))
    if isinstance(origin, type):
        if dataclasses.is_dataclass(origin) or issubclass(origin, (enum.Enum, Struct)):
            return (origin,)
        if is_model(origin):  # ``Page[int]`` is a subclass of ``Page``, and a ``Page`` may stand for it
            return (getattr(origin, "__pydantic_generic_metadata__", {}).get("origin") or origin,)
    return _ADMITS.get(origin, (object,))
