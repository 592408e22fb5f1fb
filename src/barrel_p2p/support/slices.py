"""Bulk work runs in slices, so that it blocks neither the event loop nor a peer."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Iterator
from itertools import islice
from typing import TypeVar

T = TypeVar("T")


def batched(items: Iterable[T], size: int) -> Iterator[list[T]]:
    """Yield up to ``size`` items at a time, as ``itertools.batched`` does from Python 3.12 on."""
    rest = iter(items)
    while batch := list(islice(rest, size)):
        yield batch


async def in_slices(items: Iterable[T], size: int) -> AsyncIterator[list[T]]:
    """Yield up to ``size`` items at a time, and let the event loop turn after each slice."""
    for batch in batched(items, size):
        yield batch
        await asyncio.sleep(0)
