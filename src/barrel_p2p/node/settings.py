"""Makes a table of settings from a dataclass: the name, type, default and help text of each field."""

from __future__ import annotations

import ast
import collections.abc
import inspect
import re
import textwrap
from collections.abc import Callable, Mapping
from dataclasses import MISSING, Field, dataclass, fields, replace
from functools import cache, reduce
from itertools import pairwise
from operator import or_
from pathlib import Path
from typing import Any, Literal, get_args, get_origin, get_type_hints

from barrel_p2p.errors import InternalError

NONE = "none"  # the word for None in a text
_WORDS = {
    "true": True, "yes": True, "on": True, "1": True, "false": False, "no": False, "off": False, "0": False,
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class Kind:
    """How to write and check the values of one type.

    Attributes:
        metavar: Stands for a value in a help text.
        allowed: The allowed values, to follow "must be".
        read: Turns the texts of a variable, or of an argument that may be repeated, into a TOML value.
        from_toml: Checks a TOML value and returns the value of the option. Raises ValueError, with or without a text.
        is_flag: Whether the argument needs no value, because it is true or false.
        is_many: Whether the argument can be repeated.
    """

    metavar: str
    allowed: str
    read: Callable[[list[str]], Any]
    from_toml: Callable[[Any], Any]
    is_flag: bool = False
    is_many: bool = False

    def from_texts(self, texts: list[str]) -> Any:
        return self.from_toml(self.read(texts))


@dataclass(frozen=True, slots=True)
class Setting:
    """One option, which is a field of the dataclass ``owner``."""

    name: str
    kind: Kind
    default: Any
    owner: type

    @property
    def description(self) -> str:
        """The text under the field, with ``rst quotes`` around code. The first use reads the source, which is slow."""
        texts = map(_texts_under_fields, reversed(self.owner.__mro__[:-1]))
        return next((found[self.name] for found in texts if self.name in found), "")

    @property
    def argument(self) -> str:
        return "--" + self.name.replace("_", "-")

    def text(self, quote: str) -> str:
        """The description for readers who write ``none`` for None, with ``quote`` around code."""
        return re.sub(r"(?<!`)\bNone\b", NONE, self.description).replace("``", quote)

    @property
    def default_text(self) -> str:
        """The default as a user would write it. Empty for an empty collection."""
        if self.default is None:
            return NONE
        if isinstance(self.default, bool):
            return str(self.default).lower()
        return "" if self.default in ((), {}) else str(self.default)


def settings_of(cls: type) -> tuple[Setting, ...]:
    """The settings of a dataclass, its own fields first. Functions are left out, because only Python can set them."""
    hints = get_type_hints(cls)
    found = []
    for field in sorted(fields(cls), key=lambda field: field.name not in cls.__annotations__):
        kind = _kind(hints[field.name])
        if kind is not None:
            found.append(Setting(field.name, kind, _default(field), cls))
    return tuple(found)


def _default(field: Field[Any]) -> Any:
    if field.default is not MISSING:
        return field.default
    return field.default_factory() if field.default_factory is not MISSING else None


@cache
def _texts_under_fields(cls: type) -> dict[str, str]:
    """The string literals that follow the fields in the source. Empty if there is no source."""
    try:
        tree = ast.parse(textwrap.dedent(inspect.getsource(cls)))
    except (OSError, TypeError):
        return {}
    body = tree.body[0].body if isinstance(tree.body[0], ast.ClassDef) else []
    return {
        statement.target.id: " ".join(str(following.value.value).split())
        for statement, following in pairwise(body)
        if isinstance(statement, ast.AnnAssign) and isinstance(statement.target, ast.Name)
        if isinstance(following, ast.Expr) and isinstance(following.value, ast.Constant)
    }


# --- the kinds of values ----------------------------------------------------------------------------------------------


def _kind(hint: Any) -> Kind | None:
    """The kind of a type. None for functions."""
    origin, args = get_origin(hint), get_args(hint)
    if origin is collections.abc.Callable:
        return None
    if origin is Literal:
        return _choice(args)
    if type(None) in args:
        kind = _kind(reduce(or_, (arg for arg in args if arg is not type(None))))
        return None if kind is None else _or_none(kind)
    if hint in _KINDS:
        return _KINDS[hint]
    # Leaving out the option would hide it from users.
    raise InternalError(f"an option of type {hint} can't be written as text: give node/settings.py a kind for it")


def _or_none(kind: Kind) -> Kind:
    return replace(
        kind,
        allowed=f"{kind.allowed}, or {NONE}",
        read=lambda texts: NONE if texts[-1] == NONE else kind.read(texts),
        from_toml=lambda value: None if value == NONE else kind.from_toml(value),
    )


def _choice(words: tuple[str, ...]) -> Kind:
    def check(word: Any) -> Any:
        if word not in words:
            raise ValueError
        return word

    return Kind("|".join(words), f"{', '.join(words[:-1])} or {words[-1]}", _last, check)


def _last(texts: list[str]) -> str:
    return texts[-1]


def _read_number(texts: list[str]) -> int | None:
    try:
        return int(texts[-1])
    except ValueError:
        return None


def _read_list(texts: list[str]) -> list[str]:
    return [part for text in texts for part in map(str.strip, text.split(",")) if part]


def _read_addresses(texts: list[str]) -> dict[str, str]:
    return {node: address for node, _, address in (part.partition("=") for part in _read_list(texts))}


def _exactly(kind: type) -> Callable[[Any], Any]:
    def check(value: Any) -> Any:
        if type(value) is not kind:
            raise ValueError
        return value

    return check


def _text(value: Any) -> str:
    if not isinstance(value, str):
        raise ValueError
    if not value:
        raise ValueError("must not be empty")
    return value


def _list(value: Any) -> tuple[str, ...]:
    if not isinstance(value, list) or not all(isinstance(part, str) for part in value):
        raise ValueError
    return tuple(value)


def _addresses(value: Any) -> dict[str, tuple[str, int]]:
    if not isinstance(value, Mapping):
        raise ValueError
    return {node: _address(address) for node, address in value.items()}


def _address(text: Any) -> tuple[str, int]:
    """``host:port``, with an IPv6 address in brackets."""
    host, colon, port = str(text).rpartition(":")
    bare = host.removeprefix("[").removesuffix("]")
    if not isinstance(text, str) or not colon or not bare or not port.isascii() or not port.isdigit():
        raise ValueError
    return bare, int(port)


_KINDS: dict[Any, Kind] = {
    bool: Kind(
        "true|false", "true or false", lambda texts: _WORDS.get(texts[-1].lower()), _exactly(bool), is_flag=True
    ),
    int: Kind("NUMBER", "a whole number", _read_number, _exactly(int)),
    str | Path: Kind("PATH", "a path", _last, lambda value: Path(_text(value))),
    str: Kind("TEXT", "a text", _last, _text),
    tuple[str, ...]: Kind("A,B,...", "a list of texts", _read_list, _list, is_many=True),
    Mapping[str, tuple[str, int]]: Kind(
        "NODE=HOST:PORT",
        "addresses by node name, such as bob@10.0.0.2=10.0.0.2:9100 "
        '(in TOML a table of "bob@10.0.0.2" = "10.0.0.2:9100")',
        _read_addresses,
        _addresses,
        is_many=True,
    ),
}
