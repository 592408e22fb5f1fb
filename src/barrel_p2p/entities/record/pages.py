"""Further rows of a key, with its older replies to external ids. So a record stays small, however busy its key is.

A *page* is such a row. It has a random name, and its replies never change. It is written before the record that names
it. So a crash, or a process that was replaced, leaves at worst a page that nobody reads. Each page is due when it
expires, and the owner of its partition then deletes it.

A page also has an *index*: the fingerprints of its own ids, and of those of some pages before it. Each index names the
page with the next older index, and the record names the newest page. That is a ``Chain``::

    record --> page 7          index of 7
                 `--> page 6   index of 5 and 6
                        `--> page 4   index of 1 to 4

Invariant: a page expires no earlier than the pages before it, so each living page is in a living index.

Invariant: a page is deleted ``SKEW_MS`` after it has expired, so no host looks for a page that another has deleted.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import suppress
from typing import Final, TypeVar

import msgspec
from msgspec import Struct, msgpack
from msgspec.structs import replace

from barrel_p2p.entities.record.record import EXTERNAL_MS, SKEW_MS, Chain, PageLink, Record, Reply, living
from barrel_p2p.entities.record.record import decode as decode_record
from barrel_p2p.errors import DecodeError, StaleEpoch
from barrel_p2p.storage import due
from barrel_p2p.storage.contract import Store, unavailable

VERSION: Final = b"\x01"  # It follows the header. No record begins so.
NAME_BYTES: Final = 12
_PREFIX: Final = b"\0replies"  # It follows the partition. No key begins with a zero.


class Index(Struct, frozen=True, array_like=True):
    """Finds ids in some pages.

    Attributes:
        pages: The oldest comes first, and the page that has this index comes last.
        entries: They are sorted. Each has the first 48 bits of an id, and then 16 bits for its place in ``pages``.
        previous: The page with the next older index.
    """

    pages: list[PageLink]
    entries: list[int]
    previous: PageLink | None


class _WithIndex(Struct, array_like=True):
    replies: msgspec.Raw
    index: Index


class _WithReplies(Struct, array_like=True):
    replies: dict[bytes, Reply]


_Part = TypeVar("_Part", _WithIndex, _WithReplies)


class PageMissing(Exception):
    """The store lacks a page that has not expired."""


def is_page(row: bytes) -> bool:
    return row.startswith(_PREFIX, 1)


def encode(replies: dict[bytes, Reply], index: Index) -> bytes:
    return due.header(index.pages[-1].until_ms + SKEW_MS) + VERSION + msgpack.encode((replies, index))


def _decode(data: bytes, part: type[_Part]) -> _Part:
    if not (data.startswith(due.TIMED) and data.startswith(VERSION, due.HEADER)):
        raise DecodeError("a stored page of replies is damaged, or a later release has written it")
    try:
        return msgpack.decode(memoryview(data)[due.HEADER + len(VERSION) :], type=part)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise DecodeError(f"a stored page of replies is damaged: {error}") from None


class Pages(Struct, frozen=True):
    """The pages of one partition. The methods raise as those of ``Store`` do, and ``DecodeError``."""

    store: Store
    kind: str
    part: int

    def row(self, link: PageLink) -> bytes:
        return bytes((self.part,)) + _PREFIX + link.name

    async def write(self, link: PageLink, data: bytes) -> None:
        claim, _ = await self.store.take(self.kind, self.row(link))
        await self.store.write(claim, data)

    async def read(self, link: PageLink) -> bytes:
        data = await self.store.read(self.kind, self.row(link))
        if not data:
            raise PageMissing
        return data

    async def replies(self, link: PageLink) -> dict[bytes, Reply]:
        return _decode(await self.read(link), _WithReplies).replies

    async def indexes(self, chain: Chain, wall_ms: int) -> AsyncGenerator[Index, None]:
        """Yield the living indexes of a chain, the newest first."""
        link: PageLink | None = chain.newest
        while link is not None and chain.keeps(link.until_ms, wall_ms):
            index = _decode(await self.read(link), _WithIndex).index
            yield index
            link = index.previous

    async def links(self, chain: Chain, wall_ms: int) -> AsyncGenerator[PageLink, None]:
        """Yield the living pages of a chain. An index is read before any of its pages is yielded."""
        async for index in self.indexes(chain, wall_ms):
            for link in index.pages:
                if chain.keeps(link.until_ms, wall_ms):
                    yield link


# --- what hosts and operators do with the pages of a key --------------------------------------------------------------


async def delete_if_due(store: Store, kind: str, row: bytes, wall_ms: int) -> None:
    """The time is read under the claim, because a restore may have renewed the page."""
    claim, data = await store.take(kind, row)
    due_ms = due.due_of(data)
    if due_ms is not None and due_ms <= wall_ms:
        await store.delete(claim)


async def delete_all(store: Store, kind: str, row: bytes, deleted: Record, wall_ms: int) -> None:
    """Delete the pages of a record that was deleted. What a failure leaves here expires by itself."""
    pages = Pages(store, kind, row[0])
    for chain in deleted.chains:
        with suppress(PageMissing, DecodeError):
            async for link in pages.links(chain, wall_ms):
                with suppress(StaleEpoch):  # It has just expired, and another host deletes it.
                    claim, _ = await store.take(kind, pages.row(link))
                    await store.delete(claim)


async def for_backup(
    store: Store, kind: str, row: bytes, data: bytes, wall_ms: int
) -> AsyncGenerator[tuple[bytes, bytes], None]:
    """Yield the entries of a backup for the record ``data``: its pages, and then the record.

    The pages are found from the record, since a listing could miss one that was written meanwhile.
    """
    pages = Pages(store, kind, row[0])
    record = decode_record(data)
    for is_last_try in False, True:  # A page that the store has lost must not cost the whole backup.
        is_whole = True
        for chain in record.chains:
            try:
                async for link in pages.links(chain, wall_ms):
                    page = await store.read(kind, pages.row(link))
                    if page:
                        yield pages.row(link), page
                    else:
                        is_whole = False
            except PageMissing:
                is_whole = False
        if is_whole or is_last_try:
            break
        record = decode_record(await store.read(kind, row))  # The key may have been deleted meanwhile.
    chains = tuple(chain.frozen(wall_ms) for chain in living(record.chains, wall_ms))
    if data := replace(record, chains=chains).encode():
        yield row, data


async def restore(store: Store, kind: str, row: bytes, data: bytes, wall_ms: int) -> None:
    """Store a page of a backup for another day. Its record must follow within ``SKEW_MS``."""
    _decode(data, _WithIndex)
    try:
        claim, found = await store.take(kind, row)
        due_ms = max(due.due_of(found) or 0, wall_ms + EXTERNAL_MS + 2 * SKEW_MS)
        await store.write(claim, due.header(due_ms) + data[due.HEADER :])
    except StaleEpoch:
        raise unavailable("a page of replies has changed during the restore: repeat it") from None


def restored_chains(saved: Record, kept: tuple[Chain, ...], wall_ms: int) -> tuple[Chain, ...]:
    """The chains of a restored record. ``kept`` are those of what the key has done since the backup."""
    renewed = [replace(chain, until_ms=wall_ms + EXTERNAL_MS) for chain in saved.chains]
    names = {chain.newest.name for chain in renewed}
    return (*(chain for chain in kept if chain.newest.name not in names), *renewed)
