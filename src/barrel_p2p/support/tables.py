"""Keeps dicts free of empty values, so that they don't grow with each key that they ever had."""

from __future__ import annotations

from itertools import count
from typing import Any, TypeVar

Key = TypeVar("Key")
Inner = TypeVar("Inner")
Request = TypeVar("Request")


def add_count(counts: dict[Key, int], key: Key, amount: int) -> None:
    """Add to the count of ``key``. A count of zero has no entry."""
    total = counts[key] = counts.get(key, 0) + amount
    if not total:
        del counts[key]


def remove_inner(table: dict[Key, dict[Inner, Any]], key: Key, inner: Inner) -> None:
    """Delete ``table[key][inner]``, and ``table[key]`` if that leaves it empty."""
    del table[key][inner]
    if not table[key]:
        del table[key]


class PendingRequests(dict[Key, dict[int, Request]]):
    """The requests that await replies, by peer and number. So only the peer that was asked can answer."""

    def __init__(self, first_number: int = 0) -> None:
        self._numbers = count(first_number)

    def add(self, peer: Key, request: Request) -> int:
        number = next(self._numbers)
        self.setdefault(peer, {})[number] = request
        return number

    def to(self, peer: Key) -> dict[int, Request]:
        return self.get(peer, {})
