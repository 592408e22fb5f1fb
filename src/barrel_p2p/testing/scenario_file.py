"""Turns the tables of a scenario file into dataclasses. Their annotations say which values are right."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from types import UnionType
from typing import Any, Final, Literal, get_args, get_origin, get_type_hints

from barrel_p2p.errors import ConfigError
from barrel_p2p.node.config import nearest

_IN_FILE: Final = {"faults": "fault"}  # Each [[fault]] is one of them.
_ANY_VALUE: Final = {"name", "about", "label", "seed"}
_SIGNED: Final = {"offset", "drift_ppm"}
_POSITIVE: Final = {"nodes", "contacts", "check_every"}
_SHARES: Final = {"refused", "connect_failure", "loss", "duplicate", "reorder"}
MAX_SECONDS: Final = 7 * 86_400
#: The limits that keep a run finite. Any other fraction is a number of seconds.
_LARGEST: Final = {"count": 100_000, "per_minute": 60_000, "share": 100, "drift_ppm": 100_000, "besiegers": 10_000}


def read_table(kind: Any, table: Mapping[str, Any], where: str) -> Any:
    """Make an object of a dataclass. Raises ConfigError."""
    hints, values = get_type_hints(kind), {}
    fields = {_IN_FILE.get(field.name, field.name): field for field in dataclasses.fields(kind)}
    for key, value in table.items():
        name = key.lower().replace("-", "_")
        if name not in fields:
            raise ConfigError(f"{where} has no setting {key!r}{nearest(name, fields)}")
        elif fields[name].name in values:
            raise ConfigError(f"{where} has {name} twice, once as {key}: remove one of them")
        else:
            values[fields[name].name] = _value(hints[fields[name].name], value, name, where)
    for name, field in fields.items():
        if field.name not in values and field.default is field.default_factory is dataclasses.MISSING:
            raise ConfigError(f"{where} needs the setting {name}")
    return kind(**values)


def _value(hint: Any, value: Any, name: str, where: str) -> Any:
    def require(is_right: bool, what: str) -> None:
        if not is_right:
            raise ConfigError(f"{name} in {where} must be {what}, not {value!r:.60}")

    hint = get_args(hint)[0] if isinstance(hint, UnionType) else hint  # TOML has no None.
    items = get_args(hint)
    if dataclasses.is_dataclass(hint):
        require(isinstance(value, Mapping), f"a table under [{name}]")
        return read_table(hint, value, name)
    if get_origin(hint) is tuple:
        is_list = isinstance(value, (list, tuple))
        if items[-1] is ...:
            require(is_list, f"tables under [[{name}]]" if dataclasses.is_dataclass(items[0]) else "a list")
        else:
            require(is_list and len(value) == len(items), "a range such as [1.0, 3.0]")
        return tuple(_value(items[0], item, name, where) for item in value)
    if get_origin(hint) is Literal:
        require(value in items, f"one of {', '.join(items)}")
    elif name in _ANY_VALUE:
        require(isinstance(value, (str, int, float)), "a text or a number")
    elif hint is bool:
        require(value in (True, False), "true or false, without quotes")
    elif hint is str:
        require(isinstance(value, str), "a text in quotes")
    else:
        require(type(value) in (int, hint), f"a {'whole ' * (hint is int)}number without quotes")
        require(value >= 0 or (value < 0 and name in _SIGNED), "a finite number from 0 on")
        largest = _LARGEST.get(name, 1000 * MAX_SECONDS if hint is int or name.endswith("_ms") else MAX_SECONDS)
        require(abs(value) <= largest, f"a finite number of at most {largest:,}")
        require(value >= 0.001 or name not in _POSITIVE, "above 0")
        require(value <= 1 or name not in _SHARES, "a share from 0 to 1")
    return value
