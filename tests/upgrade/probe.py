"""Prints what the installed version offers besides Python names, as JSON: a list of facts for each topic.

The interpreter of each release runs this program, so it uses only what all releases have. It writes files into the
working directory.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import dataclasses
import importlib
import importlib.metadata
import importlib.util
import io
import json
import logging
import pkgutil
import re
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import barrel_p2p
from barrel_p2p import ConfigError, Node, testing
from barrel_p2p.metrics import prometheus_text
from barrel_p2p.node.config import load

NAME = "probe@127.0.0.1"
COOKIE = "a cookie that is long enough for a cluster secret"
MANY = 6  # arguments of a command that takes any number
#: Numbers around the usual limits. Each is tried for each numeric option.
NUMBERS = (0, 1, 2, 3, 4, 5, 10, 50, 99, 100, 1_000, 1_001, 65_535, 65_536, 1 << 20, 1 << 28, 1 << 32)


def _values(option: dataclasses.Field[Any]) -> Iterator[Any]:
    """Values that the type of an option allows."""
    kind = str(option.type)
    yield from re.findall(r"['\"](\w+)['\"]", kind)  # of a Literal
    if "None" in kind:
        yield None
    if re.match(r"int\b", kind):
        yield from NUMBERS
    elif kind.startswith("bool"):
        yield from (True, False)
    elif kind.startswith("tuple[str"):
        yield from ([], ["seed@127.0.0.1"])
        if option.name != "contact_nodes":  # no node ever started with a pattern as its contact
            yield ["*@127.0.0.1"]
    elif kind.startswith("str"):
        yield from ("127.0.0.1", COOKIE)


def _accepts(function: Any, *arguments: Any, **named: Any) -> bool:
    try:
        function(*arguments, **named)
    except ConfigError:
        return False
    return True


def _fields() -> tuple[dataclasses.Field[Any], ...]:
    return dataclasses.fields(Node(NAME).options)


def options() -> Iterator[str]:
    for option in _fields():
        yield option.name
        for value in _values(option):
            if _accepts(Node, NAME, **{"cookie": COOKIE, option.name: value}):
                yield f"{option.name}={value!r}"


def settings(names: set[str]) -> Iterator[str]:
    """The variables and the keys of the TOML file. ``names`` are the options that only the command may have."""
    file = Path("node.toml")
    file.touch(0o600)
    for name in names:
        file.write_text(f"{name} = 1979-05-27")
        for place, arguments in (
            (f"BARREL_{name.upper()}", (None, {f"BARREL_{name.upper()}": ""})),
            (name, (file, {})),
        ):
            try:
                load(*arguments)
            except ConfigError as error:
                if "there is no" in str(error):
                    continue
            yield place
    for option in _fields():
        for value in _values(option):
            text = ",".join(value) if isinstance(value, list) else str(value)
            text = text.lower() if value is None or isinstance(value, bool) else text
            variable = f"BARREL_{option.name.upper()}"
            if _accepts(load, None, {"BARREL_COOKIE": COOKIE, variable: text}):
                yield f"{variable}={text}"
            file.write_text(f"{option.name} = {json.dumps('none' if value is None else value)}")
            if _accepts(load, file, {}):
                yield file.read_text()


def parsers() -> dict[str, argparse.ArgumentParser]:
    """The parser of each command. Unlike the help, it has the hidden flags as well."""
    (script,) = importlib.metadata.entry_points(group="console_scripts", name="barrel")
    main = script.load()
    with contextlib.redirect_stdout(io.StringIO()) as printed:
        main(["--help"])
    found = {}
    for command in re.findall(r"^  ([a-z][a-z -]*?)  +\w", printed.getvalue(), re.MULTILINE):
        with mock.patch.object(argparse.ArgumentParser, "print_help", autospec=True) as shown:
            with contextlib.suppress(SystemExit):
                main([*command.split(), "--help"])
            found[command] = shown.call_args.args[0]
    return found


def flags(commands: dict[str, argparse.ArgumentParser]) -> Iterator[str]:
    for command, parser in commands.items():
        for action in parser._actions:
            for flag in action.option_strings:
                yield f"{command} {flag}" + ("" if action.nargs == 0 else " VALUE")
                yield from (f"{command} {flag} {choice}" for choice in action.choices or ())
        counts = [action.nargs for action in parser._actions if not action.option_strings]
        most = MANY if {"*", "+"} & set(counts) else len(counts)
        least = sum(count not in ("*", "?") for count in counts)
        yield from (f"{command} with {count} arguments" for count in range(least, most + 1))


def required(commands: dict[str, argparse.ArgumentParser]) -> Iterator[str]:
    for command, parser in commands.items():
        needed = [action for action in parser._actions if action.required and action.option_strings]
        yield from (f"{command}: {action.option_strings[-1]}" for action in needed)


def scenarios() -> Iterator[str]:
    """The standard scenarios of ``barrel sim``, and the settings that a user's scenario may have."""
    for name in testing.standard():
        yield name
        scenario = testing.load(name)
        for field in dataclasses.fields(scenario):
            value = getattr(scenario, field.name)
            for part in value if isinstance(value, tuple) else [value]:
                if dataclasses.is_dataclass(part):
                    table = {"faults": "[fault]", "broadcasts": "[broadcasts]"}.get(field.name, field.name)
                    yield from (f"[{table}] {setting.name}" for setting in dataclasses.fields(part))
                else:
                    yield field.name


def metrics(node: Node) -> Iterator[str]:
    yield from re.findall(r"^# TYPE (.*)", prometheus_text(node), re.MULTILINE)
    for name, metric in node.statistics().metrics.items():
        yield f"{name}: {metric.instrument.kind} in {metric.instrument.unit}"
        yield from (f"{name} by {attribute}" for attribute in metric.instrument.attributes)


def routes(node: Node) -> Iterator[str]:
    if importlib.util.find_spec("barrel_p2p.web") is not None:
        for route in importlib.import_module("barrel_p2p.web").app(node).routes:
            yield from (f"{method} {route.path}" for method in getattr(route, "methods", ["GET"]))


def loggers() -> Iterator[str]:
    for module in pkgutil.walk_packages(barrel_p2p.__path__, "barrel_p2p."):
        if not module.name.endswith("__main__") and ".platform.windows" not in module.name:
            importlib.import_module(module.name)
    for name, logger in logging.root.manager.loggerDict.items():
        if name.startswith("barrel_p2p.") and isinstance(logger, logging.Logger):
            yield name


def packaging() -> Iterator[str]:
    distribution = importlib.metadata.distribution("barrel-p2p")
    yield from (f"{point.group}: {point.name}" for point in distribution.entry_points if point.load())


async def main() -> None:
    warnings.simplefilter("ignore", DeprecationWarning)
    commands = parsers()
    names = {flag[2:].replace("-", "_") for flag in commands["start"]._option_string_actions if flag != "-h"} | {"name"}
    async with Node(NAME, cookie=COOKIE) as node:
        facts = {"metrics": sorted(metrics(node)), "routes": sorted(routes(node))}
    facts |= {
        "options": sorted(options()),
        "settings": sorted(settings(names)),
        "commands": sorted(commands),
        "flags": sorted(flags(commands)),
        "required": sorted(required(commands)),
        "scenarios": sorted(set(scenarios())),
        "loggers": sorted(loggers()),
        "entry points": sorted(packaging()),
    }
    print(json.dumps(facts))


if __name__ == "__main__":
    asyncio.run(main())
