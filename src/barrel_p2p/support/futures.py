"""Ends futures that may have ended already. Their waiters can be cancelled at any time."""

from __future__ import annotations

import asyncio
from typing import Any, TypeVar

T = TypeVar("T")


def set_result(future: asyncio.Future[T] | None, result: T) -> None:
    """Set the result of a future, unless nobody waits for it any more."""
    if future is not None and not future.done():
        future.set_result(result)


def set_exception(future: asyncio.Future[Any] | None, error: BaseException) -> None:
    """Set the exception of a future, unless nobody waits for it any more."""
    if future is not None and not future.done():
        future.set_exception(error)
