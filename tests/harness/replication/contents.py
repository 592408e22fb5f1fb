"""Reads the live entries of an ``ORMap``."""

from __future__ import annotations

from typing import Any

from barrel_p2p.replication.ormap import ORMap
from barrel_p2p.term.keys import term_key


def has_key(ormap: ORMap, key: Any) -> bool:
    return term_key(key) in ormap.view


def value_of(ormap: ORMap, key: Any) -> Any:
    return ormap.view[term_key(key)].value if has_key(ormap, key) else None


def keys_of(ormap: ORMap) -> list[Any]:
    return [entry.key for entry in ormap.view.values()]


def pairs_of(ormap: ORMap) -> list[tuple[Any, Any]]:
    return [(entry.key, entry.value) for entry in ormap.view.values()]
