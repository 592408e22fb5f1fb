"""Further rows of a key, with its older replies to external ids. So a record stays small, however busy its key is.

A *segment* is such a row. It has a random name, and its replies never change. It is written before the record that
names it. So a crash, or a process that was replaced, leaves at worst a segment that nobody reads. Each segment is due
when it expires, and the owner of its partition then deletes it.

A segment also has an *index*: the fingerprints of its own ids, and of those of some segments before it. Each index
names the segment with the next older index, and the record names the newest segment. That is a ``Chain``::

    record --> segment 7          index of 7
                 `--> segment 6   index of 5 and 6
                        `--> segment 4   index of 1 to 4

Invariant: a segment expires no earlier than the segments before it, so each living segment is in a living index.

Invariant: a segment is deleted ``SKEW_MS`` after it has expired, so no host looks for a segment that another has
deleted.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import suppress
from typing import Final, TypeVar

import msgspec
from msgspec import Struct, msgpack
from msgspec.structs import replace

from barrel_p2p.entities.record.record import EXTERNAL_MS, SKEW_MS, Chain, Record, Reply, SegmentLink, living
from barrel_p2p.entities.record.record import decode as decode_record
from barrel_p2p.errors import DecodeError, StaleEpoch
from barrel_p2p.storage import due
from barrel_p2p.storage.contract import Store, unavailable

VERSION: Final = b"\x01"  # It follows the header. No record begins so.
NAME_BYTES: Final = 12
_PREFIX: Final = b"\0replies"  # It follows the partition. No key begins with a zero.


class Index(Struct, frozen=True, array_like=True):
    """Finds ids in some segments.

    Attributes:
        segments: The oldest comes first, and the segment that has this index comes last.
        entries: They are sorted. Each has the first 48 bits of an id, and then 16 bits for its place in ``segments``.
        previous: The segment with the next older index.
    """

    segments: list[SegmentLink]
    entries: list[int]
    previous: SegmentLink | None


class _WithIndex(Struct, array_like=True):
    replies: msgspec.Raw
    index: Index


class _WithReplies(Struct, array_like=True):
    replies: dict[bytes, Reply]


_Part = TypeVar("_Part", _WithIndex, _WithReplies)


class SegmentMissing(Exception):
    """The store lacks a segment that has not expired."""


def is_segment(row: bytes) -> bool:
    return row.startswith(_PREFIX, 1)


def encode(replies: dict[bytes, Reply], index: Index) -> bytes:
    return due.header(index.segments[-1].until_ms + SKEW_MS) + VERSION + msgpack.encode((replies, index))


def _decode(data: bytes, part: type[_Part]) -> _Part:
    if not (data.startswith(due.TIMED) and data.startswith(VERSION, due.HEADER)):
        raise DecodeError("a stored segment of replies is damaged, or a later release has written it")
    try:
        return msgpack.decode(memoryview(data)[due.HEADER + len(VERSION) :], type=part)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise DecodeError(f"a stored segment of replies is damaged: {error}") from None


class Segments(Struct, frozen=True):
    """The segments of one partition. The methods raise as those of ``Store`` do, and ``DecodeError``."""

    store: Store
    kind: str
    part: int

    def row(self, link: SegmentLink) -> bytes:
        return bytes((self.part,)) + _PREFIX + link.name

    async def write(self, link: SegmentLink, data: bytes) -> None:
        claim, _ = await self.store.take(self.kind, self.row(link))
        await self.store.write(claim, data)

    async def read(self, link: SegmentLink) -> bytes:
        data = await self.store.read(self.kind, self.row(link))
        if not data:
            raise SegmentMissing
        return data

    async def replies(self, link: SegmentLink) -> dict[bytes, Reply]:
        return _decode(await self.read(link), _WithReplies).replies

    async def indexes(self, chain: Chain, wall_ms: int) -> AsyncGenerator[Index, None]:
        """Yield the living indexes of a chain, the newest first."""
        link: SegmentLink | None = chain.newest
        while link is not None and chain.keeps(link.until_ms, wall_ms):
            index = _decode(await self.read(link), _WithIndex).index
            yield index
            link = index.previous

    async def links(self, chain: Chain, wall_ms: int) -> AsyncGenerator[SegmentLink, None]:
        """Yield the living segments of a chain. An index is read before any of its segments is yielded."""
        async for index in self.indexes(chain, wall_ms):
            for link in index.segments:
                if chain.keeps(link.until_ms, wall_ms):
                    yield link


# --- what hosts and operators do with the segments of a key -----------------------------------------------------------


async def delete_if_due(store: Store, kind: str, row: bytes, wall_ms: int) -> None:
    """The time is read under the claim, because a restore may have renewed the segment."""
    claim, data = await store.take(kind, row)
    due_ms = due.due_of(data)
    if due_ms is not None and due_ms <= wall_ms:
        await store.delete(claim)


async def delete_all(store: Store, kind: str, row: bytes, deleted: Record, wall_ms: int) -> None:
    """Delete the segments of a record that was deleted. What a failure leaves here expires by itself."""
    segments = Segments(store, kind, row[0])
    for chain in deleted.chains:
        with suppress(SegmentMissing, DecodeError):
            async for link in segments.links(chain, wall_ms):
                with suppress(StaleEpoch):  # It has just expired, and another host deletes it.
                    claim, _ = await store.take(kind, segments.row(link))
                    await store.delete(claim)


async def for_backup(
    store: Store, kind: str, row: bytes, data: bytes, wall_ms: int
) -> AsyncGenerator[tuple[bytes, bytes], None]:
    """Yield the entries of a backup for the record ``data``: its segments, and then the record.

    The segments are found from the record, since a listing could miss one that was written meanwhile.
    """
    segments = Segments(store, kind, row[0])
    record = decode_record(data)
    for is_last_try in False, True:  # A segment that the store has lost must not cost the whole backup.
        is_whole = True
        for chain in record.chains:
            try:
                async for link in segments.links(chain, wall_ms):
                    segment = await store.read(kind, segments.row(link))
                    if segment:
                        yield segments.row(link), segment
                    else:
                        is_whole = False
            except SegmentMissing:
                is_whole = False
        if is_whole or is_last_try:
            break
        record = decode_record(await store.read(kind, row))  # The key may have been deleted meanwhile.
    chains = tuple(chain.frozen(wall_ms) for chain in living(record.chains, wall_ms))
    if data := replace(record, chains=chains).encode():
        yield row, data


async def restore(store: Store, kind: str, row: bytes, data: bytes, wall_ms: int) -> None:
    """Store a segment of a backup for another day. Its record must follow within ``SKEW_MS``."""
    _decode(data, _WithIndex)
    try:
        claim, found = await store.take(kind, row)
        due_ms = max(due.due_of(found) or 0, wall_ms + EXTERNAL_MS + 2 * SKEW_MS)
        await store.write(claim, due.header(due_ms) + data[due.HEADER :])
    except StaleEpoch:
        raise unavailable("a segment of replies has changed during the restore: repeat it") from None


def restored_chains(saved: Record, kept: tuple[Chain, ...], wall_ms: int) -> tuple[Chain, ...]:
    """The chains of a restored record. ``kept`` are those of what the key has done since the backup."""
    renewed = [replace(chain, until_ms=wall_ms + EXTERNAL_MS) for chain in saved.chains]
    names = {chain.newest.name for chain in renewed}
    return (*(chain for chain in kept if chain.newest.name not in names), *renewed)
