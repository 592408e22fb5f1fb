"""``barrel maps``: reads and changes a replicated map, as a client of the cluster."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterable, Mapping
from itertools import chain, repeat, starmap
from typing import Any, Final

from barrel_p2p import Atom, FlushError, Refused
from barrel_p2p.cli.arguments import Parser
from barrel_p2p.cli.client import client_parser, open_client
from barrel_p2p.cli.terms import argument, as_json, show
from barrel_p2p.maps.map import ReplicatedMap
from barrel_p2p.maps.service import MapsService
from barrel_p2p.node.node import Node
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import STRUCT

_NOTATION: Final = """

KEY and VALUE have the notation of `barrel call`: JSON, an :atom, a (tuple) or b"bytes". A string needs its own
quotes: '"hello"'. The command joins the cluster through NODE, and waits until it has the map.

Exit status: 0 done, 1 no member has the map, the key has no value or the change was refused, 2 wrong usage, 3 no
connection.
"""
TEXTS: Final = {
    "maps show": "Print a replicated map, or the value of one key.",
    "maps put": "Set one key of a replicated map, and return when a member has the change.",
    "maps delete": "Remove one key of a replicated map, and return when a member has the change.",
}
EXAMPLES: Final = {
    "maps show": ("barrel maps show bob@127.0.0.1 flags", """barrel maps show bob@127.0.0.1 flags '"dark_mode"'"""),
    "maps put": ("""barrel maps put bob@127.0.0.1 flags '"dark_mode"' true""",),
    "maps delete": ("""barrel maps delete bob@127.0.0.1 flags '"dark_mode"'""",),
}
#: The limits of the members decide. A lower limit of the command would hide entries.
_NO_LIMITS: Final[dict[str, Any]] = dict.fromkeys(("max_entries", "max_value_bytes", "max_bytes"), 1 << 40)
_ABSENT: Final = object()


def parser(name: str) -> Parser:
    made = client_parser(name, TEXTS[name] + _NOTATION, EXAMPLES[name])
    made.set_defaults(action=name, value=None)
    made.add_argument("map", metavar="MAP", help="the name of the map")
    made.add_argument("key", metavar="KEY", nargs="?" if name == "maps show" else None, help="the key")
    if name == "maps put":
        made.add_argument("value", metavar="VALUE", help="its new value")
    if name == "maps show":
        made.add_argument("--json", action="store_true", help="print strict JSON: atoms and binaries become strings")
    return made


async def run(arguments: argparse.Namespace) -> None:
    command = f"barrel {arguments.action}"
    key = _ABSENT if arguments.key is None else argument(arguments.key, f"{command}: KEY")
    value = _ABSENT if arguments.value is None else argument(arguments.value, f"{command}: VALUE")
    sys.set_int_max_str_digits(0)  # A value may be an integer of any length, and is printed whole.
    async with open_client(arguments, joins=True) as client:
        await client.node.join(client.target)
        copy = client.node.maps.open(arguments.map, **_NO_LIMITS)
        await copy.synced()
        member = await _find_member(client.node, copy)
        if arguments.action == "maps show":
            shown = copy if key is _ABSENT else _value_of(copy, key)
            print(_whole_json(shown) if arguments.json else show(shown))
        else:
            was_absent = value is _ABSENT and key not in copy
            member = await _change(client.node, copy, key, value) or member
            print(f"the map had no key {show(key)}" if was_absent else f"{member} has the change", file=sys.stderr)


def _whole_json(value: Any) -> str:
    text = as_json(value)
    if isinstance(value, Mapping) and len(json.loads(text)) < len(value):
        raise Refused('two keys are the same in JSON, as :dark and "dark" would be. Leave out --json')
    return text


async def _find_member(node: Node, copy: ReplicatedMap) -> Atom:
    member = await node._service(MapsService).syncing.find_member(copy.name, copy._replica)
    if member is None:
        raise Refused(f"no member that answers has the map {copy.name} open. Check its name")
    return member


def _value_of(copy: ReplicatedMap, key: Any) -> Any:
    if key not in copy:
        raise Refused(f"the map {copy.name} has no key {show(key)}")
    return copy[key]


async def _change(node: Node, copy: ReplicatedMap, key: Any, value: Any) -> Atom | None:
    """Set or remove a key. Return the member that has confirmed the change, or None if there was nothing to change."""
    is_unchanged = _are_equal(copy.get(key, _ABSENT), value)
    if value is not _ABSENT and key in copy:
        _require_same_classes(copy, key, value)
    _write(copy, key, value)
    try:
        await copy.flush()
        if not _are_equal(copy.get(key, _ABSENT), value):
            raise Refused(f"another writer has changed the key {show(key)} at the same time. Check its value")
    except FlushError as error:
        if error.reason != "refused":
            raise Refused(f"{error}. A member may or may not have the change. It is safe to retry") from None
        if not is_unchanged:  # A member keeps an old value, even if a new validator or limit would refuse it.
            raise Refused(str(error)) from None
    finally:
        node._service(MapsService).close(copy.name, delivers=False)  # A change that has failed must not arrive later.
    return copy._flushing.member


def _require_same_classes(copy: ReplicatedMap, key: Any, value: Any) -> None:
    """The readers of an object would fail on JSON in its place."""
    old = copy[key]
    name = _class_name(old)
    if name is None or name == _class_name(value):
        name = _class_lost_within(old, value)
    if name is not None:
        raise Refused(
            f"the value of {show(key)} has an object of the class {name}, and its readers would fail on another type. "
            f"Edit the present value and put that, or delete the key first:\n{show(old)}"
        )


def _class_name(value: Any) -> Atom | None:
    """The command imports no class of the program, so each object is a struct here."""
    pairs = value.items() if isinstance(value, Mapping) else ()
    return next((name for key, name in pairs if type(key) is type(name) is Atom and key == STRUCT), None)


def _class_lost_within(old: Any, new: Any) -> Atom | None:
    """The class of an object that a plain map would replace. Any other part may be meant, such as null."""
    pairs: Iterable[tuple[Any, Any]] = ()
    if isinstance(old, Mapping) and isinstance(new, Mapping):
        if _class_name(old) is not None and _class_name(new) is None:
            return _class_name(old)
        pairs = [(old[key], new[key]) for key in new if key in old]
    elif isinstance(old, list | tuple) and isinstance(new, list | tuple) and old:
        pairs = zip(chain(old, repeat(old[-1])), new, strict=False)
    return next(filter(None, starmap(_class_lost_within, pairs)), None)


def _write(copy: ReplicatedMap, key: Any, value: Any) -> None:
    try:
        if value is _ABSENT:
            copy.discard(key)
        else:
            copy[key] = value
    except ValueError as error:
        raise Refused(f"the map {copy.name} can't take the change: {error}") from None


def _are_equal(one: Any, other: Any) -> bool:
    """Compare as terms, because ``1``, ``1.0`` and ``true`` are three values."""
    if one is _ABSENT or other is _ABSENT:
        return one is other
    return term_key(one) == term_key(other)
