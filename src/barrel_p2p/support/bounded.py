"""Keeps a dict within a bound, by forgetting its oldest key."""

from __future__ import annotations

from typing import TypeVar

Key = TypeVar("Key")
Value = TypeVar("Value")


def put_newest(table: dict[Key, Value], key: Key, value: Value, limit: int) -> list[Key]:
    """Make ``key`` the last key of ``table``. Return the keys that were removed to keep it within ``limit``."""
    table.pop(key, None)
    table[key] = value
    removed: list[Key] = []
    while len(table) > limit:
        removed.append(next(iter(table)))
        del table[removed[-1]]
    return removed
