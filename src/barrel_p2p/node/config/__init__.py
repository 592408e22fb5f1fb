"""Options as text, from a TOML file, the environment and the arguments of a command.

The table of options comes from dataclasses such as ``Options``. Each name has three forms::

    listen_port  ->  listen_port = 9100   BARREL_LISTEN_PORT=9100   --listen-port 9100

Arguments win over the environment, which wins over the file, which wins over the default. Every error names the place
of the value and what is allowed there. ``none`` stands for Python's ``None``.

The modules that an option passes:

    as text:               this module (finds its place) > settings (the table) > values (reads it) > ``Options``
    as a keyword of Node:  settings > values > ``Options``; node_options has the keywords for type checkers
"""

from __future__ import annotations

import difflib
import logging
import os
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Literal, cast

from barrel_p2p.disk.files import require_private
from barrel_p2p.disk.text import read_toml
from barrel_p2p.errors import ConfigError
from barrel_p2p.node.config import values
from barrel_p2p.node.config.node_options import NodeOptions
from barrel_p2p.node.config.settings import PREFIX, Setting, settings_of
from barrel_p2p.options import DEFAULT_COOKIE, HIDDEN, SECRETS_WITH_FILES, Options, shown_value
from barrel_p2p.options import SECRETS as SECRETS
from barrel_p2p.support.private_frames import private_frames

log = logging.getLogger("barrel_p2p.node")

CONFIG: Final = "BARREL_CONFIG"
_PASSWORD_IN_URL: Final = re.compile(r"(?i)://[^/:@]*:[^/]+@|[?&]\w*password=")
# Kubernetes sets these for a service called "barrel". They are not meant for us.
_KUBERNETES = re.compile(r"BARREL(_\w+)?_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT_\d+_(TCP|UDP|SCTP)(_\w+)?)")


@dataclass(frozen=True, slots=True, kw_only=True)
class CommandOptions:
    """The options that only the ``barrel`` command has."""

    name: str | None = None
    """The node's name, for ``barrel start`` without NAME."""
    app: str | None = None
    """``module:function`` that ``barrel start`` runs as a process of the node: ``async def function(node)``. The node
    ends with it. Or ``module:Class,Class``, subclasses of ``Entity`` that the node hosts."""
    log_level: Literal["debug", "info", "warning", "error"] = "info"
    """The lowest level that ``barrel start`` logs: ``debug``, ``info``, ``warning`` or ``error``. Other commands log
    only with ``--log-level``."""
    json_logs: bool = False
    """Write each log line as one JSON object."""


#: All options that can be written as text.
SETTINGS: Final = settings_of(CommandOptions) + settings_of(Options)
_TABLE = {setting.name: setting for setting in SETTINGS}
#: Each replaces the other of an earlier place.
_ALTERNATIVES: Final = tuple(frozenset({name, f"{name}_file"}) for name in SECRETS_WITH_FILES)
_ONLY_FOR_ONE: Final = ("data_dir", "listen_port", "advertise_port", "ready_file")


@private_frames
def load(file: str | Path | None = None, environ: Mapping[str, str] | None = None) -> dict[str, Any]:
    """Read the options for ``Node`` from a TOML file and the environment, as ``barrel start`` does.

    ::

        async with Node("alice@127.0.0.1", **load("node.toml")) as node: ...

    Args:
        file: A TOML file. Default: the file that ``BARREL_CONFIG`` names, if any. Options that only the command has,
            such as ``app``, are checked and left out.
        environ: Default: the environment of this OS process.

    Raises:
        ConfigError: A key is unknown, or a value is not allowed. The message names its place. Or the file has a
            secret, and other users can read it.
    """
    found = gather(file=file, environ=os.environ if environ is None else environ)
    check_options(found)
    return {name: given.value for name, given in found.items() if name in Options.__dataclass_fields__}


def without_those_of_the_node(options: NodeOptions) -> NodeOptions:
    """Leave out the directory, the ports and the ready file that ``BARREL_CONFIG`` gives to the node of this machine.

    ``client(**load())`` beside that node gets them too, and only one node can have them.
    """
    own: dict[str, Given] = {}
    if not options.keys().isdisjoint(_ONLY_FOR_ONE):
        with suppress(ConfigError):  # then they aren't from that file
            own = gather(environ={CONFIG: os.environ.get(CONFIG, "")})
    taken = {name for name in _ONLY_FOR_ONE if name in own and own[name].value == options.get(name)}
    return cast("NodeOptions", {name: value for name, value in options.items() if name not in taken})


@dataclass(frozen=True, slots=True)
class Given:
    """A value and its place, such as ``node.toml: listen_port``, ``BARREL_LISTEN_PORT`` or ``--listen-port``."""

    value: Any = field(repr=False)
    source: str


