"""The listings that a host has begun, which it hands out in pages."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from random import Random
from typing import Final, Generic, TypeVar

from barrel_p2p.errors import Refused

PAGE_BYTES: Final = 32_768  # The size of a page, well below the smallest ``max_message``.
MAX_LISTINGS: Final = 64  # The most open listings, which hold a page each. The least recently used is closed.


Item = TypeVar("Item")


class Listings(Generic[Item]):
    """The open listings of one node.

    ``size`` returns the bytes of an item. A page is full at ``page_bytes``, by default ``PAGE_BYTES``.
    """

    def __init__(self, rng: Random, size: Callable[[Item], int], page_bytes: int | None = None) -> None:
        self._page_bytes = page_bytes
        self._rng = rng
        self._size = size
        # An entry stays until the listing ends, or newer ones need its place.
        self._open: dict[tuple[str, str, int], AsyncGenerator[Item, None]] = {}

    async def page(
        self, requester: str, kind: str, begin: Callable[[], AsyncGenerator[Item, None]], cursor: int
    ) -> tuple[tuple[Item, ...], int]:
        """Return a page, and the cursor of the next page or 0."""
        rows = self._open.pop((requester, kind, cursor), None) if cursor else begin()
        if rows is None:
            raise Refused(
                f"this listing of {kind!r} has ended, because its host has restarted or has too many: repeat it"
            )
        page, size = [], 0
        async for row in rows:
            page.append(row)
            size += self._size(row)
            if size >= (self._page_bytes or PAGE_BYTES):
                break
        else:
            return tuple(page), 0
        cursor = self._rng.randrange(1, 1 << 62)
        self._open[requester, kind, cursor] = rows
        await self.close(keep=MAX_LISTINGS)
        return tuple(page), cursor

    async def close(self, keep: int = 0) -> None:
        while len(self._open) > keep:
            await self._open.pop(next(iter(self._open))).aclose()
