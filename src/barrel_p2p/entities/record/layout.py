"""Whether a kind has whole records or only bare states.

A kind without records needs no search for due reminders, and its keys can be listed without reading them. A row in the
store is written before the first record. Each host also registers it, so that the others begin to search at once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.keys import LAYOUT_ROW
from barrel_p2p.errors import StaleEpoch
from barrel_p2p.storage.contract import Store, unavailable
from barrel_p2p.term.types import Atom

SETTING: Final = "layout"
STATES: Final = "states"
RECORDS: Final = "records"
TIMEOUT_S: Final = 15.0  # How long a request waits for its turn to write the row.


class Layout:
    """What this host knows of the layout of one kind.

    Args:
        store: Returns the store, or raises ``StateUnavailable``.
        may_have_saved: False spares asking the store.

    Attributes:
        on_records: These are called when ``has_records`` becomes true.
    """

    def __init__(
        self, context: ServiceContext, kind: str, store: Callable[[], Store], may_have_saved: Callable[[], bool]
    ) -> None:
        self._context = context
        self._kind = kind
        self._store = store
        self._may_have_saved = may_have_saved
        self._turn = asyncio.Lock()
        self.has_records = False
        self.on_records: list[Callable[[], None]] = []

    def settings(self) -> dict[str, Any]:
        return {SETTING: RECORDS if self.has_records else STATES}

    def set_hosts(self, settings: Mapping[Atom, Mapping[Any, Any]]) -> None:
        if any(theirs.get(SETTING) == RECORDS for theirs in settings.values()):
            self.mark_has_records()

    def mark_has_records(self) -> None:
        if not self.has_records:
            self.has_records = True
            for callback in self.on_records:
                self._context.call_soon(callback)

    async def refresh(self) -> bool:
        """Return whether the kind has records. Another host may have begun with them, and died before it told us."""
        if not self.has_records and self._may_have_saved() and await self._store().read(self._kind, LAYOUT_ROW):
            self.mark_has_records()
        return self.has_records

    async def require_records(self) -> None:
        """Call this before a record is written. Raises ``StateUnavailable``."""
        if self.has_records:
            return
        deadline = self._context.now() + TIMEOUT_S
        async with self._turn:
            while not self.has_records:
                if self._context.now() >= deadline:  # else each waiting key would wait for the store in its turn
                    raise unavailable(self._store().obstacle(self._kind, LAYOUT_ROW))
                with suppress(StaleEpoch):  # another host does the same
                    claim, data = await self._store().take(self._kind, LAYOUT_ROW)
                    if not data:
                        await self._store().write(claim, RECORDS.encode())
                    self.mark_has_records()
