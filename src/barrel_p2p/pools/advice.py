"""The errors of a call that finds no instance. Its name or its ``where`` may be misspelt."""

from __future__ import annotations

from collections.abc import Collection
from difflib import get_close_matches
from functools import lru_cache
from itertools import islice
from typing import Any, Final

from barrel_p2p.errors import NoProc
from barrel_p2p.pools.instance import Instance
from barrel_p2p.process.names import ServerName, via
from barrel_p2p.process.reasons import NOPROC
from barrel_p2p.registry.service import RegistryService
from barrel_p2p.registry.state import is_internal
from barrel_p2p.servers.pooled import POOL
from barrel_p2p.support.shown import name_text, shown
from barrel_p2p.term.keys import term_key

MAX_COMPARED: Final = 100  # entries of the registry. During an outage, each call of the pool pays for listing them.
MAX_NAME: Final = 80  # characters that are compared
MAX_LISTED: Final = 10  # different values of metadata
MAX_INSTANCES: Final = 1000  # whose metadata is read for that list


def no_instance(name: Any, registry: RegistryService, call: Any) -> NoProc:
    text = f"nobody is registered as {via(POOL, name)!r}: check the name, and that a worker has joined this cluster"
    entries = registry.state.entries
    if isinstance(name, str) and len(entries) <= MAX_COMPARED:
        others = [each for each in entries.names() if not is_internal(each)]
        text += _suggestion(name, tuple(name_text(each, MAX_NAME) for each in others))
    return NoProc(NOPROC, text, call=call)


def no_match(to: ServerName, instances: Collection[Instance], call: Any) -> NoProc:
    """List the values that exist for the keys of ``where``. An instance without those keys shows all its metadata."""
    where = {} if to._labels is None else to._labels.given.get("where", {})
    asked = set(map(term_key, where))
    examples: dict[object, Instance] = {}
    for instance in islice(instances, MAX_INSTANCES):
        values = frozenset(item for item in instance.items if item[0] in asked)
        examples.setdefault(values or instance.items, instance)
    texts = []
    for instance in islice(examples.values(), MAX_LISTED):
        relevant = {key: value for key, value in instance.meta.items() if term_key(key) in asked}
        texts.append(shown(relevant or instance.meta, MAX_NAME))
    listed = ", ".join(sorted(texts)) + (", ..." if len(examples) > MAX_LISTED else "")
    text = f"no instance matches {to!r}. The instances have {listed}"
    for key, value in where.items():
        if isinstance(value, (set, frozenset)) and any(each.meta.get(key) == value for each in examples.values()):
            text += f". A set means any of its items: to match the very set of {key!r}, write {{frozenset(...)}}"
    return NoProc(NOPROC, text, call=call)


@lru_cache(maxsize=64)
def _suggestion(name: str, known: tuple[str, ...]) -> str:
    match get_close_matches(name, known, n=1, cutoff=0.8):
        case [similar] if similar != name:
            return f". Did you mean {str(similar)!r}?"
    return ""
