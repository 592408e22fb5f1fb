"""The stores of a node: the embedded one, and one for each database that the program names.

A *mark* is a file that says that the states of a kind are in a database. It keeps a host from going back to its disk by
mistake, or to another database. An operator can delete the file.

Version 2 of the mark adds the identity of the store.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator, Collection
from contextlib import closing
from typing import Final

from msgspec import Struct

from barrel_p2p.disk.disk import Disk
from barrel_p2p.disk.formats import Format
from barrel_p2p.disk.listing import Listing
from barrel_p2p.disk.pending import PendingWrite
from barrel_p2p.disk.store import Step
from barrel_p2p.distribution.context import NodeService, ServiceContext
from barrel_p2p.errors import ConfigError, StoreError
from barrel_p2p.storage.contract import PARTS, Store
from barrel_p2p.storage.embedded.driver import file_name
from barrel_p2p.storage.embedded.file import StateFile
from barrel_p2p.storage.embedded.service import EmbeddedStore
from barrel_p2p.storage.embedded.wire import List
from barrel_p2p.support.slices import batched
from barrel_p2p.term.node_name import has_ephemeral_name

log = logging.getLogger("barrel_p2p.storage")

FORMAT: Final = Format("marks of other stores", version=2)


class Stores(NodeService):
    """Kinds with the same URL share their connections. A store that the program has made is the program's to close."""

    def __init__(self, context: ServiceContext, embedded: EmbeddedStore) -> None:
        self._context = context
        self.embedded = embedded
        self._databases: dict[str, Store] = {}
        self._marks: dict[str, PendingWrite] = {}  # by kind

    def named(self, named: str | Store | None) -> Store | None:
        """Return the store that the program has named, or None for the embedded store. Raises ConfigError."""
        if named is None:
            named = self._context.options.entity_store
        if named is None or isinstance(named, Store):
            return named
        if not isinstance(named, str):
            raise ConfigError(f"store must be a postgresql:// URL or a Store, not a {type(named).__name__}")
        if named not in self._databases:
            from barrel_p2p.storage.postgres import PostgresStore

            self._databases[named] = PostgresStore(named)
        return self._databases[named]

    def record_holders(self, kind: str, hosts: Collection[str]) -> None:
        """Remember that these hosts hold saved states of a kind."""
        if not has_ephemeral_name(self._context.name):
            self.embedded.known.add_hosts(kind, [host for host in hosts if not has_ephemeral_name(host)])

    async def write_mark(self, kind: str, mark: Mark) -> None:
        """Wait for the first attempt only, because the host needs no disk for its work."""
        context = self._context

        async def write() -> None:
            with closing(context.disk.worker()) as worker:
                await worker.run(_write, context.disk, kind, mark)

        def refused(error: Exception) -> None:
            log.error("this node won't notice if it starts without the store of %r: %s", kind, error)

        if (earlier := self._marks.get(kind)) is not None:
            await earlier.close()
        pending = self._marks[kind] = PendingWrite(context, context.runtime.loop, write, refused)
        pending.ask()
        await pending.flush()

    async def stop(self) -> None:
        for pending in self._marks.values():
            await pending.close()
        for database in self._databases.values():
            await database.close()


def refuse_marked(listing: Listing, kind: str) -> None:
    if listing.exists(mark_name(kind)):
        raise ConfigError(
            f"this node has kept the states of {kind!r} in a database or another store, but now none is named. Its own "
            "disk has outdated states or none. Set the option entity_store, or pass store= to register. To go back to "
            f"the disks on purpose, delete {mark_name(kind)} on each stopped host, and restore a backup"
        )


def is_marked(listing: Listing, kind: str) -> bool:
    """Raises ConfigError if a later release made the mark."""
    listing.require_usable(mark_name(kind), FORMAT)
    return listing.exists(mark_name(kind))


class Mark(Struct, frozen=True):
    """What a host remembers of the named store of a kind.

    Attributes:
        identity: None: the mark is of 0.2.0, or its store has no identity, or it can't be read.
        has_left_old_place: See ``migrations.postgres_place``.
    """

    identity: str | None = None
    has_left_old_place: bool = False


async def read_mark(disk: Disk, kind: str) -> Mark:
    try:
        with closing(disk.worker()) as worker:
            return await worker.run(_read, disk, kind)
    except (StoreError, ConfigError) as error:
        log.error("this node can't check that %r has the same store as before: %s", kind, error)
        return Mark()


def mark_name(kind: str) -> str:
    return f"entities/{kind}.store"


def _read(disk: Disk, kind: str) -> Mark:
    with closing(disk.open(mark_name(kind), FORMAT)) as file:
        identity = file.get(b"identity")
        return Mark(identity.decode() if identity else None, has_left_old_place=file.get(b"place") == b"psql")


def _write(disk: Disk, kind: str, mark: Mark) -> None:
    with closing(disk.open(mark_name(kind), FORMAT)) as file:
        file.flush_each_write()
        place = b"psql" if mark.has_left_old_place else b""
        step = Step([(b"kind", kind.encode()), (b"identity", (mark.identity or "").encode()), (b"place", place)])
        for _ in file.migrate([step]):
            pass


async def keys_on_disk(context: ServiceContext, kind: str, at_once: int) -> AsyncGenerator[list[bytes], None]:
    """Yield the keys that have states in this node's file of the embedded store, which must not be open.

    Raises:
        StoreError: The file can't be read.
    """
    try:
        file = StateFile(context, file_name(kind), lambda _: None, repr)
    except ConfigError as error:
        raise StoreError(str(error)) from None
    try:
        after = b""
        has_states = False
        while True:
            reply = await file.perform(List(after, bytes(range(PARTS))))
            if reply.failure is not None:
                raise StoreError(reply.failure)
            if not reply.rows:
                break
            keys = [row.key for row in reply.rows if row.size or row.is_damaged]
            after = reply.rows[-1].key
            has_states |= bool(keys)
            for batch in batched(keys, at_once):
                yield batch
        if not has_states and (damaged := file.files_set_aside()):
            raise StoreError(f"they may be in the damaged file {damaged[-1]}. Move it away to go on without them")
    finally:
        await file.close()