def gather(
    *,
    file: str | Path | None = None,
    environ: Mapping[str, str] | None = None,
    arguments: Mapping[str, list[str]] | None = None,
) -> dict[str, Given]:
    """Collect the given values, by name of the option.

    Args:
        environ: Only variables that start with ``BARREL_`` count. ``BARREL_CONFIG`` is the default of ``file``.
        arguments: The texts from the command line, by name of the option.

    Raises:
        ConfigError: A key or variable is unknown, or a value is not allowed. The message names its place.
    """
    path = config_file(file, environ or {})
    found = {} if path is None else _from_file(path)
    texts = (arguments or {}).items()
    given = {name: _from_texts(_TABLE[name], text, _TABLE[name].argument) for name, text in texts}
    for later in (_from_environment(environ or {}), given):
        for names in _ALTERNATIVES:
            if not later.keys().isdisjoint(names):
                found = {name: entry for name, entry in found.items() if name not in names}
        found |= later
    return found


def config_file(file: str | Path | None, environ: Mapping[str, str]) -> Path | None:
    """The path of the TOML file: ``file``, or else that of ``BARREL_CONFIG``. Raises ConfigError."""
    if file is None and not values.bare(environ.get(CONFIG, "")):
        return None
    try:
        return values.path(environ[CONFIG] if file is None else file)
    except ValueError as error:
        place = f"{CONFIG}:" if file is None else "the name of the configuration file"
        raise ConfigError(f"{place} {str(error) or 'must be a path'}") from None


def check_options(given: Mapping[str, Given]) -> Options:
    """Make the node's options. An error names the place of the value."""
    known = Options.__dataclass_fields__
    try:
        return Options.of({name: entry.value for name, entry in given.items() if name in known})
    except ConfigError as error:
        option, text = error.option or "", str(error)
        if option not in given and f"{option}_file" in given:
            text = f"{given[f'{option}_file'].source}: {text}"
        elif option in given:
            text = f"{given[option].source}: {text.removeprefix(f'{option} ').removeprefix(f'{option}: ')}"
        raise ConfigError(text, error.option) from None


def nearest(name: str, known: Iterable[str]) -> str:
    """``; did you mean 'x'?`` with the known name nearest to ``name``, or else all of them."""
    names = list(known)
    near = difflib.get_close_matches(name, names, n=1)
    return f"; did you mean {near[0]}?" if near else f"; there are {', '.join(names)}"


# --- the places -------------------------------------------------------------------------------------------------------


def _from_file(path: Path) -> dict[str, Given]:
    found = {}
    for key, value in read_toml(path).items():
        name = key.lower().replace("-", "_")
        if name not in _TABLE:
            shown = HIDDEN if shown_value(key) == HIDDEN else key
            is_section = isinstance(value, dict) and value and not any("@" in entry for entry in value)
            hint = ": options stand at the top, without a [table]" if is_section else nearest(name, _TABLE)
            raise ConfigError(f"{path}: there is no option {shown}{hint}", shown)
        if name in found:
            raise ConfigError(f"{path}: {name} is there twice, once as {key}: remove one of them", name)
        source = f"{path}: {key}"
        found[name] = Given(_TABLE[name].read(value, f"{source}:"), source)
        if secret := _secret_in(name, found[name].value):
            require_private(path, secret)
    return found


def _secret_in(name: str, value: Any) -> str | None:
    """Name what other users must not read in the value of an option."""
    if name == "entity_store":
        return "database password" if _PASSWORD_IN_URL.search(value or "") else None
    return name if name in SECRETS and value not in (None, DEFAULT_COOKIE) else None


def _from_environment(environ: Mapping[str, str]) -> dict[str, Given]:
    variables = {PREFIX + name.upper(): setting for name, setting in _TABLE.items()}
    found = {}
    for variable, text in sorted(environ.items()):
        meant = values.bare(variable).upper()
        if meant not in environ and (meant in variables or meant == CONFIG):
            if variable.startswith(PREFIX):
                raise ConfigError(f"{variable!r}: there is no such variable; did you mean {meant}?")
            # Releases ignore such a name, so a program may have its own use for it.
            log.warning("the variable %r is ignored; did you mean %s?", variable, meant)
        if not variable.startswith(PREFIX) or variable == CONFIG:
            continue
        setting = variables.get(variable)
        if setting is not None:
            found[setting.name] = _from_texts(setting, [text], variable)
        elif not _KUBERNETES.fullmatch(variable) and not (variable.endswith("_PORT") and "://" in text):
            raise ConfigError(f"{variable}: there is no such variable{nearest(variable, variables)}")
    return found


def _from_texts(setting: Setting, texts: list[str], source: str) -> Given:
    """Read a variable or a flag."""
    return Given(setting.read(texts if setting.kind.is_many else texts[-1], f"{source}:"), source)
