"""The steps of ``barrel backup`` and ``barrel restore``.

Entities go on saving during a backup, so its keys are of different moments. They still agree, because only a reminder
carries an outbox from one key to another, and no reminder gets any further (see ``hosting/pause.py``). The step of an
outbox that has failed or still runs is in the backup with its held reply, so it takes effect once after a restore.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Iterable
from typing import IO, Literal
from zipfile import ZipFile

from msgspec import Struct

from barrel_p2p.entities.admin import files, wire
from barrel_p2p.entities.admin.backup import KindRestore, Observer, in_batches, write_kind
from barrel_p2p.entities.admin.backup_file import Writer
from barrel_p2p.entities.admin.cluster import archive, gaps
from barrel_p2p.entities.admin.cluster.archive import Archive
from barrel_p2p.entities.admin.cluster.pausing import Pause
from barrel_p2p.entities.admin.cluster.survey import Cluster, survey
from barrel_p2p.entities.admin.files import OpenFile, Place
from barrel_p2p.entities.admin.service import AT_ONCE, StateAdmin
from barrel_p2p.entities.admin.together import together
from barrel_p2p.entities.keys import LAYOUT_ROW
from barrel_p2p.errors import Refused, StateUnavailable
from barrel_p2p.support.blocks import asynccontextmanager
from barrel_p2p.support.slices import batched
from barrel_p2p.term.types import Atom


class Part(Struct, frozen=True):
    """A part of a backup. The reminders have no name."""

    what: Literal["kind", "map", "reminders"]
    name: str = ""

    @property
    def table(self) -> str | None:
        return None if self.what == "reminders" else self.name


REMINDERS = Part("reminders")


class Progress:
    """Follows a command."""

    def waiting(self, running: int) -> None:
        """This many reminders have yet to finish."""

    def advanced(self, part: Part, done: int, total: int | None) -> None:
        pass

    def releasing(self, part: Part, done: int, total: int | None) -> None:
        """The reminders of this many restored keys no longer wait for the restore."""

    def skipped(self, part: Part, key: bytes) -> None:
        """See ``Observer.skipped``."""

    def expired(self, part: Part, count: int) -> None:
        """This many more keys of a map aren't restored, because their time is up."""

    def finished(self, part: Part, copied: int, kept: int) -> None:
        """``kept`` counts the keys that a restore has found with a state."""


class PartObserver(Observer):
    """Reports one part. The work ends as soon as its ``pause`` has broken."""

    def __init__(self, part: Part, progress: Progress, pause: Pause | None = None) -> None:
        self._part = part
        self._progress = progress
        self._pause = pause

    def advanced(self, done: int, total: int | None) -> None:
        if self._pause is not None:
            self._pause.check()
        self._progress.advanced(self._part, done, total)

    def skipped(self, key: bytes) -> None:
        self._progress.skipped(self._part, key)


class _Doubting(PartObserver):
    def __init__(self, part: Part, progress: Progress, pause: Pause, doubts: gaps.Doubts) -> None:
        super().__init__(part, progress, pause)
        self._doubts = doubts

    def unavailable(self, error: StateUnavailable) -> None:
        self._doubts.add(f"the kind {self._part.name!r} can't be read: {error}")


class _Releasing(PartObserver):
    def advanced(self, done: int, total: int | None) -> None:
        """All data is stored, so a reminder that runs early does no harm."""
        self._progress.releasing(self._part, done, total)


# --- backing up -------------------------------------------------------------------------------------------------------


async def back_up(
    admin: StateAdmin, node: Atom, target: Place, progress: Progress, *, overwrite: bool, without: Collection[str] = ()
) -> None:
    """``without`` names kinds and maps to leave out. If data may be missing, this raises, but may write a new file."""
    what = "a cluster. To replace it, pass --overwrite"
    async with files.writing(admin.context, target, archive.is_archive, what, overwrite=overwrite) as out:
        cluster = await survey(admin, node, accepts_lone=True)
        doubts = gaps.Doubts(out.name if out.replaces else None)
        if unreached := cluster.inventories[node].unreached:
            doubts.add(f"{node} has reached none of {', '.join(unreached)}, which may have newer data")
        else:
            gaps.require_readable(cluster, without)
        if out.replaces is not None and (earlier := await out.run(gaps.manifest_in, out.replaces)) is not None:
            gaps.require_all_of(earlier, out.name, cluster, without)
        kinds = {kind: hosts for kind, hosts in cluster.kinds.items() if kind not in without}
        maps = {name: holders for name, holders in cluster.maps.items() if name not in without}
        awaiting = cluster.all(lambda inventory: inventory.unused_kinds)
        unused = [kind for kind, hosts in kinds.items() if awaiting.get(kind) == hosts]
        for kind in unused:
            doubts.add(f"the hosts of {kind!r} know of no initialized cluster, and their empty disks prove nothing")
        pause = Pause(admin, cluster, is_restore=False)
        async with _creating(out, kinds, maps) as parts, pause.held(progress.waiting):
            for kind, hosts in kinds.items():
                part, count = Part("kind", kind), 0
                async with _member(out, parts, archive.kind_member(kind)) as member:
                    if kind in unused:  # Its store would not answer.
                        await out.run(_write_empty, member, kind)
                    else:
                        seen = _Doubting(part, progress, pause, doubts)
                        count = await write_kind(admin, kind, hosts[0], out, member, seen)
                progress.finished(part, count, 0)
            tables = {Part("map", name): holders[0] for name, holders in maps.items()} | {REMINDERS: node}
            for part, holder in tables.items():
                if not unreached:  # The last reminders may have written to it on any node.
                    await admin.ask_node(holder, wire.SyncTable(part.table, tuple(map(str, cluster.runners))))
                async with _member(out, parts, archive.table_member(part.table)) as member:
                    count = await _read_table(admin, holder, part, out, member, PartObserver(part, progress, pause))
                progress.finished(part, count, 0)
            await pause.confirm()
    doubts.require_none()


