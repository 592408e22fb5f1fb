"""Decides when a kind begins to store whole records, which a host of 0.2.0 can't read.

That happens when the first record is needed and no such host lives. A row in the store remembers it for good. Each
host also registers it, so that all nodes leave a host of 0.2.0 out from then on.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from math import inf
from typing import Any, Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.keys import LAYOUT_ROW
from barrel_p2p.errors import Refused, StaleEpoch
from barrel_p2p.storage.contract import Store, unavailable
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.entities")

SETTING: Final = "layout"  # Hosts of 0.2.0 don't register it.
STATES: Final = "states"
RECORDS: Final = "records"
RETURN_S: Final = 60.0  # A host of 0.2.0 that has gone may only be restarting for so long.
HOSTS_S: Final = 15.0  # A request waits so long to hear what all hosts have registered.
POLL_INTERVAL_S: Final = 0.05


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
        self._earlier: list[Atom] = []  # These living hosts run 0.2.0.
        self._earlier_until = -inf
        self._knows_hosts = False
        self._refused: set[Atom] = set()
        self._turn = asyncio.Lock()
        self.has_records = False
        self.on_records: list[Callable[[], None]] = []

    def settings(self) -> dict[str, str]:
        return {SETTING: RECORDS if self.has_records else STATES}

    def set_hosts(
        self, hosts: Collection[Atom], settings: Mapping[Atom, Mapping[Any, Any]], *, is_complete: bool
    ) -> None:
        if self._earlier:
            self.expect_earlier_hosts()
        self._earlier = [host for host in sorted(hosts) if SETTING not in settings.get(host, (SETTING,))]
        self._knows_hosts = is_complete and all(host in settings for host in hosts)
        refused = refused_hosts(settings)
        for host in sorted(refused - self._refused):
            log.error(
                "%s is refused as a host of %r, because its release can't read the records of that kind. Upgrade it. "
                'To go back instead, see "Go back" in upgrade.md',
                host,
                self._kind,
                extra={"peer": host},
            )
        self._refused = refused
        if any(theirs.get(SETTING) == RECORDS for theirs in settings.values()):
            self.note_records()

    def expect_earlier_hosts(self) -> None:
        self._earlier_until = self._context.now() + RETURN_S

    def note_records(self) -> None:
        if not self.has_records:
            self.has_records = True
            for callback in self.on_records:
                self._context.call_soon(callback)

    async def look(self) -> bool:
        """Return whether the kind has records. Another host may have begun with them, and died before it told us."""
        if not self.has_records and self._may_have_saved() and await self._store().read(self._kind, LAYOUT_ROW):
            self.note_records()
        return self.has_records

    async def prefer_records(self) -> bool:
        """Begin with records, unless a host of 0.2.0 lives or may return. Return whether the kind has them."""
        return self.has_records or await self._begin(is_urgent=False)

    async def require_records(self, what: str) -> None:
        """Begin with records. Raises ``Refused`` while a host of 0.2.0 lives."""
        if not (self.has_records or await self._begin(is_urgent=True)):
            hosts = ", ".join(self._earlier)
            raise Refused(f"{what} needs 0.3.0 or later on all hosts of {self._kind!r}: upgrade {hosts} first")

    async def _begin(self, *, is_urgent: bool) -> bool:
        deadline = self._context.now() + HOSTS_S
        while not (self._knows_hosts or self._earlier or self.has_records):
            if self._context.now() >= deadline:
                raise unavailable(f"{self._context.name} has not heard from all hosts of {self._kind!r} yet")
            await self._context.sleep(POLL_INTERVAL_S)
        if self._earlier or (not is_urgent and self._context.now() < self._earlier_until):
            return await self.look()
        deadline = self._context.now() + HOSTS_S
        async with self._turn:
            while not self.has_records:
                if self._context.now() >= deadline:  # else each waiting key would wait for the store in its turn
                    raise unavailable(self._store().obstacle(self._kind, LAYOUT_ROW))
                with suppress(StaleEpoch):  # another host does the same
                    claim, data = await self._store().take(self._kind, LAYOUT_ROW)
                    if not data:
                        await self._store().write(claim, RECORDS.encode())
                    self.note_records()
        return True


def refused_hosts(settings: Mapping[Atom, Mapping[Any, Any]]) -> set[Atom]:
    """The hosts that can't read the records which other hosts have."""
    if any(theirs.get(SETTING) == RECORDS for theirs in settings.values()):
        return {host for host, theirs in settings.items() if SETTING not in theirs}
    return set()
