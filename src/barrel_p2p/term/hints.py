"""Evaluates annotations, and reduces their many spellings to the types that they allow.

No other module reads the program's signatures and annotations. Since Python 3.14, reading them evaluates them, and a
name that only type checkers import would raise.
"""

from __future__ import annotations

import ast
import builtins
import dataclasses
import enum
import inspect
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from types import GenericAlias, NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Final,
    ForwardRef,
    Literal,
    NotRequired,
    Optional,
    Required,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

from barrel_p2p.term import models

_TEXTS: Final = (str, "str", str | None, "str | None", "Optional[str]")
_MAX_REPETITIONS: Final = 4  # of an alias within itself
_UNEVALUATED: Final[dict[str, Any]] = {}
_AS_SOURCE: Final[dict[str, Any]] = {}
if sys.version_info >= (3, 14):
    from annotationlib import Format

    _UNEVALUATED["format"] = Format.FORWARDREF
    _AS_SOURCE["annotation_format"] = Format.STRING


def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """The signature of a function or a class. Its annotations are only fit to be shown."""
    return inspect.signature(function, follow_wrapped=follow_wrapped, **_AS_SOURCE)


def hints_of(owner: Any) -> dict[str, Any]:
    """The annotations of a function or a class, without those that can't be evaluated."""
    hints: dict[str, Any] = {}
    for each in reversed(owner.__mro__) if isinstance(owner, type) else (inspect.unwrap(owner),):
        names = getattr(each, "__globals__", None) or _globals_of(each)
        own = {parameter.__name__: parameter for parameter in getattr(each, "__type_params__", ())}
        if isinstance(each, type):
            own |= {name: part for name, part in vars(each).items() if isinstance(part, type)} | {each.__name__: each}
        for name, annotation in annotations_of(each).items():
            with suppress(Exception):  # an annotation may be any expression, with names that only checkers know
                hints[name] = _evaluated(annotation, names, own)
    return hints


def annotations_of(owner: Any) -> dict[str, Any]:
    """The annotations as they are written, without those of base classes."""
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
    if _is_alias(origin):
        with suppress(RecursionError):  # ``type A = A | None``
            return alternatives(_target(annotation))
    if origin is None:
        return [(NoneType, ())]
    return [(origin, arguments) if isinstance(origin, type) and origin is not Any else (object, ())]


def unaliased(annotation: Any) -> Any:
    """An annotation with the targets of the aliases that ``type`` has made, at its top and among its union."""
    origin = get_origin(annotation) or annotation
    with suppress(RecursionError, TypeError):  # an alias may stand for itself, or for any value
        if origin in (Union, UnionType):
            return Union[tuple(map(unaliased, get_args(annotation)))]  # noqa: UP007 - any number of members
        if _is_alias(origin):
            return unaliased(_target(annotation))
    return annotation


def _is_alias(origin: Any) -> bool:
    return type(origin).__name__ == "TypeAliasType"  # of ``typing`` or of ``typing_extensions``


def _target(annotation: Any) -> Any:
    alias = get_origin(annotation) or annotation
    try:
        value = _evaluated(alias.__value__, _globals_of(alias), {alias.__name__: alias})
    except Exception:  # it is evaluated only now, and may have names that only checkers know
        return Any
    variables = dict(zip(alias.__type_params__, get_args(annotation), strict=False))
    return _substituted((value,), variables)[0]


def _globals_of(owner: Any) -> dict[str, Any]:
    module = sys.modules.get(getattr(owner, "__module__", ""))
    return getattr(module, "__dict__", {})


@lru_cache(1024)
def text_fields(kind: Any) -> frozenset[str]:
    """The fields of a dataclass or a struct that are a ``str`` or a ``str | None``.

    A peer can name the class, so no annotation in quotes is evaluated.
    """
    is_text = {}
    for base in reversed(kind.__mro__):
        if dataclasses.is_dataclass(kind) and "__dataclass_fields__" not in vars(base):
            continue
        for name, annotation in annotations_of(base).items():
            is_text[name] = _is_text(annotation, _globals_of(base))
    return frozenset(filter(is_text.get, is_text))


