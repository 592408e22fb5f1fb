"""The kinds that have saved states, as far as this node has ever heard.

Every member keeps this, host or not. A new host asks before it bootstraps a roster. So it doesn't start keys from
nothing while the hosts that hold their states are away.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from contextlib import closing
from typing import Final

from msgspec import Struct

from barrel_p2p.disk.formats import Format
from barrel_p2p.disk.pending import PendingWrite
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import StoreError

log = logging.getLogger("barrel_p2p.storage")

NAME: Final = "kinds.db"
FORMAT: Final = Format("kinds with saved states", version=1)  # a row is a kind, and names of hosts in lines
#: The row that says that the cluster is initialized. No kind has this name.
INITIALIZED: Final = "/initialized"
CLUSTER: Final = "/cluster"  # The row with the id, and the word ``final`` if it is.
MAX_KINDS: Final = 1000  # The most kinds that are remembered. Programs have only a few.
MAX_HOSTS: Final = 16  # The most hosts remembered per kind. No new roster is bootstrapped while one of them is absent.


class ClusterId(Struct, frozen=True):
    """What tells initialized clusters apart, see ``entities.hosts.initialization``. The value is empty without one."""

    value: str = ""
    is_final: bool = False

    @property
    def final_value(self) -> str:
        return self.value if self.is_final else ""


class KnownKinds:
    """The file is made for the first kind.

    Attributes:
        changed: Called when the file has been read or written, or has failed.
        foreign_nodes: The living nodes of other clusters.

    Raises:
        ConfigError: A later release made the file.
    """

    def __init__(self, context: ServiceContext) -> None:
        context.listing.require_usable(NAME, FORMAT)
        self._context = context
        self._hosts: dict[str, tuple[str, ...]] = {}
        self._unsaved: dict[str, tuple[str, ...]] = {}
        self._is_read = not context.listing.exists(NAME)
        self._pending = PendingWrite(
            context, context.runtime.loop, self._write, lambda error: log.error("%s", error), lambda: self.changed()
        )
        self.changed: Callable[[], None] = lambda: None
        self.foreign_nodes: frozenset[str] = frozenset()
        if not self._is_read:
            self._pending.ask()

    def hosts(self, kind: str) -> tuple[str, ...] | None:
        """The hosts that were last known to hold states. None: the file has not been read, so try again later."""
        return self._hosts.get(kind, () if self._is_read else None)

    def kinds(self) -> list[str]:
        return sorted(self._hosts.keys() - {INITIALIZED, CLUSTER})

    def add_hosts(self, kind: str, hosts: Collection[str]) -> None:
        names = tuple(sorted(map(str, hosts))[:MAX_HOSTS])
        has_room = kind in self._hosts or len(self._hosts) < MAX_KINDS
        if names and names != self._hosts.get(kind) and has_room:
            self._put(kind, names)

    @property
    def is_initialized(self) -> bool:
        """Whether this node has heard of ``init``, or of saved states of any kind."""
        return bool(self._hosts)

    @property
    def has_note(self) -> bool:
        """Whether the row ``INITIALIZED`` is among the notes."""
        return INITIALIZED in self._hosts

    def record_initialized(self) -> None:
        if not self.has_note:
            self._put(INITIALIZED, (str(self._context.name),))

    @property
    def is_loading(self) -> bool:
        return not self._is_read and self._pending.error is None

    @property
    def cluster(self) -> ClusterId:
        value, *flags = self._hosts.get(CLUSTER, ("",))
        return ClusterId(value, is_final="final" in flags)

    def record_cluster(self, cluster: ClusterId) -> None:
        if cluster != self.cluster:
            self._put(CLUSTER, (cluster.value, "final") if cluster.is_final else (cluster.value,))

    def is_foreign(self, final_id: object) -> bool:
        """Whether a node with this final id, which may be empty, belongs to another cluster than this node."""
        ours = self.cluster
        return bool(final_id) and ours.is_final and final_id != ours.value

    def may_be_foreign(self, final_id: object) -> bool:
        """Also while this node has yet to take an id."""
        return bool(final_id) and final_id != self.cluster.value

    async def flush(self) -> None:
        """Wait until the file has been read, and has all notes. Raises StoreError."""
        await self._pending.flush()
        if self._pending.error is not None:
            raise StoreError(f"{self._context.name} can't keep {NAME}: {self._pending.error}")

    async def close(self) -> None:
        await self._pending.close()

    def _put(self, kind: str, hosts: tuple[str, ...]) -> None:
        self._hosts[kind] = hosts
        self._unsaved[kind] = hosts
        self._pending.ask()

    async def _write(self) -> None:
        unsaved = dict(self._unsaved)
        with closing(self._context.disk.worker()) as worker:
            stored = await worker.run(self._exchange, unsaved)
        self._unsaved = {kind: hosts for kind, hosts in self._unsaved.items() if unsaved.get(kind) != hosts}
        self._hosts = stored | self._hosts
        self._is_read = True

    def _exchange(self, unsaved: dict[str, tuple[str, ...]]) -> dict[str, tuple[str, ...]]:
        with closing(self._context.disk.open(NAME, FORMAT)) as store:
            if INITIALIZED in unsaved or CLUSTER in unsaved:
                store.flush_each_write()
            store.write([(kind.encode(), "\n".join(hosts).encode()) for kind, hosts in unsaved.items()])
            return {kind.decode(): tuple(hosts.decode().split("\n")) for kind, hosts in store.rows()}
