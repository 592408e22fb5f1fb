"""Evaluates annotations, and reduces their many spellings to the types that they allow."""

from __future__ import annotations

import inspect
import sys
from contextlib import suppress
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, TypeVar, Union, get_args, get_origin, get_type_hints

from barrel_p2p.term import models

_UNEVALUATED: Final[dict[str, Any]] = {}
if sys.version_info >= (3, 14):  # else a name that only type checkers import would raise
    from annotationlib import Format

    _UNEVALUATED["format"] = Format.FORWARDREF


def hints_of(owner: Any) -> dict[str, Any]:
    """The annotations of a function or a class, without those that can't be evaluated."""
    hints: dict[str, Any] = {}
    for each in reversed(owner.__mro__) if isinstance(owner, type) else (inspect.unwrap(owner),):
        module = sys.modules.get(getattr(each, "__module__", ""))
        names = getattr(each, "__globals__", None) or getattr(module, "__dict__", {})
        own = {parameter.__name__: parameter for parameter in getattr(each, "__type_params__", ())}
        if isinstance(each, type):
            own |= {name: part for name, part in vars(each).items() if isinstance(part, type)} | {each.__name__: each}
        for name, annotation in _annotations(each).items():
            with suppress(Exception):  # an annotation may be any expression, with names that only checkers know
                hints[name] = _evaluated(annotation, names, own)
    return hints


def _annotations(owner: Any) -> dict[str, Any]:
    try:
        return inspect.get_annotations(owner, **_UNEVALUATED)
    except TypeError:  # a callable object, such as a ``partial``
        return {}


def _evaluated(annotation: Any, names: dict[str, Any], own: dict[str, Any]) -> Any:
    holder = type("Holder", (), {"__annotations__": {"it": annotation}})  # only a class may have ``Final``
    return get_type_hints(holder, names, own)["it"]


def field_hints(kind: Any, arguments: tuple[Any, ...]) -> dict[str, Any]:
    """The annotations of a class's fields. ``arguments`` are those of a generic class."""
    hints = hints_of(kind)
    if models.is_model(kind):  # pydantic fills in the type variables itself
        hints |= {name: field.annotation for name, field in kind.model_fields.items()}
    return dict(zip(hints, _substituted(tuple(hints.values()), _variables(kind, arguments)), strict=True))


def alternatives(annotation: Any) -> list[tuple[Any, tuple[Any, ...]]]:
    """The classes that an annotation allows, with their arguments. A ``Literal`` has one entry for each value."""
    origin, arguments = get_origin(annotation) or annotation, get_args(annotation)
    if origin in (Union, UnionType):
        return [each for member in arguments for each in alternatives(member)]
    if origin is Literal:
        return [(Literal, (each,)) for each in arguments]
    if origin is Annotated or getattr(origin, "_name", None) in ("Final", "ReadOnly", "Required", "NotRequired"):
        return alternatives(arguments[0] if arguments else Any)
    if hasattr(origin, "__supertype__"):  # a NewType
        return alternatives(origin.__supertype__)
    if type(origin).__name__ == "TypeAliasType":
        with suppress(Exception):  # it is evaluated only now, and may have names that only checkers know
            names = getattr(sys.modules.get(origin.__module__), "__dict__", {})
            value = _evaluated(origin.__value__, names, {origin.__name__: origin})
            return alternatives(*_substituted((value,), dict(zip(origin.__type_params__, arguments, strict=False))))
    if origin is None:
        return [(NoneType, ())]
    return [(origin, arguments) if isinstance(origin, type) and origin is not Any else (object, ())]


def _variables(kind: Any, arguments: tuple[Any, ...]) -> dict[Any, Any]:
    """What the type variables of a class and of its generic bases stand for."""
    variables = dict(zip(getattr(kind, "__parameters__", ()), arguments, strict=False))
    for base in getattr(kind, "__orig_bases__", ()):
        if get_origin(base) is not None:
            variables = _variables(get_origin(base), _substituted(get_args(base), variables)) | variables
    return variables


def _substituted(arguments: tuple[Any, ...], variables: dict[Any, Any]) -> tuple[Any, ...]:
    def substitute(annotation: Any) -> Any:
        if isinstance(annotation, TypeVar):
            return variables.get(annotation, Any)
        parameters = getattr(annotation, "__parameters__", ()) if get_origin(annotation) is not None else ()
        with suppress(TypeError):  # a ParamSpec or a TypeVarTuple, which no message fills
            return annotation[_substituted(parameters, variables)] if parameters else annotation
        return Any

    return tuple(map(substitute, arguments))
