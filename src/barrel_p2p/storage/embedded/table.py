"""The rules by which a replica changes its rows. They run on the event loop.

A replica is a Paxos acceptor. A row's *promise* is the lowest epoch that may still write it, and a key without a row
has the *floor* as its promise. Of two states, the greater version wins. If the winner doesn't descend from the loser,
the key has had two *histories*, and the loser is kept in the table ``discarded``. A row is *unknown* if damage has
destroyed its version.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from barrel_p2p.disk.database import Statement
from barrel_p2p.storage.contract import MAX_STATE
from barrel_p2p.storage.embedded import versions
from barrel_p2p.storage.embedded.orders import (
    READS,
    Compare,
    Differ,
    Doubt,
    DropParts,
    FindEmpty,
    Merge,
    Order,
    Restore,
)
from barrel_p2p.storage.embedded.rows import Execute, Rows, is_unknown, recognized
from barrel_p2p.storage.embedded.schema import columns
from barrel_p2p.storage.embedded.versions import NO_VERSION, epoch_of
from barrel_p2p.storage.embedded.wire import (
    DAMAGED_COPY,
    GRANTED,
    PAGE,
    REFUSED,
    Check,
    Collect,
    Copy,
    Digest,
    Due,
    Get,
    List,
    Promise,
    Reply,
    Row,
    Write,
    failed,
)

MAX_READ: Final = 64 * MAX_STATE  # The most bytes of replies per transaction: one host's full window.
DIGEST_COST: Final = MAX_STATE // 16  # The bytes that the digest of a page counts against that limit.
SLICE: Final = 512  # The rows per turn of the event loop. They take a few milliseconds.

_WITH_ROWS: Final = (Compare, Merge, Restore, Doubt, Collect)
_PAGED: Final = (List, Copy, Digest, Due, Differ, FindEmpty, *_WITH_ROWS)


class Batch:
    """Performs orders that share a transaction.

    A *script* is one trip to the disk's thread. A write is *usual* if SQL alone can check it, without a read.
    Usual writes and promises for new keys take one script, and so do reads. Orders that write after reading take two.

    Attributes:
        discarded: The key and the version of each state that has lost against another history.
        blocked: The keys for which a request has failed, because their rows are damaged.
    """

    def __init__(self, execute: Execute, floor: int = 0) -> None:
        self.rows = Rows(execute, floor)
        self._read_bytes = 0
        self.discarded: list[tuple[bytes, bytes]] = []
        self.blocked: list[bytes] = []

    async def perform(self, orders: Sequence[Order], *also: Statement) -> list[Reply]:
        """Return a reply for each order. The statements ``also`` share the transaction."""
        if also or not READS.issuperset(map(type, orders)):
            self.rows.begin(*also)
        replies: list[Reply] = []
        for some in _slices(orders):
            is_last = len(replies) + len(some) == len(orders)
            done = await self._write_without_reading(some, commit=is_last)
            replies += done
            if len(done) < len(some):
                replies += await self._perform_slice(some[len(done) :])
            elif is_last:
                return replies
        await self.rows.commit()
        return replies

    async def _perform_slice(self, orders: Sequence[Order]) -> list[Reply]:
        await self.rows.load(_wanted(orders))
        replies = []
        for order in orders:
            if self._read_bytes >= MAX_READ and isinstance(order, (Get, Promise, List, Copy, Digest, Due)):
                replies.append(failed("it has too much to read"))
                continue
            reply = await self._perform(order)
            replies.append(reply)
            if reply is DAMAGED_COPY and isinstance(order, (Get, Promise, Write, Check)):
                self.blocked.append(order.key)
            for row in reply.rows:
                if type(order) is Digest:
                    self._read_bytes += DIGEST_COST
                else:
                    self._read_bytes += len(row.key) + len(row.data or b"")
        return replies

    async def _perform(self, order: Order) -> Reply:
        rows = self.rows
        match order:
            case Write():
                return await self._write(order)
            case Get(key, known):
                row = await rows.get(key, known)
                return DAMAGED_COPY if row.is_damaged else Reply(True, (row,))
            case Promise():
                return await self._promise(order)
            case Check(key, epoch):
                head = rows.heads[key]
                if is_unknown(head):
                    return DAMAGED_COPY
                return GRANTED if head.promise <= epoch else REFUSED
            case List(after, parts):
                return Reply(True, await rows.page(after, parts))
            case Copy(keys):
                return Reply(True, await self._copy(keys))
            case Digest(after, parts):
                return Reply(True, await rows.digests(after, parts))
            case Due():
                return Reply(True, await rows.due(order))
            case Differ(after, parts, pages):
                return Reply(True, await rows.differing(after, parts, pages))
            case Compare() | Merge() | Restore() | Doubt():
                return await self._take_over(order)
            case FindEmpty(after, parts):
                return Reply(True, await rows.find_empty(after, parts))
            case Collect(_, deletes, empty):
                kept = [row for row in empty if not await self._collect(row, deletes=deletes)]
                if deletes:
                    rows.give_back_pages()
                return Reply(True, tuple(kept))
            case DropParts(parts):
                rows.drop(parts)
        return GRANTED

    # --- a register ---------------------------------------------------------------------------------------------------

    async def _write_without_reading(self, orders: Sequence[Order], *, commit: bool) -> list[Reply]:
        """Reply to the orders before the first unusual one, if all may be usual writes or promises for new keys."""
        rows = []
        replies = []
        for order in orders:
            if isinstance(order, Write) and order.version != NO_VERSION:
                rows.append(columns(order.key, epoch_of(order.version), order.version, order.ancestry, order.data))
                replies.append(GRANTED)
            elif isinstance(order, Promise) and order.known == NO_VERSION and order.epoch > self.rows.floor:
                rows.append(columns(order.key, order.epoch, NO_VERSION, b"", b""))
                replies.append(Reply(True, (Row(order.key, order.epoch),)))
            else:
                return []
        written = await self.rows.write_unread(rows, commit=commit)
        return replies[:written]

    async def _promise(self, order: Promise) -> Reply:
        head = self.rows.heads[order.key]
        if order.epoch <= head.promise:
            return Reply(False, (head,))
        row = await self.rows.get(order.key, order.known)
        if row.is_damaged:
            return DAMAGED_COPY
        self.rows.set_promise(order.key, order.epoch)
        return Reply(True, (replace(row, promise=order.epoch),))

    async def _write(self, order: Write) -> Reply:
        head = self.rows.heads[order.key]
        epoch = epoch_of(order.version)
        if is_unknown(head):
            return DAMAGED_COPY  # it may have promised a later epoch
        if epoch < head.promise or versions.is_ahead(head.version, order.version, order.ancestry):
            return REFUSED
        await self._merge(Row(order.key, epoch, order.version, order.ancestry, len(order.data), order.data))
        return GRANTED

    async def _copy(self, keys: Sequence[bytes]) -> tuple[Row, ...]:
        rows = []
        size = 0
        for key in keys:
            row = await self.rows.get(key)
            rows.append(row)
            size += len(key) + row.size
            if size >= MAX_STATE:
                break
        return tuple(rows)

    # --- rows of other replicas ---------------------------------------------------------------------------------------

    async def _take_over(self, order: Compare | Merge | Restore | Doubt) -> Reply:
        if isinstance(order, Compare):
            needed = [row for row in order.rows if await self._compare(row)]
            return Reply(True, tuple(needed))
        for row in order.rows:
            match order:
                case Merge():
                    await self._merge(row)
                case Restore():
                    await self._restore(row)
                case Doubt():
                    await self._doubt(row)
        return Reply(True, tuple(self.rows.heads[row.key] for row in order.rows))

    async def _compare(self, theirs: Row) -> bool:
        """Return whether the data of their row is needed here. Otherwise take over only its promise."""
        ours = self.rows.heads[theirs.key]
        if _replaces(theirs, ours) or await self._loses_history(ours, theirs):
            return True
        self._raise_promise(theirs)
        return False

    async def _merge(self, theirs: Row) -> None:
        ours = self.rows.heads[theirs.key]
        if theirs.is_damaged:
            return
        if theirs.version == ours.version:
            ours = await self.rows.get(ours.key)  # only reading the state shows whether it is damaged
        if _replaces(theirs, ours):
            if await self._loses_history(theirs, ours):
                await self._discard(await self.rows.get(ours.key), theirs)
            self.rows.put(theirs)
        else:
            if await self._loses_history(ours, theirs):
                await self._discard(theirs, await self.rows.get(ours.key))
            self._raise_promise(theirs)

    async def _restore(self, theirs: Row) -> None:
        ours = await self.rows.get(theirs.key)
        if ours.is_damaged:
            self.rows.put(theirs)
        else:
            await self._merge(theirs)

    async def _doubt(self, theirs: Row) -> None:
        ours = await self.rows.get(theirs.key)
        if is_unknown(theirs):
            theirs = recognized(theirs, ours) or theirs
        if not is_unknown(ours) and (is_unknown(theirs) or theirs.version > ours.version):
            await self._discard(ours, theirs)
            self.rows.put(theirs)
        else:
            self._raise_promise(theirs)

    def _raise_promise(self, theirs: Row) -> None:
        ours = self.rows.heads[theirs.key]
        if not is_unknown(ours) and theirs.promise > self.rows.stored_promise(theirs.key):
            self.rows.set_promise(theirs.key, theirs.promise)

    async def _collect(self, theirs: Row, *, deletes: bool) -> bool:
        """Return whether our row is the same as one without a state, and the floor can stand in for it."""
        if theirs.size or theirs.is_damaged:
            return False
        if not deletes:
            await self._merge(theirs)
        ours = self.rows.heads[theirs.key]
        if ours.is_damaged or ours.size or ours.version != theirs.version or ours.promise >= self.rows.floor:
            return False
        if deletes:
            self.rows.delete(theirs.key)
        return True

    async def _loses_history(self, winner: Row, loser: Row) -> bool:
        """Whether ``loser`` has a state of another history than ``winner``. For ended rosters, see ``schema``."""
        if not loser.size or is_unknown(winner) or versions.descends(winner.version, winner.ancestry, loser.version):
            return False
        origin = versions.origin(winner.version, winner.ancestry)
        is_later = versions.epoch_of(origin) > versions.epoch_of(loser.version)
        return not (is_later and await self._has_ended(origin) and await self._has_ended(loser.version))

    async def _has_ended(self, version: bytes) -> bool:
        roster = versions.lineage(version)
        return not roster or bool(await self.rows.select("SELECT 1 FROM ended WHERE roster = ?", roster))

    async def _discard(self, loser: Row, winner: Row) -> None:
        if loser.data and loser.data != winner.data:
            sql = "INSERT OR IGNORE INTO discarded VALUES (?, ?, ?) RETURNING 1"
            if await self.rows.select(sql, loser.key, loser.version, loser.data):
                self.discarded.append((loser.key, loser.version))


def _wanted(orders: Sequence[Order]) -> dict[bytes, bytes | None]:
    """The keys that the orders name. The data of a key is wanted if its version is above the value."""
    wanted: dict[bytes, bytes | None] = {}
    for order in orders:
        if isinstance(order, (Get, Promise)):
            wanted[order.key] = min(order.known, wanted.get(order.key) or order.known)
        elif isinstance(order, (Write, Check)):
            wanted.setdefault(order.key)
        elif isinstance(order, Copy):
            wanted.update(dict.fromkeys(order.keys, NO_VERSION))
        elif isinstance(order, _WITH_ROWS):
            for row in order.rows:
                wanted.setdefault(row.key)
    return wanted


def _slices(orders: Sequence[Order]) -> Iterator[Sequence[Order]]:
    start = 0
    rows = 0
    size = 0
    for end, order in enumerate(orders, 1):
        if isinstance(order, Write):
            size += len(order.data)
        rows += PAGE if isinstance(order, _PAGED) else 1
        if rows >= SLICE or size >= MAX_STATE or end == len(orders):
            yield orders[start:end]
            start = end
            rows = 0
            size = 0


def _replaces(row: Row, other: Row) -> bool:
    """Whether a whole row replaces another one. A row of unknown version may be newer, so it waits for ``Restore``."""
    if is_unknown(other):
        return False
    return row.version > other.version or (row.version == other.version and other.is_damaged)
