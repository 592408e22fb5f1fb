"""What each node does for a backup or a restore of its cluster."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from typing import Final, Protocol

from barrel_p2p.cluster.reminders.backup import ReminderBackup
from barrel_p2p.cluster.reminders.runner import OFFER
from barrel_p2p.cluster.reminders.service import RemindersService
from barrel_p2p.cluster.reminders.subscribers import LISTENERS
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.admin import wire
from barrel_p2p.entities.admin.cluster.pauses import Pauses
from barrel_p2p.entities.admin.listings import Listings
from barrel_p2p.entities.admin.wire import Entry
from barrel_p2p.entities.service import EntitiesService
from barrel_p2p.entities.wire import ENTITIES
from barrel_p2p.errors import Refused
from barrel_p2p.maps.backup import MapBackup
from barrel_p2p.maps.service import MapsService
from barrel_p2p.membership.joining.service import JoiningService
from barrel_p2p.membership.pulling import pull
from barrel_p2p.membership.service import Membership
from barrel_p2p.registry.service import RegistryService
from barrel_p2p.replication.driver import ReplicaDriver
from barrel_p2p.storage.embedded.known import KnownKinds
from barrel_p2p.support.slices import in_slices
from barrel_p2p.term.types import Atom

SYNC_S: Final = 60.0  # The timeout for a copy to catch up, as at the start of a node.
ENTRIES_PER_TURN: Final = 50  # Writing them takes a few milliseconds.


class Table(Protocol):
    """A persistent map, or the reminders of ``node.reminders``."""

    replica: ReplicaDriver

    def entries(self) -> AsyncGenerator[Entry, None]: ...

    def restore(self, entries: list[Entry], *, overwrites: bool) -> tuple[int, list[bytes]]:
        """Return the number of keys that keep their values, and those of them whose values differ."""

    async def catch_up(self) -> None: ...
    async def flush(self) -> None: ...


class Member:
    """Answers each ``NodeRequest``."""

    def __init__(
        self,
        context: ServiceContext,
        membership: Membership,
        joining: JoiningService,
        registry: RegistryService,
        maps: MapsService,
        reminders: RemindersService,
        entities: EntitiesService,
        known: KnownKinds,
    ) -> None:
        self._context = context
        self._membership = membership
        self._members = membership.table
        self._joining = joining
        self._registry = registry
        self._maps = maps
        self._reminders = reminders
        self._entities = entities
        self._known = known
        self._listings = Listings[Entry](context.rng, wire.size_of, wire.PAGE_BYTES)
        self._pauses = Pauses(context, registry, entities.hosts, reminders, self._runners)

    async def stop(self) -> None:
        self._pauses.stop()
        await self._listings.close()

    def is_bystander(self) -> bool:
        """Whether a backup needs nothing of this node."""
        try:
            has_maps = not self._context.is_client and bool(self._maps.persistent() or self._maps.only_on_disk())
        except OSError:  # The folder of the maps can't be read.
            has_maps = True
        return not (has_maps or self._entities.hosts or self._context.name in self._runners())

    async def perform(self, requester: Atom, request: wire.NodeRequest) -> wire.Result:
        match request:
            case wire.Survey():
                await self._maps.refresh_file_list()
                return wire.Result(inventory=self._inventory())
            case wire.Pause():
                return self._pauses.pause(requester, request)
            case wire.Resume(token):
                self._pauses.resume(requester, token)
                return wire.Result()
            case wire.ReadTable(name, cursor):
                entries, cursor = await self._listings.page(
                    requester, name or "reminders", self._table(name).entries, cursor
                )
                return wire.Result(entries=entries, cursor=cursor)
            case wire.WriteTable():
                return await self._write(request)
            case wire.SyncTable(name, sources, flushes):
                await self._sync(name, sources, flushes=flushes)
                return wire.Result()

    def _inventory(self) -> wire.Inventory:
        hosts, is_client = self._entities.hosts, self._context.is_client  # The files of a client end with it.
        stores = {kind: host.states.embedded for kind, host in hosts.items()}
        return wire.Inventory(
            is_ready=self._joining.ready and not self._known.is_loading,
            members=tuple(
                str(node) for node in self._members.python_members() if node not in self._known.foreign_nodes
            ),
            runners=tuple(sorted(self._runners())),
            kinds=tuple(sorted(hosts)),
            unused_kinds=tuple(kind for kind, store in stores.items() if store and store.bootstrap.awaits_init),
            saved_kinds=tuple(self._known.kinds()),
            maps=() if is_client else tuple(self._maps.persistent()),
            closed_maps=() if is_client else tuple(self._maps.only_on_disk()),
            deleted_maps=self._maps.deletions.review(),
            unreached=tuple(self._joining.unreached_peers),
        )

    def _runners(self) -> set[str]:
        """The nodes on which a reminder may run: hosts of entities, and nodes with a function or a subscriber."""
        registry, prefix = self._registry, f"{ENTITIES}:"
        kinds = [name.removeprefix(prefix) for name in registry.internal_names(prefix)]
        nodes = [node for kind in kinds for node in self._entities.table.living(kind)]
        nodes += [
            service.node for name in (LISTENERS, *registry.internal_names(OFFER)) for service in registry.lookup(name)
        ]
        if self._entities.hosts:  # It may not have told the registry yet.
            nodes.append(self._context.name)
        return {str(node) for node in nodes if node not in self._known.foreign_nodes}

    # --- tables -------------------------------------------------------------------------------------------------------

    def _table(self, name: str | None) -> Table:
        if name is None:
            return ReminderBackup(self._reminders)
        if name not in self._maps.persistent():
            raise Refused(f"{self._context.name} has closed the map {name!r:.300}: open it with persist=True")
        opened, _ = self._maps.opened[Atom(name)]
        return MapBackup(opened)

    async def _write(self, request: wire.WriteTable) -> wire.Result:
        count = expired = 0
        keys: list[bytes] = []
        async for entries in in_slices(request.entries, ENTRIES_PER_TURN):
            table = self._table(request.name)
            wanted = table.unexpired(entries) if isinstance(table, MapBackup) else entries
            kept, differing = table.restore(wanted, overwrites=request.overwrites)
            expired += len(entries) - len(wanted)
            count += kept
            keys += differing
        return wire.Result(count=count, keys=tuple(keys), expired=expired)

    async def _sync(self, name: str | None, sources: Sequence[str], *, flushes: bool) -> None:
        table = self._table(name)
        copy = f"the copy of {'the reminders' if name is None else f'the map {name}'} on {self._context.name}"
        for source in sources:
            if source != self._context.name and await pull(self._membership, table.replica, Atom(source)) == "failed":
                raise Refused(f"{copy} may lack entries, because {source} doesn't answer. Check the network")
        try:
            async with self._context.timeout(SYNC_S):
                await table.catch_up()
        except TimeoutError:
            raise Refused(f"{copy} has not caught up within {SYNC_S:g} s. Check the network") from None
        if flushes:
            await table.flush()