def _is_text(annotation: Any, names: dict[str, Any]) -> bool:
    if isinstance(annotation, str):
        named = names.get(annotation.removesuffix(" | None"))
        if _is_alias(named):
            annotation = named
    return unaliased(annotation) in _TEXTS


@lru_cache(1024)
def erased_fields(kind: type) -> frozenset[str]:
    """The names that a class declares as ``ClassVar[None]``."""
    declared = {name: str(each) for base in reversed(kind.__mro__) for name, each in annotations_of(base).items()}
    return frozenset(name for name, text in declared.items() if text.endswith(("ClassVar[None]", "ClassVar[NoneType]")))


def enum_fields(kind: Any) -> dict[str, Any]:
    """The fields whose annotation is one ``StrEnum`` or ``IntEnum``, perhaps with None."""
    found = {}
    for name, annotation in looked_up_hints(kind).items():
        kinds = {each for each, _ in alternatives(annotation)} - {NoneType}
        if len(kinds) == 1 and is_plain_enum(only := kinds.pop()):
            found[name] = only
    return found


def is_plain_enum(kind: Any) -> bool:
    return isinstance(kind, enum.EnumType) and issubclass(kind, (str, int)) and not issubclass(kind, enum.Flag)


def looked_up_hints(kind: Any) -> dict[str, Any]:
    """The annotations of a class that a peer may have named, so that none of the program's expressions may run.

    The names of an annotation in quotes are only looked up. ``object`` stands for each part that is more than that.
    """
    hints = {}
    for base in reversed(kind.__mro__):
        if dataclasses.is_dataclass(kind) and "__dataclass_fields__" not in vars(base):
            continue
        names = _globals_of(base) | {name: part for name, part in vars(base).items() if isinstance(part, type)}
        for name, annotation in annotations_of(base).items():
            try:
                hints[name] = _unquoted(annotation, names, ())
            except (SyntaxError, RecursionError, TypeError, ValueError):  # An annotation may be any text or value.
                hints[name] = object
    return hints


def _unquoted(annotation: Any, names: dict[str, Any], open_texts: tuple[str, ...]) -> Any:
    """``open_texts`` are the quotes around this part. An alias may contain itself."""
    if isinstance(annotation, (str, ForwardRef)):
        text = annotation if isinstance(annotation, str) else annotation.__forward_arg__
        if open_texts.count(text) >= _MAX_REPETITIONS or len(open_texts) >= 2 * _MAX_REPETITIONS:
            return object
        return _unquoted(_of_source(ast.parse(text, mode="eval").body, names), names, (*open_texts, text))
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin is None or origin is Literal:
        return annotation
    parts = arguments[:1] if origin is Annotated else arguments
    return _subscripted(origin, [_unquoted(part, names, open_texts) for part in parts])


def _of_source(source: ast.expr, names: dict[str, Any]) -> Any:
    match source:
        case ast.Constant(value):
            return value
        case ast.BinOp(left, ast.BitOr(), right):
            return _subscripted(Union, [_of_source(left, names), _of_source(right, names)])
        case ast.Subscript(head, inner):
            parts = inner.elts if isinstance(inner, ast.Tuple) else [inner]
            return _subscripted(_looked_up(head, names), [_of_source(part, names) for part in parts])
    return _looked_up(source, names)


def _subscripted(form: Any, arguments: list[Any]) -> Any:
    """``form[arguments]``, without a call of the program's ``__class_getitem__``."""
    if form is Union or form is UnionType or form is Optional:
        return Union[(*arguments, None) if form is Optional else tuple(arguments)]  # noqa: UP007 - any number
    if form is Annotated or any(form is each for each in (Final, Required, NotRequired)):
        return arguments[0]
    if form is Literal:
        return Literal[tuple(arguments)]
    origin = get_origin(form) or form
    return GenericAlias(origin, tuple(arguments)) if isinstance(origin, type) or _is_alias(origin) else object


def _looked_up(source: ast.expr, names: dict[str, Any]) -> Any:
    match source:
        case ast.Name(name):
            return names.get(name, vars(builtins).get(name, object))
        case ast.Attribute(owner, name):
            found = _looked_up(owner, names)
            members: Any = found.__members__ if isinstance(found, enum.EnumType) else {}
            return members[name] if name in members else inspect.getattr_static(found, name, object)
    return object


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
