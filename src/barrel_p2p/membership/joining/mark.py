"""The empty file that tells whether a data directory has ever belonged to a cluster."""

from __future__ import annotations

import contextlib
import logging
from typing import Final

from barrel_p2p.disk.pending import PendingWrite
from barrel_p2p.distribution.context import ServiceContext

log = logging.getLogger("barrel_p2p.membership")

JOINED: Final = "joined.mark"


class JoinedMark:
    """Its loss only costs an error that says to check the contacts, so nothing waits for a flush."""

    def __init__(self, context: ServiceContext, *, is_set: bool) -> None:
        self._disk = context.disk
        self._writing = PendingWrite(context, context.runtime.loop, self._write, _note_refusal)
        self.is_set = is_set

    def set(self) -> None:
        if not self.is_set:
            self.is_set = True
            self._writing.ask()

    async def close(self) -> None:
        await self._writing.close()

    async def _write(self) -> None:
        with contextlib.closing(self._disk.worker()) as worker:
            await worker.run(self._disk.touch, JOINED)


def _note_refusal(error: Exception) -> None:
    log.info("can't write %s yet: %s", JOINED, error)
