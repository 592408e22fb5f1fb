"""Keeps dicts free of empty values, so that they don't grow with each key that they ever had."""

from __future__ import annotations

from typing import Any, TypeVar

Key = TypeVar("Key")
Inner = TypeVar("Inner")


def add_count(counts: dict[Key, int], key: Key, amount: int) -> None:
    """Add to the count of ``key``. A count of zero has no entry."""
    counts[key] = counts.get(key, 0) + amount
    if not counts[key]:
        del counts[key]


def remove_inner(table: dict[Key, dict[Inner, Any]], key: Key, inner: Inner) -> None:
    """Delete ``table[key][inner]``, and ``table[key]`` if that leaves it empty."""
    del table[key][inner]
    if not table[key]:
        del table[key]
