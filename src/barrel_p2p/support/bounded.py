"""Keeps a dict within a bound, by forgetting an old key."""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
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


def put_by_weight(table: dict[Key, Value], key: Key, value: Value, limit: int, weight: Callable[[Value], int]) -> None:
    """Like ``put_newest``, but remove the oldest of the lightest. The newest fifth stays, to gain weight."""
    table.pop(key, None)
    table[key] = value
    if len(table) > limit:
        del table[min(islice(table, len(table) - limit // 5), key=lambda each: weight(table[each]))]
