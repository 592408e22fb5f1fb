"""Futures whose waiters can be cancelled at any time."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any, TypeVar

from barrel_p2p.support.blocks import contextmanager

T = TypeVar("T")


@contextmanager
def waiting_in(table: dict[asyncio.Future[T], Any], value: Any = None) -> Iterator[asyncio.Future[T]]:
    """Make a future that is a key of ``table`` during the block, so that the owner of the table can end it."""
    future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
    table[future] = value
    try:
        yield future
    finally:
        del table[future]


def set_result(future: asyncio.Future[T] | None, result: T) -> None:
    """Set the result of a future, unless nobody waits for it any more."""
    if future is not None and not future.done():
        future.set_result(result)


def set_exception(future: asyncio.Future[Any] | None, error: BaseException) -> None:
    """Set the exception of a future, unless nobody waits for it any more."""
    if future is not None and not future.done():
        future.set_exception(error)
