"""Searches the store for the records of this host that are due soon: regularly, and after a change of its partitions.

The searches that follow such a change come quickly, because the former owner may still be writing.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextvars import Context
from functools import partial
from typing import Final

from barrel_p2p.entities.hosts.views import Views
from barrel_p2p.entities.record.store import StateStore
from barrel_p2p.storage import due
from barrel_p2p.storage.contract import PARTS
from barrel_p2p.support.tasks import start_task

log = logging.getLogger("barrel_p2p.reminders")

FIRST_PAUSE_S: Final = 1.0  # The pause between the first two searches. Later pauses grow fourfold.
SEARCH_S: Final = 15.0  # The poll interval of an index. Each search looks two intervals ahead.
SCAN_S: Final = 600.0  # The poll interval of a store without an index.

Found = Callable[[bool, bytes, int], Awaitable[None]]  # It gets whether it may wait for room, a row, and its time.


class Search:
    def __init__(self, states: StateStore, views: Views, found: Found, ended: Callable[[], None]) -> None:
        self._states = states
        self._views = views
        self._found = found
        self._ended = ended
        self.task: asyncio.Task[None] | None = None
        self.is_first = False  # since the last restart
        self.has_index = True

    def restart(self) -> None:
        if self.task is not None:
            self.task.cancel()
        self.is_first = True
        self.task = start_task(self._search_regularly(), self._states.context.runtime.loop, context=Context())

    def horizon_ms(self) -> int:
        """Later times are left to later searches."""
        calendar = self._states.context.calendar
        return max(calendar.wall_ms(), calendar.skips_until_ms) + round(2000 * (SEARCH_S if self.has_index else SCAN_S))

    async def _search_regularly(self) -> None:
        pause, failed_s = FIRST_PAUSE_S, 0.0
        while True:
            try:
                shortest, longest = await self._search_once()
                failed_s = 0.0
            except Exception as error:  # the store may be the user's
                if not failed_s:  # A change of the roster breaks off the long search of a backlog. That is no outage.
                    pause = FIRST_PAUSE_S
                if failed_s < SEARCH_S <= failed_s + min(pause, SEARCH_S):
                    log.warning("the reminders of %s wait until their store can be read: %r", self._states.kind, error)
                shortest, longest, failed_s = 0.0, SEARCH_S, failed_s + min(pause, SEARCH_S)
            pause = min(max(pause, shortest), longest)
            self.is_first = False
            self._ended()  # Its owner sets its timer anew, because the wall clock may have been set.
            await self._states.context.sleep(pause)
            pause *= 4

    async def _search_once(self) -> tuple[float, float]:
        """Return the bounds of the pause until the next search."""
        states = self._states
        if not await states.layout.refresh():
            return 0.0, SCAN_S
        store, index = states.checked_store(), states.index
        if index is not None and await index.is_usable():
            self.has_index = True
            find = index.find
        else:  # These times come in no order, so waiting for room would delay some.
            self.has_index = False
            find = partial(due.scan, store)
        if parts := bytes(part for part in range(PARTS) if self._views.may_start[part]):
            await find(states.kind, parts, self.horizon_ms(), partial(self._found, self.has_index))
        return (0.0, SEARCH_S) if self.has_index else (2 * SEARCH_S, SCAN_S)
