"""The table of settings: the name, reader, default and help text of each field of a dataclass of options."""

from __future__ import annotations

import ast
import collections.abc
import inspect
import logging
import os
import re
import textwrap
from collections.abc import Callable, Mapping
from dataclasses import MISSING, Field, dataclass, fields, replace
from functools import cache, partial, reduce
from itertools import pairwise
from operator import or_
from pathlib import Path
from typing import Any, Final, Literal, get_args, get_origin, get_type_hints

from barrel_p2p.disk.text import BOM
from barrel_p2p.errors import ConfigError, InternalError
from barrel_p2p.node.config import values
from barrel_p2p.node.config.values import NONE
from barrel_p2p.options import COOKIES, DEFAULT_COOKIE, SECRETS, SECRETS_WITH_FILES, Options, shown_value

log = logging.getLogger("barrel_p2p.node")

PREFIX: Final = "BARREL_"
_SYNTAX: Final = {
    "the name of a setting": r"(?i)^(export )?\w*(cookie|cluster_secret) *(=|: )",
    "a comment": r"\s#",
    "a backslash and an n": r"\\n$",  # from an echo that doesn't know escapes
}


@dataclass(frozen=True, slots=True)
class Kind:
    """How to write and check the values of one type.

    Attributes:
        metavar: Stands for a value in a help text.
        allowed: The allowed values, to follow "must be".
        read: Turns a text or a typed value into the value of the option. Raises ValueError, with or without a text.
        is_flag: Whether the argument needs no value, because it is true or false.
        is_many: Whether the argument can be repeated.
    """

    metavar: str
    allowed: str
    read: Callable[[Any], Any]
    is_flag: bool = False
    is_many: bool = False


@dataclass(frozen=True, slots=True)
class Setting:
    """One option, which is a field of the dataclass ``owner``."""

    name: str
    kind: Kind
    default: Any
    owner: type

    def read(self, value: object, place: str) -> Any:
        """Return the option's value. Raises ConfigError, which begins with ``place``."""
        try:
            return self.kind.read(value)
        except ValueError as error:
            but = "" if self.name in SECRETS else f", not {shown_value(value)}"
            fault = str(error) or f"must be {self.kind.allowed}{but}"
        raise ConfigError(f"{place} {fault}", self.name)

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


def options_of(arguments: Mapping[str, Any]) -> Options:
    """Read and check the keyword arguments of ``Node``. Raises ConfigError."""
    options = checked_options(arguments)
    for name in SECRETS_WITH_FILES:
        secret = getattr(options, name) or ""
        if part := _stray_part(name, secret) or _syntax_around(secret):
            log.warning("the %s is used with %s around it: nodes that lack this part can't connect", name, part)
    return options


def checked_options(arguments: Mapping[str, Any]) -> Options:
    """As ``options_of``, without its warnings. A program that gives no secret gets those of the variables."""
    inherited = _secrets_of_environment(arguments)
    try:
        options = Options.of(_read_arguments(arguments) | inherited)
    except ConfigError as error:
        for name in inherited.keys() & {error.option, f"{error.option}_file"}:
            raise ConfigError(f"{PREFIX}{name.upper()}: {error}", error.option) from None
        raise
    # ``Options`` doesn't check this, because a program may add its cookie to the result of ``load``.
    if options.cookie is None and not options.over_tcp:
        advice = f'remove it, or set the cookie. That of the Erlang library is cookie="{DEFAULT_COOKIE}"'
        if options.trust_mode == "tofu" and "trust_mode" in arguments:
            raise ConfigError(f"trust_mode 'tofu' needs a cookie: {advice}", "trust_mode")
        if options.second_cookie is not None and options.uses_user_secret:
            raise ConfigError(f"second_cookie needs a cookie: {advice}", "second_cookie")
    return options


def _secrets_of_environment(arguments: Mapping[str, Any]) -> dict[str, Any]:
    settings = [each for each in settings_of(Options) if each.name.removesuffix("_file") in SECRETS_WITH_FILES]
    if any(arguments.get(setting.name) is not None for setting in settings):
        return {}
    variables = {PREFIX + setting.name.upper(): setting for setting in settings}
    return {each.name: each.read(os.environ[key], f"{key}:") for key, each in variables.items() if key in os.environ}


