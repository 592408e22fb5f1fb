"""Checks the arguments of a call before the method runs, so that a caller's mistake doesn't crash the server.

An argument is first rebuilt as its annotation says. The check then looks at the outermost type only.
"""

from __future__ import annotations

import dataclasses
import enum
import inspect
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import cached_property
from itertools import takewhile
from numbers import Integral, Real
from types import GenericAlias, NoneType, UnionType
from typing import Any, Final, Union, get_args, get_origin

from msgspec import Struct

from barrel_p2p.term import models
from barrel_p2p.term.annotations import Converter, allows, converter_for, has_parts
from barrel_p2p.term.hints import hints_of, signature_of, unaliased
from barrel_p2p.term.objects import Dropped
from barrel_p2p.term.texts import text_if_valid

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

Arguments = tuple[tuple[Any, ...], dict[str, Any]]


def positional_names(signature: inspect.Signature) -> tuple[str, ...]:
    """The names of the parameters that have a position, without ``self``."""
    return tuple(name for name, each in signature.parameters.items() if each.kind <= each.POSITIONAL_OR_KEYWORD)[1:]


class Parameters:
    """The parameters of a method.

    Attributes:
        positional: The names of the parameters that have a position, without ``self``.
        defaults: The values of the parameters that have a default.
        shapes: The classes of the elements of requests that have passed as they were. A further one needs no check.
    """

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function
        self.signature = signature_of(function)
        parameters = self.signature.parameters.values()
        self.positional = positional_names(self.signature)
        self.defaults = {each.name: each.default for each in parameters if each.default is not each.empty}
        self._named = {each.name for each in parameters if each.kind == each.POSITIONAL_OR_KEYWORD}
        self.shapes: set[tuple[type, ...]] = set()

    def by_position(self, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> Arguments:
        """Turn as many keyword arguments as possible into positional ones. The others keep their order."""
        if self.are_last(keywords, len(arguments) + len(keywords)):
            return (*arguments, *keywords.values()), {}
        movable = self._named & keywords.keys()
        moved = list(takewhile(movable.__contains__, self.positional[len(arguments) :]))
        rest = {name: value for name, value in keywords.items() if name not in moved}
        return (*arguments, *map(keywords.get, moved)), rest

    def are_last(self, names: Collection[str], count: int) -> bool:
        """Whether keywords name the last of ``count`` arguments in their order, so that positions mean the same."""
        if len(names) > count:
            return False
        return tuple(names) == self.positional[count - len(names) : count] and self._named.issuperset(names)

    def check(self, request: tuple[Any, ...], keywords: dict[str, Any]) -> Arguments:
        """Return the arguments for the function, without ``self``. Raise TypeError if they are wrong."""
        if keywords and self.are_last(keywords, len(request) - 1 + len(keywords)):
            request, keywords = (*request, *keywords.values()), {}
        if not keywords and tuple(map(type, request)) in self.shapes:
            return request[1:], {}
        bound = self.signature.bind(*request, **keywords)  # the name stands in for ``self``
        is_usual = not keywords
        for name, value in bound.arguments.items():
            if (convert := self._converters.get(name)) is not None:
                bound.arguments[name] = _converted(name, convert, value)
                is_usual = is_usual and bound.arguments[name] is value and not _may_need_converter(value)
                value = bound.arguments[name]
            classes = self._classes.get(name)
            if classes is not None and not isinstance(value, classes):
                is_usual = False
                if value is not self.signature.parameters[name].default:
                    bound.arguments[name] = self._as_text(name, value)
        if is_usual and len(self.shapes) < MOST_SHAPES:
            self.shapes.add(tuple(map(type, request)))
        return bound.args[1:], bound.kwargs

    def rebuilt(self, name: str, value: Any) -> Any:
        """One argument as ``check`` would return it, or as it is if it is wrong."""
        if (convert := self._converters.get(name)) is not None:
            try:
                value = convert(value)
            except Dropped:
                return value
        if not isinstance(value, self._classes.get(name, object)):
            with suppress(TypeError):
                return self._as_text(name, value)
        return value

    def accepted(self, name: str, value: Any) -> Any:
        """One argument as ``check`` would return it. Raises TypeError if it is wrong."""
        if (convert := self._converters.get(name)) is not None:
            value = convert(value)
        return value if isinstance(value, self._classes.get(name, object)) else self._as_text(name, value)

    def _as_text(self, name: str, value: Any) -> Any:
        """Erlang has one type for text and bytes."""
        hint = self._hints[name]
        if type(value) is bytes and str in self._classes[name]:
            if isinstance(text := text_if_valid(value), str):
                return text
        elif name in self._converters and allows(hint, value):  # it is ambiguous, which the log says
            return value
        if isinstance(value, _admitted(hint)):  # An alias is converted, but it isn't among the checked annotations.
            return value
        annotation = self.signature.parameters[name].annotation
        wanted = annotation if isinstance(annotation, str) else inspect.formatannotation(annotation)
        raise TypeError(f"{name} must be {wanted}, not {_type_name(value)}")

    @cached_property
    def _hints(self) -> dict[str, Any]:
        """The annotations of the bound arguments. The first call asks, because all names are defined by then."""
        hints, found = hints_of(self._function), {}
        for each in list(self.signature.parameters.values())[1:]:
            if each.name in hints:
                hint = hints[each.name]
                if each.kind == each.VAR_POSITIONAL:
                    hint = GenericAlias(tuple, (hint, ...))
                found[each.name] = GenericAlias(dict, (str, hint)) if each.kind == each.VAR_KEYWORD else hint
        return found

    @cached_property
    def _classes(self) -> dict[str, tuple[type, ...]]:
        return {name: _admitted(unaliased(hint)) for name, hint in self._hints.items()}

    @cached_property
    def _converters(self) -> dict[str, Converter]:
        return {name: convert for name, hint in self._hints.items() if (convert := converter_for(hint)) is not None}


def _converted(name: str, convert: Converter, value: Any) -> Any:
    try:
        return convert(value)
    except Dropped as error:
        raise TypeError(f"in {name}, {error}") from None


def _type_name(value: Any) -> str:
    """The value itself may be a secret."""
    return "None" if value is None else type(value).__qualname__


def _may_need_converter(value: Any) -> bool:
    """Whether a converter that has left this value alone may rebuild another value of the same class."""
    return has_parts(value) or type(value) in (int, float, str, bytes)


def _admitted(annotation: Any) -> tuple[type, ...]:
    origin = get_origin(annotation) or annotation
    if origin in (Union, UnionType):
        return tuple(admitted for member in get_args(annotation) for admitted in _admitted(member))
    if not isinstance(origin, type):
        return (object,)
    if dataclasses.is_dataclass(origin) or issubclass(origin, (enum.Enum, Struct)):
        return (origin,)
    if models.is_model(origin):  # ``Page[int]`` is a subclass of ``Page``, and a ``Page`` may stand for it
        return (models.origin(origin),)
    return _ADMITS.get(origin, (object,))
