"""The options of ``node.entities.register``. A subclass of ``Entity`` may have them as attributes."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from inspect import getattr_static
from math import inf
from typing import Any, Final

from msgspec import Struct, structs

from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.wire import MAX_HOSTS
from barrel_p2p.errors import ConfigError
from barrel_p2p.servers.results import Marker
from barrel_p2p.storage.contract import Store

OF_CLASS: Final[Any] = Marker("OF_CLASS")
MAX_RUNNING: Final = 10_000  # The most reminders of a kind that run at a time on a host, with or without the option.


class KindOptions(Struct, frozen=True):
    """How this node runs a kind. ``Entities.register`` describes the fields."""

    idle_timeout: float | None = 300.0  # long beside a pause in a conversation
    always: Sequence[Any] = ()
    copies: int | None = None
    quorum: int | None = None
    store: str | Store | None = None
    on_partition: str = "wait"
    drain_timeout: float = 60.0  # a long answer of a language model
    concurrent_reminders: bool = False
    max_running_reminders: int | None = None
    attributes: dict[str, str] = {}  # the options that the class has set, each as ``Class.name``

    def origin(self, *names: str) -> str:
        """A sentence for the end of an error. The author of a class may not have meant its attribute as an option."""
        found = [self.attributes[name] for name in names if name in self.attributes]
        return "".join(f". The class attribute {each} sets that option" for each in found)


DEFAULTS: Final = structs.asdict(KindOptions())


def options_of(entity_class: type | None, **given: Any) -> KindOptions:
    """Each option as it is given, or as the class has it, or by default. Raises ``ConfigError``."""
    options, attributes = {}, {}
    for name, value in given.items():
        if value is not OF_CLASS:
            if (fault := _fault_of(name, value)) is not None:
                raise ConfigError(fault)
            options[name] = value
        elif entity_class is not None and (value := _attribute(entity_class, name)) is not DEFAULTS[name]:
            options[name] = value
            attributes[name] = f"{entity_class.__name__}.{name}"
    return KindOptions(**options, attributes=attributes)


def _attribute(server: type, name: str) -> Any:
    """A method, a property or a slot of that name is no option."""
    value = getattr_static(server, name, DEFAULTS[name])
    if value is DEFAULTS[name] or hasattr(type(value), "__get__"):
        return DEFAULTS[name]
    fault = _fault_of(name, value)
    if name == "store" and not isinstance(value, Store) and not str(value).startswith("postgres"):
        fault = "it is neither a postgresql:// URL nor a Store"
    if name == "always" and not isinstance(value, Collection):
        fault = "it is not a tuple of keys"
    if name == "always" and fault is None:
        fault = _fault_of_keys(value)
    if fault is not None:
        raise ConfigError(f"{server.__name__}.{name} is an option of its kind, but {fault}. Correct it, or rename it")
    return value


def _fault_of_keys(keys: Collection[Any]) -> str | None:
    try:
        for key in keys:
            Key(key)
    except (TypeError, ValueError) as error:
        return str(error)
    return None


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
        case "concurrent_reminders" if value.__class__ is not bool:
            return f"concurrent_reminders must be True or False, not {value!r:.100}"
        case "max_running_reminders" if value is not None and not (value.__class__ is int and 0 < value <= MAX_RUNNING):
            return f"{name} must be a whole number from 1 to {MAX_RUNNING}, or None, not {value!r:.100}"
        case "on_partition" if value not in ("wait", "serve"):
            return f"on_partition must be 'wait' or 'serve', not {value!r:.100}"
    return None
