"""Opens and closes the replicated maps of a node."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import suppress
from contextvars import Context
from hashlib import sha256
from typing import Any, Final
from urllib.parse import quote

from msgspec import Struct

from barrel_p2p.distribution.context import NodeService
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.errors import ConfigError, NotConnected
from barrel_p2p.maps.disk import MAP_FORMAT, MapFile
from barrel_p2p.maps.erlang_copies import ErlangCopies
from barrel_p2p.maps.holders import Holders, partners
from barrel_p2p.maps.map import ReplicatedMap
from barrel_p2p.maps.syncing import Syncing
from barrel_p2p.membership.joining.service import JoiningService
from barrel_p2p.membership.lease_table import NodeAlive, NodeDead
from barrel_p2p.membership.owned_map import EntryChanged
from barrel_p2p.membership.peer import OnLease
from barrel_p2p.membership.service import Membership
from barrel_p2p.overlay.hyparview.events import Left, Notification
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.replication.driver import ReplicaDriver
from barrel_p2p.replication.map_state import MAX_ENTRIES, TOMBSTONE_TTL_MS, MapState, Prune
from barrel_p2p.replication.ormap import MAX_BYTES
from barrel_p2p.replication.replica_events import HolderChanged, PartnersChanged
from barrel_p2p.replication.service import Replication, check_anti_entropy
from barrel_p2p.replication.wire import Rules
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.tasks import cancel_and_wait, start_task
from barrel_p2p.support.waiting import wait_until
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.maps")

ANTI_ENTROPY_MS: Final = 30_000  # as in the Erlang library
MAX_VALUE_BYTES: Final = 1 << 20  # each value travels through every node in one piece
CATCH_UP_S: Final = 60.0  # A map keeps a node that has joined from being ready for at most this time.
SETTLE_S: Final = 1.0  # before partners are chosen. Nodes that open a map together have heard of each other by then.
DRAIN_S: Final = 20.0  # for copies and writes when the node stops; gunicorn kills a worker after 30 s
LAST_WRITES_S: Final = 4.0  # for what processes write as they end; a part of ``CLOSING_S`` in ``node/stop_steps.py``

Validator = Callable[[Any], bool]


class MapOptions(Struct, frozen=True):
    validator: Validator | None = None
    persist: bool = False
    prune_on_peer_down: bool = False
    tombstone_ttl_ms: int = TOMBSTONE_TTL_MS
    anti_entropy_ms: int = ANTI_ENTROPY_MS
    max_entries: int = MAX_ENTRIES
    max_value_bytes: int = MAX_VALUE_BYTES
    max_bytes: int = MAX_BYTES

    def __post_init__(self) -> None:
        if self.validator is not None and not callable(self.validator):  # else each write would be refused later
            raise ConfigError(f"validator must be a function of a value, not {self.validator!r}", "validator")
        for name in ("persist", "prune_on_peer_down"):
            if getattr(self, name).__class__ is not bool:
                raise ConfigError(f"{name} must be True or False, not {getattr(self, name)!r}", name)
        for name in ("tombstone_ttl_ms", "max_entries", "max_value_bytes", "max_bytes"):
            value = getattr(self, name)
            if value.__class__ is not int or value <= 0:
                raise ConfigError(f"{name} must be a whole number above 0, not {value!r}", name)
        check_anti_entropy(self.anti_entropy_ms)


class MapsService(NodeService):
    """``is_node_ready`` tells whether the start of the node is over."""

    def __init__(
        self,
        context: Kernel,
        overlay: Overlay,
        replication: Replication,
        membership: Membership,
        joining: JoiningService,
        is_node_ready: Callable[[], bool],
    ) -> None:
        self._table = membership.table
        self._is_node_ready = is_node_ready
        self._context = context
        self._replication = replication
        self.opened: dict[Atom, tuple[ReplicatedMap, MapOptions]] = {}
        self._opening: dict[Atom, tuple[Generator[None, None, None], MapOptions]] = {}  # with their remaining steps
        self._catching_up: dict[Atom, asyncio.Task[None]] = {}
        self._awaited: dict[Atom, None] = {}  # the maps that keep the node from being ready
        self._timers = Timers(context)  # by map
        self._holders = Holders(context, membership, self._holders_changed)
        self.syncing = Syncing(context, overlay, replication, membership, joining, self._holders)
        self._erlang_copies = ErlangCopies(context, membership, self._holders, self._replicas)
        membership.watch(lambda _: self.syncing.news.set())
        membership.watch(OnLease(self._lease_changed))
        overlay.listen(self._view_changed)
        joining.on_ready.append(self.syncing.news.set)

    # --- opening and closing ------------------------------------------------------------------------------------------

    def steps_to_open(self, name: Atom, options: MapOptions) -> Iterable[None]:
        """Callers that open a map at the same time share its steps."""
        known = self.opened.get(name) or self._opening.get(name)
        if known is None:
            if self.syncing.is_stopped:
                log.warning("%s has stopped, so its map %s is shared with nobody", self._context.name, name)
            self._opening[name] = self._make(name, options), options
        elif options not in (known[1], MapOptions()):
            raise ConfigError(f"the map {name} is open with other options: close it first")
        return self._opening[name][0] if name in self._opening else ()

    def _make(self, name: Atom, options: MapOptions) -> Generator[None, None, None]:
        try:
            if not self._is_node_ready():
                self._awaited[name] = None
            state = MapState(
                self._context.name,
                self._context.wall_ms(),
                clock=self._replication.clock,
                validator=options.validator,
                rules=Rules(max_value_bytes=options.max_value_bytes),
                tombstone_ttl_ms=options.tombstone_ttl_ms,
                max_entries=options.max_entries,
                max_bytes=options.max_bytes,
                check_size=self._context.check_size,
                adjustable=True,
            )
            file = None
            if options.persist:
                file = MapFile(self._context, _file_name(name), MAP_FORMAT, state)
                yield from file.load()
            opened = ReplicatedMap(
                self._context, name, state, self._replication, file, options.anti_entropy_ms, self.syncing
            )
            self.opened[name] = opened, options
            self._holders.add(name)
            self._catching_up[name] = start_task(self._catch_up(opened), self._context.runtime.loop, context=Context())
        finally:
            del self._opening[name]
            if name not in self.opened or (self.syncing.has_joined and not self.syncing.sources(name)):
                self._awaited.pop(name, None)

    def close(self, name: Atom) -> None:
        if name in self._opening:
            self._opening[name][0].close()
        known = self.opened.pop(name, None)
        if known is not None:
            if known[0]._replica.machine.unconfirmed is not None and not self.syncing.has_joined:
                text = "other nodes may lack writes to the map %s, because it is closed before %s has joined them"
                log.warning(text + ". Await synced() first, or leave the map open", name, self._context.name)
            self._catching_up.pop(name).cancel()
            self._awaited.pop(name, None)
            self._timers.cancel(name)
            known[0]._close()
            self._holders.remove(name)
            self.syncing.news.set()

    def delete(self, name: Atom) -> bool:
        self.close(name)
        return self._context.disk.delete(_file_name(name))

    # --- readiness ----------------------------------------------------------------------------------------------------

    async def _catch_up(self, opened: ReplicatedMap) -> None:
        """Each new copy does this, so that later ones can rely on it, and needn't ask every holder."""
        name = opened.name
        await wait_until(lambda: self.syncing.has_joined, self.syncing.news)
        try:
            async with self._context.timeout(CATCH_UP_S):
                await self.syncing.catch_up(name, opened._replica)
            level = logging.INFO if name in self._awaited else logging.DEBUG
            log.log(level, "the map %s has caught up; entries: %d", name, len(opened))
        except (TimeoutError, NotConnected) as error:
            why = str(error) or f"it has not caught up within {CATCH_UP_S:g} s"
            log.warning("%s goes on although the map %s may still lack entries: %s", self._context.name, name, why)
        self._awaited.pop(name, None)

    def catching_up(self) -> list[asyncio.Task[None]]:
        """The tasks of the open maps that have not caught up yet."""
        return [task for task in self._catching_up.values() if not task.done()]

    def is_ready(self) -> bool:
        return not self._awaited

    def unready_reasons(self) -> list[str]:
        return [f"the map {name} is catching up" for name in self._awaited if self.syncing.has_joined]

    # --- other nodes --------------------------------------------------------------------------------------------------

    def _replicas(self) -> dict[Atom, ReplicaDriver]:
        return {name: opened._replica for name, (opened, _) in self.opened.items()}

    def _view_changed(self, what: Notification) -> None:
        self.syncing.news.set()
        if isinstance(what, Left):
            self._awaited.clear()
            for task in self._catching_up.values():
                task.cancel()

    def _lease_changed(self, what: NodeAlive | NodeDead) -> None:
        for name, (opened, options) in list(self.opened.items()):
            self._holder_changed(name, what.node)
            if options.prune_on_peer_down and isinstance(what, NodeDead):
                opened._replica.write(Prune(what.node))

    def _holders_changed(self, changes: Sequence[EntryChanged]) -> None:
        for change in changes:
            if change.name in self.opened:
                self._holder_changed(change.name, change.node)

    def _holder_changed(self, name: Atom, node: Atom) -> None:
        self.opened[name][0]._replica.tell(HolderChanged(node))
        self._timers.ensure(name, SETTLE_S, self._choose_partners, name)

    def _choose_partners(self, name: Atom) -> None:
        """If all members have the map, the overlay links the copies."""
        node, holders = self._context.name, self._holders.of(name)
        is_everywhere = {node, *holders}.issuperset(self._table.members())
        self.opened[name][0]._replica.tell(PartnersChanged([] if is_everywhere else partners(node, holders)))

    # --- stopping -----------------------------------------------------------------------------------------------------

    async def drain(self, seconds: float = DRAIN_S) -> None:
        """Deliver the writes of this node, and finish the copies that it is sending."""
        await asyncio.gather(*(self._drain(opened, seconds) for opened, _ in self.opened.values()))

    async def _drain(self, opened: ReplicatedMap, seconds: float) -> None:
        name, replica = opened.name, opened._replica
        why: str | None = "its time is up"
        try:
            with suppress(TimeoutError):
                async with self._context.timeout(seconds):
                    why = await self.syncing.hand_over(name, replica, is_on_disk=opened._file is not None)
        finally:
            if why is not None:
                text = "%s stops, and other nodes may lack entries of its map %s, because %s"
                log.warning(text, self._context.name, name, why)

    async def stop(self) -> None:
        try:
            await cancel_and_wait(*self._catching_up.values())
            await self._erlang_copies.stop()
            await self.drain(LAST_WRITES_S)
        finally:
            self.syncing.is_stopped = True
            for name in [*self.opened, *self._opening]:
                self.close(name)


def _file_name(name: Atom) -> str:
    safe = quote(name, safe="")
    if len(safe) > 200:  # a file name has at most 255 bytes
        safe = f"{safe[:100]}-{sha256(name.encode()).hexdigest()}"
    return f"maps/{safe}.db"
