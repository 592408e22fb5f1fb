"""Makes an object of a struct that another version of its class may have written, in a message or in stored data.

A field that the struct lacks takes its default. A field that the class lacks stays with the object (see
``unknown_fields.py``), unless the class erases it with a class attribute of that name whose value or type is None.
A struct that differs in both ways may have a renamed field. The caller decides whether that becomes an object.
"""

from __future__ import annotations

import dataclasses
import enum
import functools
import inspect
import logging
from collections.abc import Callable
from typing import Any

from msgspec import UNSET, Struct

from barrel_p2p.term import models, plain_classes, unknown_fields
from barrel_p2p.term.hints import erased_fields, signature_of
from barrel_p2p.term.types import STRUCT

log = logging.getLogger("barrel_p2p.term")


class Mismatch(ValueError):
    """Says why a class doesn't take a struct, and what to do."""


class Fields(Struct, frozen=True):
    """The fields of a class.

    Attributes:
        known: The attributes that it takes. None: it takes any, or checks them itself.
        written: Those that each of its objects is written with.
        required: Those without a default.
    """

    known: frozenset[str] | None = None
    written: frozenset[str] = frozenset()
    required: frozenset[str] = frozenset()

    def match(self, names: list[str]) -> bool:
        """Whether a struct with these attributes lacks no field, and has no unknown one."""
        are_known = self.known is None or self.known.issuperset(names)
        return are_known and self.written.issubset(names)


class Match:
    """A struct, compared with a class.

    Attributes:
        attributes: What the class takes of it.
        unknown: What it doesn't take, and doesn't erase.
        erased: What it erases.
        absent: The fields that the struct lacks.
    """

    __slots__ = ("absent", "attributes", "erased", "kind", "unknown")

    def __init__(self, kind: type, struct: dict[Any, Any]) -> None:
        fields = fields_of(kind)
        self.kind = kind
        self.attributes = attributes_of(struct)
        self.absent = fields.written.difference(self.attributes)
        self.unknown: dict[Any, Any] = {}
        self.erased: dict[Any, Any] = {}
        if fields.known is not None and not fields.known.issuperset(self.attributes):
            for name, part in struct.items():
                if name != STRUCT and str(name) not in fields.known:
                    self.attributes.pop(str(name), None)
                    (self.erased if is_erased(kind, str(name)) else self.unknown)[name] = part

    @property
    def may_be_renamed(self) -> bool:
        return bool(self.unknown and self.absent)

    @property
    def lacks_required(self) -> frozenset[str]:
        return self.absent & fields_of(self.kind).required

    def difference(self) -> str:
        return f"it lacks the field {min(self.absent)!r}, and has the unknown field {min(map(str, self.unknown))!r:.80}"

    def build(self, load: Callable[[dict[str, Any]], Any], *, is_stored: bool) -> Any:
        """Make the object. Raises ``Mismatch``, or whatever the class raises."""
        if not self.absent and not self.unknown:
            return load(self.attributes)
        if missing := self.lacks_required:
            raise Mismatch(f"it lacks the field {min(missing)!r}. Give that field a default")
        value = load(self.attributes)
        for field in sorted(self.absent):
            if not hasattr(value, field):  # ``__init__`` doesn't take it, and nothing else has set it
                raise Mismatch(f"it lacks the field {field!r}. Give that field a default")
        if self.unknown:
            unknown_fields.keep(value, unknown_fields.Unknown(self.unknown, is_stored))
            self._tell()
        return value

    def _tell(self) -> None:
        name = plain_classes.name_of(self.kind)
        if self.absent and is_first(self.kind, "renamed"):
            text = (
                "a value of %s takes a default, because %s. If you have renamed the field, keep the old one beside the "
                "new one, and copy its value. If you have dropped it, erase it with a class attribute that is None"
            )
            log.warning(text, name, self.difference())
        elif not self.absent and is_first(self.kind, "unknown"):
            text = "values of %s have the unknown field %.80r, which is kept for other versions of the class"
            log.info(text, name, min(map(str, self.unknown)))


def is_erased(kind: type, name: str) -> bool:
    return inspect.getattr_static(kind, name, True) is None or name in erased_fields(kind)


def attributes_of(struct: dict[Any, Any]) -> dict[str, Any]:
    return {str(attribute): part for attribute, part in struct.items() if attribute != STRUCT}


def is_first(kind: type, topic: object) -> bool:
    """Whether nothing was logged about this topic for a class. All values of a class tend to differ in the same way."""
    told = _told(kind)
    is_new = topic not in told
    told.add(topic)
    return is_new


def was_told(kind: type, topic: object) -> bool:
    return topic in _told(kind)


@functools.lru_cache(1024)
def _told(kind: type) -> set[object]:
    return set()


@functools.lru_cache(1024)
def fields_of(kind: Any) -> Fields:
    if issubclass(kind, enum.Enum):
        return Fields()
    if models.is_model(kind):
        known, required = models.fields(kind)
        return Fields(known, frozenset(kind.model_fields), required)
    if issubclass(kind, Struct):
        names, defaults = frozenset(kind.__struct_fields__), plain_classes.defaults(kind)
        unset = {name for name, default in defaults.items() if default is UNSET}
        return Fields(names, names - unset, names.difference(defaults))
    if dataclasses.is_dataclass(kind):
        names = frozenset(field.name for field in dataclasses.fields(kind))
    elif issubclass(kind, tuple) and hasattr(kind, "_fields"):
        names = frozenset(kind._fields)
    else:
        return Fields()
    parameters = signature_of(kind).parameters.values()
    return Fields(names, names, names & {each.name for each in parameters if each.default is each.empty})
