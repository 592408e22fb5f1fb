"""Runs the requests of an operation concurrently."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterable
from typing import TypeVar

Result = TypeVar("Result")


async def together(requests: Iterable[Awaitable[Result]]) -> list[Result]:
    """Raise the first error only when all requests have ended, so that nothing changes afterwards."""
    results = []
    for outcome in await asyncio.gather(*requests, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
        results.append(outcome)
    return results
