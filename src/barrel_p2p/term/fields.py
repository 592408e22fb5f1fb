"""Reads and replaces the fields of any object that travels by them, whichever library has made its class."""

from __future__ import annotations

import enum
from functools import lru_cache
from typing import Any

from msgspec import Struct

from barrel_p2p.term import classes, models, objects, unknown_fields, values


def are_sent(kind: Any) -> bool:
    """Whether the objects of a class travel by their fields. Only its ``dump`` knows one with its own ``load``."""
    if kind in classes.own_loads or issubclass(kind, enum.Enum):
        return False
    return kind in classes.written or _has_declared_fields(kind)


@lru_cache(1024)
def _has_declared_fields(kind: type) -> bool:
    is_named_tuple = issubclass(kind, tuple) and hasattr(kind, "_fields")
    return is_named_tuple or values.travels_by_fields(kind) or models.is_model(kind)


@lru_cache(1024)
def are_frozen(kind: Any) -> bool:
    """Whether a class declares that its fields can't be assigned."""
    if issubclass(kind, Struct):
        return bool(kind.__struct_config__.frozen)
    if models.is_model(kind):
        each_is_frozen = all(field.frozen for field in kind.model_fields.values())
        return bool(kind.model_config.get("frozen") or (each_is_frozen and kind.model_config.get("extra") != "allow"))
    if hasattr(kind, "__dataclass_params__"):
        return bool(kind.__dataclass_params__.frozen)
    is_frozen_by_attrs = getattr(kind.__setattr__, "__name__", "") == "_frozen_setattrs"
    return is_frozen_by_attrs or issubclass(kind, tuple)


def of(value: Any) -> dict[str, Any]:
    """The fields of an object. The extra ones of a model count as one."""
    kind: Any = type(value)
    if (names := _names_of_plain_data(kind)) is not None:
        return {name: getattr(value, name, None) for name in names}
    if issubclass(kind, tuple):
        return dict(zip(kind._fields, value, strict=False))
    if not objects.has_fields(kind):
        return dict(classes.conversion(kind)[0](value))
    fields = {name: getattr(value, name, None) for name in objects.field_names(kind)}
    if value.__pydantic_extra__:
        fields[models.EXTRA] = value.__pydantic_extra__
    return fields


@lru_cache(1024)
def _names_of_plain_data(kind: Any) -> tuple[str, ...] | None:
    """The fields of a dataclass or a struct. None for any other class."""
    is_plain = objects.has_fields(kind) and not models.is_model(kind) and not issubclass(kind, tuple)
    return tuple(objects.field_names(kind)) if is_plain else None


def replaced(value: Any, changes: dict[str, Any]) -> Any:
    """A copy in which some fields have other values, or the object itself if none has. No ``__init__`` runs."""
    if not changes:
        return value
    if isinstance(value, tuple):
        return unknown_fields.passed_on(value, tuple.__new__(type(value), (of(value) | changes).values()))
    kind: Any = type(value)
    return objects.replacer(kind)(value, changes)
