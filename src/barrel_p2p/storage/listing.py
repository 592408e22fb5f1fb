"""Reads through all keys of any store."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from typing import Final

from barrel_p2p.storage.contract import PagedStore, Store

AT_ONCE: Final = 32  # The number of states read concurrently.
PAGE: Final = 256  # The number of keys that are listed before their states are read.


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
    """Yield each wanted key with its state, in no particular order."""
    async with aclosing(_scan(store, kind, is_wanted)) as scanned:
        async for listed in scanned:
            for item in listed:
                if item[1] is not None:
                    yield item
            async for batch in read(store, kind, [key for key, state in listed if state is None]):
                for item in batch:
                    yield item


async def _scan(
    store: Store, kind: str, is_wanted: Callable[[bytes], bool]
) -> AsyncGenerator[list[tuple[bytes, bytes | None]], None]:
    if isinstance(store, PagedStore):
        async for batch in store.scan(kind, is_wanted):
            yield batch
        return
    async with aclosing(keys(store, kind, is_wanted)) as found:
        while listed := await _next_keys(found):
            yield [(key, None) for key in listed]


async def read(
    store: Store, kind: str, wanted: Sequence[bytes]
) -> AsyncGenerator[list[tuple[bytes, bytes | None]], None]:
    """Yield keys with their states, in batches whose memory is bounded."""
    most = PAGE
    while wanted:
        if isinstance(store, PagedStore):
            states = await store.read_first(kind, wanted[:most])
            most = 2 * len(states)  # Each key costs work, even if its state finds no room in the answer.
        else:
            states = await asyncio.gather(*(store.read(kind, key) for key in wanted[:AT_ONCE]))
        yield list(zip(wanted, states, strict=False))
        wanted = wanted[len(states) :]


async def _next_keys(found: AsyncGenerator[bytes, None]) -> list[bytes]:
    batch = []
    async for key in found:
        batch.append(key)
        if len(batch) == PAGE:
            break
    return batch
