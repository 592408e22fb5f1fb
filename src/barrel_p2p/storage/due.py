"""How a store finds the records that are due, without knowing what is in them.

A record that needs attention at some time begins with ``TIMED`` and that time: Unix milliseconds in eight bytes,
big-endian. Our stores index these bytes. A store of a program has no index, so all its records are read.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import aclosing
from typing import Final, Protocol

from barrel_p2p.storage import listing
from barrel_p2p.storage.contract import Store

TIMED: Final = b"BR1@"
HEADER: Final = len(TIMED) + 8
LATEST_MS: Final = 1 << 62

#: Gets a key and its time. It may make the search wait.
Found = Callable[[bytes, int], Awaitable[None]]


class DueIndex(Protocol):
    async def is_usable(self) -> bool:
        """Whether ``find`` works. This makes the index if it can."""

    async def find(self, kind: str, parts: bytes, until_ms: int, found: Found) -> None:
        """Report the keys of these partitions that are due by that time, roughly the earliest first.

        A key may be reported twice, or with an outdated time. Raises ``StateUnavailable`` if some may be missing.
        """


def header(due_ms: int) -> bytes:
    return TIMED + min(max(due_ms, 0), LATEST_MS).to_bytes(8)


def due_of(data: bytes | None) -> int | None:
    if not data or not data.startswith(TIMED):
        return None
    return int.from_bytes(data[len(TIMED) : HEADER])


async def scan(store: Store, kind: str, parts: bytes, until_ms: int, found: Found) -> None:
    """Find the due records in a store that has no ``DueIndex``, by reading them all."""
    async with aclosing(listing.items(store, kind, lambda key: key[0] in parts)) as items:
        async for key, data in items:
            due_ms = due_of(data)
            if due_ms is not None and due_ms <= until_ms:
                await found(key, due_ms)
