"""Fencing tokens, and ``tokens.db``, which keeps them from shrinking when nodes restart.

A token is a stamp of the hybrid logical clock, as in the Erlang library. If a known token is ahead of the clock, the
next one is counted on from there. So a wrong clock makes tokens large, but never stops an election.

The file has one number for all names. No token that the node has used or voted for is above it. The number is
reserved a little ahead, so that most tokens need no write, and renewals never do.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable
from typing import Final

from barrel_p2p.disk.formats import Format
from barrel_p2p.disk.pending import PendingWrite
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import StoreError
from barrel_p2p.replication.hlc import pack, wall_ms

log = logging.getLogger("barrel_p2p.election")

FILE: Final = "tokens.db"
FORMAT: Final = Format("fence tokens", 1)
RESERVE_MS: Final = 1000  # less than a restart takes until the next token, so that tokens stay close to the clock
MAX_AHEAD_MS: Final = 1000 * 365 * 86_400_000  # more than any clock can be wrong
_ROW: Final = b"greatest"


def is_plausible(token: int, now_ms: int) -> bool:
    """Whether to accept the token of a peer. The bound moves with the clock, so there is always a greater token."""
    return wall_ms(token) <= now_ms + MAX_AHEAD_MS


class TokenFile:
    """Reserves tokens on the disk, off the event loop. The file is open only meanwhile, because that is rare.

    Args:
        reserved: Called after each flush, with ``floor`` and ``limit``.
        failed: Called after each failure. The attempts go on.

    Attributes:
        floor: No token of an earlier creation is greater. Known as soon as ``limit`` is.
        limit: Tokens up to this one may be used. Negative until the first flush.

    Raises:
        ConfigError: A later release made the file, or its version can't be read.
    """

    def __init__(
        self, context: ServiceContext, reserved: Callable[[int, int], None], failed: Callable[[], None]
    ) -> None:
        context.listing.require_usable(FILE, FORMAT)
        self._context = context
        self._reserved = reserved
        self._failed = failed
        self._pending = PendingWrite(context, context.runtime.loop, self._write, self._refused, self._attempted)
        self._wanted = -1
        self._is_closed = False
        self.floor = 0
        self.limit = -1

    def reserve(self, token: int) -> None:
        """Raise ``limit`` to at least ``token``, as soon as the disk allows."""
        self._wanted = max(self._wanted, token)
        if self._wanted > self.limit and not self._is_closed:
            self._pending.ask()

    def wait_reason(self) -> str | None:
        """Why this node can't vote, for the text of a timeout."""
        if self._pending.error is not None:
            return f"this node can't use {FILE}: {self._pending.error}"
        if self._pending.waited_s:
            return f"the disk of this node has not written {FILE} for {self._pending.waited_s} s"
        return None

    async def close(self) -> None:
        self._is_closed = True
        await self._pending.close()

    async def _write(self) -> None:
        if self._is_closed or self._wanted <= self.limit:  # Nobody will use a greater token.
            return
        with contextlib.closing(self._context.disk.worker()) as worker:
            found, limit = await worker.run(self._raise_to, self._wanted)
        if self._is_closed:
            return
        if self._pending.error is not None:
            log.info("%s works again", FILE)
        if self.limit < 0:
            self.floor = found
        self.limit = limit
        self._reserved(self.floor, limit)

    def _refused(self, error: Exception) -> None:
        if not self._is_closed:
            log.error("%s takes no part in new elections until it can use %s: %s", self._context.name, FILE, error)

    def _attempted(self) -> None:
        if self._pending.error is not None and not self._is_closed:
            self._failed()

    def _raise_to(self, token: int) -> tuple[int, int]:
        """Return the number that the file had, and the one that it has now. Closing the store flushes it."""
        disk = self._context.disk
        with contextlib.closing(disk.open(FILE, FORMAT)) as store:
            if damaged := disk.files_set_aside(FILE):  # the new file is empty, but the old one wasn't
                raise StoreError(
                    f"its tokens are lost with {damaged[0]}. Delete that file when the clocks are past all tokens "
                    "that were used",
                    corrupt=True,
                )
            found = int.from_bytes(store.get(_ROW) or b"", "big")
            limit = max(found, token) + pack(RESERVE_MS)
            store.write([(_ROW, limit.to_bytes(16, "big"))])
        return found, limit
