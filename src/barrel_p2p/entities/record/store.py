"""Which store keeps the states of one kind on this node."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any, Final

from barrel_p2p import storage
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.keys import describe, probe_row
from barrel_p2p.entities.options import KindOptions
from barrel_p2p.entities.record.layout import Layout
from barrel_p2p.entities.record.store_check import RETRY_S as RETRY_S
from barrel_p2p.entities.record.store_check import StoreCheck
from barrel_p2p.errors import ConfigError, StaleEpoch, StateUnavailable
from barrel_p2p.storage.contract import Store, unavailable
from barrel_p2p.storage.due import DueIndex
from barrel_p2p.storage.embedded.due import ReplicaIndexes
from barrel_p2p.storage.embedded.kind import KindStore
from barrel_p2p.storage.service import Stores, refuse_marked
from barrel_p2p.support.tasks import Tasks
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.entities")

FIRST_COLLECTION_S: Final = 300.0
COLLECTION_S: Final = 1500.0  # Two attempts fit into the hour within which a deleted key is gone.


class StateStore:
    """The store that the program has named, or else the embedded one.

    Args:
        has_saved: Called once, when this host knows a roster with saved states.
        settings_changed: Called when the result of ``settings`` may have changed.

    Attributes:
        embedded: None if the program has named a store.
        index: None if the store is one of the program's own.
        trust_s: How long a process relies on a claim that the store has confirmed.
        stepped_at: When the roster last changed. That may have merged another history into the store.
        due_changed: Called with a row that this host has written, and the time when its record is due.

    Raises:
        ConfigError: The store is wrong or missing, or a later release made the file of the kind.
    """

    def __init__(
        self,
        context: ServiceContext,
        kind: str,
        stores: Stores,
        options: KindOptions,
        *,
        has_saved: Callable[[], None],
        settings_changed: Callable[[], None],
    ) -> None:
        self.context = context
        self.kind = kind
        self._stores = stores
        self.trust_s = context.options.lease_ms / 2000
        store, serves_alone = stores.named(options.store), options.on_partition == "serve"
        self.embedded: KindStore | None = None
        self._has_saved: Callable[[], None] | None = has_saved
        self._origin = options.origin("store")
        self._disagreement: str | None = None
        self.has_only_reminders = False  # The entities may set reminders, but take no state.
        self._check: StoreCheck | None = None
        self.stepped_at = -inf
        self.completed = 0  # The number of successful requests of entities.
        self._is_in_use = False  # The named store has passed its check, and has answered.
        self._agreed = asyncio.Event()  # It is set while all hosts are known, and have the same store.
        self._collects = False  # One host does it for all.
        self._tasks = Tasks(context.runtime.loop)
        self.layout = Layout(context, kind, self.checked_store, self.has_saved)
        self.layout.on_records.append(settings_changed)
        self.index: DueIndex | None = None
        self._database: storage.PostgresStore | None = None
        self.due_changed: Callable[[bytes, int | None], None] = lambda row, due_ms: None
        if store is not None and isinstance(store, storage.PostgresStore):
            self.index = store.due_index()
            self._database = store
            self._tasks.start(self._collect_regularly())
        if store is None:
            refuse_marked(context.listing, kind)
            self.embedded = stores.embedded.open(
                kind,
                copies=options.copies or options.quorum or 1,
                serves_alone=serves_alone,
                describe=partial(describe, kind),
                changed=self._roster_changed,
            )
            store, self.index = self.embedded.registers, ReplicaIndexes(self.embedded.driver)
        elif serves_alone:
            raise ConfigError('on_partition="serve" is for the embedded store: a database has no second history')
        else:
            self._check = StoreCheck(context, kind, store, settings_changed, self._origin)
            store = self._check.for_entities
            self._tasks.start(self._get_ready(self._check))
        self.store: Store = store

    async def _get_ready(self, check: StoreCheck) -> None:
        """A host with a wrong URL, password or role must not become ready, or a rolling update would go on.

        The mark (the file that ties this host to the store) comes last, so that such an update can be rolled back.
        """
        await check.run()
        while not await self.answers(0, None):
            await self.context.sleep(RETRY_S)
        await self._agreed.wait()
        if not check.is_remembered:
            await self._stores.write_mark(self.kind, check.mark)
        self._is_in_use = True
        self.context.runtime.may_be_ready.set()

    async def _collect_regularly(self) -> None:
        await self.context.sleep(FIRST_COLLECTION_S)
        while True:
            if self._collects and self.is_ready():
                with suppress(StateUnavailable):  # the store logs its outages
                    await self.collect(self.kind)
            await self.context.sleep(COLLECTION_S)

    async def collect(self, kind: str) -> None:
        """Remove the rows of deleted keys. The row of the probe stays, as the evidence that the kind is in use here."""
        if self._database is not None:
            await self._database.collect(kind, keep=probe_row(0))

    async def answers(self, part: int, timeout: float | None) -> bool:
        """Whether the store serves a partition. If it doesn't, ``unavailable_reason`` has the reason."""
        try:
            async with self.context.timeout(timeout):
                if self.embedded is not None:  # a write would make this a kind that has saved
                    await self.store.read(self.kind, probe_row(part))
                else:  # a user who may only read is of no use
                    with suppress(StaleEpoch):  # another host has probed at the same time
                        claim, _ = await self.store.take(self.kind, probe_row(part))
                        await self.store.delete(claim)
        except (StateUnavailable, TimeoutError):
            return False
        except Exception:  # a store of the program may raise anything
            log.exception("the store of %r has failed", self.kind)
            return False
        return True

    def _roster_changed(self) -> None:
        assert self.embedded is not None
        self.stepped_at = self.embedded.machine.stepped_at
        self.context.runtime.may_be_ready.set()
        if self._has_saved is not None and self.embedded.holds_saved_states:
            has_saved, self._has_saved = self._has_saved, None
            has_saved()

    def checked_store(self) -> Store:
        """The store for reads and for a restore. Raises ``StateUnavailable`` if other hosts use another kind."""
        if self._disagreement is not None:
            raise unavailable(self._disagreement)
        return self.store if self._check is None else self._check.for_operators

    def has_saved(self) -> bool:
        """Whether an entity of the kind may have a state, as far as this host has heard."""
        return self.embedded is None or self.embedded.has_saved

    def why_not_lasting(self) -> str | None:
        """Say why a state that is saved now would end with this incarnation of its hosts."""
        if not self.context.is_client or self.embedded is None or not self.embedded.has_only_clients:
            return None
        return (
            f"only clients host {self.kind!r}, and a client has no lasting disk. Register the kind on a Node too, or "
            "set the option entity_store"
        )

    def is_ready(self) -> bool:
        return self._is_in_use if self.embedded is None else self.embedded.is_ready

    def unready_reason(self) -> str:
        if self.embedded is not None:
            return self._disagreement or self.embedded.unready_reason()
        return self._disagreement or self.unavailable_reason(probe_row(0))

    def unavailable_reason(self, row: bytes) -> str:
        reason = (self._check and self._check.reason()) or self.store.obstacle(self.kind, row) + self._origin
        return self.with_advice(reason)

    def with_advice(self, reason: str) -> str:
        if self.embedded is not None and self.has_only_reminders:
            return f'reminders need a majority unless the kind is registered with on_partition="serve": {reason}'
        return reason

    # --- the other hosts ----------------------------------------------------------------------------------------------

    def settings(self) -> dict[str, Any]:
        """What this host registers, for the others to compare."""
        store = {"embedded": True} if self._check is None else {"embedded": False, **self._check.settings()}
        return {**store, **self.layout.settings()}

    def set_hosts(
        self, hosts: Collection[Atom], settings: Mapping[Atom, Mapping[Any, Any]], *, is_complete: bool
    ) -> None:
        """``settings`` are those that the hosts have registered."""
        self.layout.set_hosts(settings)
        self._compare_settings(settings)
        self._agreed.set() if is_complete and self._disagreement is None else self._agreed.clear()
        if self.embedded is not None:
            self.embedded.set_hosts(hosts, is_complete=is_complete)
        if self._check is not None:
            self._collects = all(host >= self.context.name for host in hosts)
            self._check.set_hosts(hosts, settings, agree=self._agreed.is_set())

    def _compare_settings(self, settings: Mapping[Atom, Mapping[Any, Any]]) -> None:
        others = [node for node, theirs in settings.items() if theirs.get("embedded") == (self.embedded is None)]
        self._disagreement = None
        if others:
            self._disagreement = (
                f"some hosts of {self.kind!r} save to their disks and some to another store, so no key may start. This "
                f"host differs from {', '.join(others)}. Give all hosts the same store, and restore a backup into it"
                f"{self._origin}"
            )

    async def leave(self) -> None:
        """Hand the states on this disk over to other hosts."""
        if self.embedded is not None:
            await self.embedded.leave()

    def stop(self) -> None:
        self._tasks.cancel()
        if self._check is not None:
            self._check.stop()