@asynccontextmanager
async def _creating(out: OpenFile, kinds: Iterable[str], maps: Iterable[str]) -> AsyncIterator[ZipFile]:
    parts = await out.run(archive.create, out.file, out.opened, kinds, maps)
    yield parts
    await out.run(parts.close)


@asynccontextmanager
async def _member(out: OpenFile, parts: ZipFile, name: str) -> AsyncIterator[IO[bytes]]:
    """After a failure, the member is closed with the file."""
    member = await out.run(lambda: out.opened.enter_context(archive.add_member(parts, name)))
    yield member
    await out.run(member.close)


def _write_empty(member: IO[bytes], kind: str) -> None:
    Writer(member, kind).finish(())


async def _read_table(
    admin: StateAdmin, holder: Atom, part: Part, out: OpenFile, member: IO[bytes], seen: Observer
) -> int:
    count, cursor = 0, None
    while cursor != 0:
        page = await admin.ask_node(holder, wire.ReadTable(part.table, cursor or 0))
        await out.run(archive.add_entries, member, page.entries)
        cursor = page.cursor
        count += len(page.entries)
        seen.advanced(count, None)
    return count


# --- restoring --------------------------------------------------------------------------------------------------------


async def restore(
    admin: StateAdmin, node: Atom, source: Place, progress: Progress, *, overwrite: bool, without: Collection[str] = ()
) -> None:
    """Whatever can start work comes last. So if a restore breaks off, no reminder of the backup meets missing data."""
    async with files.reading(admin.context.disk, source) as found:
        parts = await found.run(Archive, found.file, found.name)
        readers = [await found.run(parts.kind, kind) for kind in parts.manifest.kinds if kind not in without]
        maps = [Part("map", name) for name in parts.manifest.maps if name not in without]
        sizes = {part: await found.run(parts.count, part.table) for part in (*maps, REMINDERS)}

        cluster = await survey(admin, node)
        hosts, holders = cluster.kinds, cluster.maps
        _require_present(cluster, [reader.kind for reader in readers], [part.name for part in maps])
        for reader in readers:
            if reader.size or reader.reminders:  # This fails if the store can't be used.
                await admin.ask(reader.kind, hosts[reader.kind][0], wire.Read(LAYOUT_ROW))
        kinds = [KindRestore(admin, hosts[each.kind][0], found, each, overwrite=overwrite) for each in readers]
        pause = Pause(admin, cluster, is_restore=True)

        async def write_table(part: Part, nodes: list[Atom]) -> None:
            seen = PartObserver(part, progress, pause)
            done = kept = expired = 0
            await admin.ask_node(nodes[0], wire.SyncTable(part.table))  # Else it could miss the value of a key.
            batches = in_batches(parts.entries(part.table))
            while batch := await found.run(next, batches, None):
                result = await admin.ask_node(nodes[0], wire.WriteTable(part.table, batch, overwrite))
                for key in result.keys:
                    seen.skipped(key)
                done += len(batch)
                kept += result.count
                expired += result.expired
                progress.expired(part, result.expired)
                seen.advanced(done, sizes[part])
            storing = wire.SyncTable(part.table, (str(nodes[0]),), flushes=True)
            for some in batched(nodes, AT_ONCE):
                await together(admin.ask_node(each, storing) for each in some)
            progress.finished(part, done - kept - expired, kept)

        async with pause.held(progress.waiting):
            for part in maps:
                await write_table(part, holders[part.name])
            for kind in kinds:
                part = Part("kind", kind.kind)
                restored = await kind.store(PartObserver(part, progress, pause))
                progress.finished(part, restored.written, restored.skipped)
            await pause.confirm()
            await write_table(REMINDERS, [node])
            for kind in kinds:
                await kind.release(_Releasing(Part("kind", kind.kind), progress))


def _require_present(cluster: Cluster, kinds: list[str], maps: list[str]) -> None:
    hosts, holders = cluster.kinds, cluster.maps
    missing = [f"no node hosts the kind {kind!r}" for kind in kinds if kind not in hosts]
    missing += [f"no member has the map {name!r} open with persist=True" for name in maps if name not in holders]
    if missing:
        raise Refused(
            f"nothing was restored, because {', and '.join(missing)}. Start the whole program first, or pass "
            "--without NAME for what it no longer has"
        )
