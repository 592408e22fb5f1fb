"""Classes of attrs. Nothing here imports attrs: only a program that has done so has such classes."""

from __future__ import annotations

import inspect
import logging
import sys
from collections.abc import Container
from functools import cached_property
from typing import Any, Final

from barrel_p2p.term import plain_classes
from barrel_p2p.term.versions import is_first

log = logging.getLogger("barrel_p2p.term")

#: The attribute of ``cache_hash``. It travels as None, because each OS process hashes texts with a secret of its own.
CACHED_HASH: Final = "_attrs_cached_hash"

#: The registered classes whose bytes had their caches up to 0.8.0, by their names. A warning removes its class.
with_caches: Final[dict[str, type]] = {}


def record_caches(kind: type, name: str) -> None:
    """Prepare ``former_keys.warn_of_changed_key`` for a class that is being registered."""
    hashing = getattr(kind.__hash__, "__code__", None)
    if cached_properties(kind) or (hashing is not None and CACHED_HASH in hashing.co_names):
        with_caches[name] = kind


def cached_properties(kind: type) -> frozenset[str]:
    """The attributes in which the objects of an attrs class keep the values of a ``cached_property``."""
    if not hasattr(kind, "__attrs_attrs__"):
        return frozenset()
    names = {name for name, member in inspect.getmembers_static(kind) if isinstance(member, cached_property)}
    for base in kind.__mro__:
        # With slots, attrs replaces each such property by a slot, which a generated ``__getattr__`` fills.
        code = getattr(vars(base).get("__getattr__"), "__code__", None)
        if code is not None and code.co_filename.startswith("<attrs generated"):
            names.update(vars(base)["__slots__"])
    return frozenset(names - {CACHED_HASH, *(field.name for field in kind.__attrs_attrs__)})


def complete(value: Any, given: Container[str]) -> None:
    """Set what the ``__init__`` of attrs would set besides the given attributes."""
    kind = type(value)
    if CACHED_HASH in given:
        object.__setattr__(value, CACHED_HASH, None)
    for field in getattr(kind, "__attrs_attrs__", ()):
        if field.name in given:
            continue
        if field.default is not sys.modules["attr"].NOTHING:
            _set_default(value, field)
        elif field.init and is_first(kind, ("lacks", field.name)):  # no error: the program may add the attribute
            text = "a loaded or received %s lacks the field %r, so reading it fails. Give that field a default"
            log.warning(text, plain_classes.name_of(kind), field.name)


def _set_default(value: Any, field: Any) -> None:
    default = field.default
    if isinstance(default, sys.modules["attr"].Factory):
        default = default.factory(value) if default.takes_self else default.factory()
    converter = field.converter
    if hasattr(converter, "takes_field"):  # an ``attrs.Converter``
        context = [value] * converter.takes_self + [field] * converter.takes_field
        default = converter.converter(default, *context)
    elif converter is not None:
        default = converter(default)
    object.__setattr__(value, field.name, default)
