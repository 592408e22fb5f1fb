"""The options of ``node.entities.register``. A subclass of ``Entity`` may have them as attributes."""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Sequence
from inspect import getattr_static, unwrap
from math import inf
from types import CodeType
from typing import Any, Final

from msgspec import Struct, structs

from barrel_p2p.entities.wire import MAX_HOSTS
from barrel_p2p.errors import ConfigError
from barrel_p2p.servers.results import Marker
from barrel_p2p.storage.contract import Store

log = logging.getLogger("barrel_p2p.entities")

OF_CLASS: Final[Any] = Marker("OF_CLASS")


class KindOptions(Struct, frozen=True):
    """How this node runs a kind. ``Entities.register`` describes the fields."""

    idle_timeout: float | None = 300.0  # long beside a pause in a conversation
    always: Sequence[Any] = ()
    copies: int | None = None
    quorum: int | None = None
    store: str | Store | None = None
    on_partition: str = "wait"
    drain_timeout: float = 60.0  # a long answer of a language model


DEFAULTS: Final = structs.asdict(KindOptions())


def options_of(entity_class: type | None, **given: Any) -> KindOptions:
    """Each option as it is given, or as the class has it, or by default. Raises ``ConfigError``."""
    options = {}
    for name, value in given.items():
        if value is OF_CLASS:
            options[name] = DEFAULTS[name] if entity_class is None else _attribute(entity_class, name)
        elif (fault := _fault_of(name, value)) is not None:
            raise ConfigError(fault)
        else:
            options[name] = value
    return KindOptions(**options)


def _attribute(server: type, name: str) -> Any:
    """A class that was written for 0.2.0 may have an attribute of that name for a purpose of its own."""
    value = getattr_static(server, name, DEFAULTS[name])
    if value is DEFAULTS[name] or hasattr(type(value), "__get__"):
        return DEFAULTS[name]
    fault = _fault_of(name, value)
    if name == "store" and not isinstance(value, Store) and not str(value).startswith("postgres"):
        fault = "it is neither a postgresql:// URL nor a Store"
    if name == "always" and not isinstance(value, Collection):
        fault = "it is not a tuple of keys"
    if fault is None and name in _names_in_methods(server):
        fault = "the methods of the class use that name, so pass the option to register"
    if fault is None:
        return value
    text = "%s.%s is not taken as an option of its kind: %s. If it is not meant as an option, rename it"
    log.warning(text, server.__name__, name, fault)
    return DEFAULTS[name]


def _names_in_methods(server: type) -> set[str]:
    members = [each for base in server.__mro__ if not _is_ours(base) for each in vars(base).values()]
    functions = [unwrap(getattr(each, "fget", None) or getattr(each, "__func__", each)) for each in members]
    return {name for each in functions if hasattr(each, "__code__") for name in _names_in(each.__code__)}


def _is_ours(base: type) -> bool:
    return base.__module__.partition(".")[0] in ("barrel_p2p", "builtins")


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from _names_in(inner)


def _fault_of(name: str, value: Any) -> str | None:
    is_number = isinstance(value, (int, float))
    match name:
        case "copies" | "quorum" if value is not None and (value.__class__ is not int or not 0 < value <= MAX_HOSTS):
            return f"{name} must be a whole number from 1 to {MAX_HOSTS}, not {value!r:.100}"
        case "idle_timeout" if value is not None and not (is_number and value > 0):
            return f"idle_timeout must be seconds above 0, or None, not {value!r:.100}"
        case "drain_timeout" if not (is_number and 0 < value < inf):
            return f"drain_timeout must be seconds above 0, not {value!r:.100}"
        case "always" if isinstance(value, (str, bytes)):
            return f"always must be a tuple of keys, not {value!r:.100}: write ({value!r:.100},)"
        case "on_partition" if value not in ("wait", "serve"):
            return f"on_partition must be 'wait' or 'serve', not {value!r:.100}"
    return None