def _syntax_around(secret: str) -> str | None:
    """Name a part that was probably copied with the secret, from a shell or a file of settings."""
    if values.bare(secret) != secret.strip():
        return "quotes"
    return next((part for part, pattern in _SYNTAX.items() if re.search(pattern, secret)), None)


def _read_arguments(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Turn texts among the keyword arguments of ``Node`` into values. Raises ConfigError."""
    table = {setting.name: setting for setting in settings_of(Options)}
    return {name: _argument(table[name], value) if name in table else value for name, value in arguments.items()}


def _argument(setting: Setting, value: Any) -> Any:
    """Python has its own ways to say None and false, and programs get back the objects that they gave."""
    if value is None or (value == "" and setting.name in ("data_dir", "discovery_dir", "listen_host")):
        return value
    if setting.kind.is_flag and not (isinstance(value, str) and value):
        return bool(value)
    if value == NONE and (setting.name in SECRETS or os.path.isdir(NONE)):
        return value
    read = setting.read(value, setting.name)
    return value if read == (Path(value) if isinstance(read, Path) else value) else read


def _stray_part(name: str, secret: str) -> str | None:
    """Name an invisible part that counts in this secret, but wouldn't in its file."""
    if secret.startswith(BOM):
        return "a byte order mark"
    if name in COOKIES and secret != secret.strip():  # white space only separates cluster secrets
        return "a line end" if secret != secret.strip("\r\n") else "white space"
    return None


@cache
def settings_of(cls: type) -> tuple[Setting, ...]:
    """The settings of a dataclass, its own fields first. Functions are left out, because only Python can set them."""
    hints = get_type_hints(cls)
    found = []
    for field in sorted(fields(cls), key=lambda field: field.name not in cls.__annotations__):
        kind = _kind(hints[field.name], field.name)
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


def _kind(hint: Any, name: str) -> Kind | None:
    """The kind of a type. None for functions."""
    origin, args = get_origin(hint), get_args(hint)
    if origin is collections.abc.Callable:
        return None
    if origin is Literal:
        return Kind("|".join(args), f"{', '.join(args[:-1])} or {args[-1]}", partial(values.choice, args))
    if type(None) in args:
        kind = _kind(reduce(or_, (arg for arg in args if arg is not type(None))), name)
        return None if kind is None else _or_none(kind, partial(_means_none, name))
    if name in SECRETS_WITH_FILES:  # each character counts between two nodes
        return Kind("TEXT", "a text", values.exact_text)
    if hint in _KINDS:
        return _KINDS[hint]
    # Leaving out the option would hide it from users.
    raise InternalError(
        f"an option of type {hint} can't be written as text: give node/config/settings.py a kind for it"
    )


def _means_none(name: str, value: Any) -> bool:
    """A template writes ``None`` for a missing value. That word must not switch off a secret."""
    return bool(value == NONE) if name in SECRETS else values.is_none(value)


def _or_none(kind: Kind, means_none: Callable[[Any], bool]) -> Kind:
    def read(value: Any) -> Any:
        return None if means_none(value) else kind.read(value)

    return replace(kind, allowed=f"{kind.allowed}, or {NONE}", read=read)


_KINDS: dict[Any, Kind] = {
    bool: Kind("true|false", "true or false", values.boolean, is_flag=True),
    int: Kind("NUMBER", "a whole number", values.number),
    str | Path: Kind("PATH", "a path", values.path),
    str: Kind("TEXT", "a text", values.text),
    tuple[str, ...]: Kind("A,B,...", "a list of texts", values.texts, is_many=True),
    Mapping[str, tuple[str, int]]: Kind(
        "NODE=HOST:PORT",
        "addresses by node name, such as bob@10.0.0.2=10.0.0.2:9100 "
        '(in TOML a table of "bob@10.0.0.2" = "10.0.0.2:9100")',
        values.addresses,
        is_many=True,
    ),
}
