"""Reads through all keys of any store."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import Final

from barrel_p2p.storage.contract import Store

AT_ONCE: Final = 32  # The number of states read concurrently.


async def keys(store: Store, kind: str, is_wanted: Callable[[bytes], bool] = bool) -> AsyncGenerator[bytes, None]:
    """Closing this closes the iterator of the store, which may hold a connection."""
    found = store.keys(kind)
    try:
        async for key in found:
            if is_wanted(key):
                yield key
    finally:
        if (close := getattr(found, "aclose", None)) is not None:
            await close()


async def items(
    store: Store, kind: str, is_wanted: Callable[[bytes], bool]
) -> AsyncGenerator[tuple[bytes, bytes | None], None]:
    """Yield each wanted key with its state."""
    async with aclosing(keys(store, kind, is_wanted)) as found:
        while batch := await _next_keys(found):
            states = await asyncio.gather(*(store.read(kind, key) for key in batch))
            for item in zip(batch, states, strict=True):
                yield item


async def _next_keys(found: AsyncGenerator[bytes, None]) -> list[bytes]:
    batch = []
    async for key in found:
        batch.append(key)
        if len(batch) == AT_ONCE:
            break
    return batch
