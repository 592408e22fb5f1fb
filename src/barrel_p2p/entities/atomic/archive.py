"""Finds an external id among the segments of a key, and adds segments. Read ``record.segments`` first.

An *external* id is a ``request_id`` of the program. A *segment* is a row with older replies to such ids, and with an
*index* of ids. A *chain* links the indexes, the newest first.

A process reads the indexes once, and keeps eight bytes for each id. After that a new id costs no read, and a retry
costs one. A new segment takes over the latest indexes as a binary counter carries. So a key has few indexes, and each
id is written only a few times.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from contextlib import suppress
from math import ceil
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.record import segments
from barrel_p2p.entities.record.record import EXTERNAL_MS, HOUR_MS, SKEW_MS, Chain, Reply, SegmentLink, encode_entry
from barrel_p2p.entities.record.segments import Index, SegmentMissing, Segments
from barrel_p2p.errors import MessageTooLarge
from barrel_p2p.storage.contract import MAX_RECORD, unavailable

MAX_PAGE_BYTES: Final = 256 << 10  # A segment with this many bytes of replies takes no more.
MAX_INDEX_BYTES: Final = 256 << 10  # Such an index has some 27,000 ids. Its segments can be numbered with 16 bits.
_ENTRY_BYTES: Final = 9
_LINK_BYTES: Final = 24
_PAGE_BYTES: Final = 128  # What a segment takes besides its replies and its index, with its name.
_PLACE_BITS: Final = 16


class _Loaded(Struct, frozen=True):
    """An ``Index`` in memory."""

    segments: list[SegmentLink]
    entries: array[int]

    @property
    def size(self) -> int:
        return _ENTRY_BYTES * len(self.entries) + _LINK_BYTES * len(self.segments)

    def has(self, fingerprint: int) -> bool:
        place = bisect_left(self.entries, fingerprint)
        return place < len(self.entries) and self.entries[place] - fingerprint < 1 << _PLACE_BITS

    def segments_with(self, fingerprint: int) -> Iterator[SegmentLink]:
        """Yield the segments that may have an id, the newest first."""
        first = bisect_left(self.entries, fingerprint)
        end = bisect_left(self.entries, fingerprint + (1 << _PLACE_BITS), first)
        for entry in reversed(self.entries[first:end]):
            yield self.segments[entry - fingerprint]

    def followed_by(self, newer: _Loaded) -> _Loaded:
        shifted = (entry + len(self.segments) for entry in newer.entries)
        return _Loaded(self.segments + newer.segments, array("Q", sorted([*self.entries, *shifted])))


class Archive:
    """The segments of one key, as one process knows them. Its calls take turns."""

    def __init__(self, context: ServiceContext, of_key: Segments) -> None:
        self._context = context
        self._segments = of_key
        # By the newest segment of a chain. The newest comes first.
        self._indexes: dict[SegmentLink, list[_Loaded]] = {}

    def rules_out(self, chains: tuple[Chain, ...], id_: bytes) -> bool:
        """Whether it is known without a read that no segment has an id."""
        fingerprint = _fingerprint(id_)
        for chain in chains:
            indexes = self._indexes.get(chain.newest)
            if indexes is None or any(index.has(fingerprint) for index in indexes):
                return False
        return True

    async def find(self, chains: tuple[Chain, ...], id_: bytes) -> Reply | None:
        """Raises as ``Store.read`` does, or ``DecodeError``."""
        wall_ms = self._context.calendar.wall_ms()
        fingerprint = _fingerprint(id_)
        for chain in chains:
            try:
                indexes = await self._load(chain, chains)
                links = [link for index in indexes for link in index.segments_with(fingerprint)]
                for link in links:
                    if chain.keeps(link.until_ms, wall_ms):
                        reply = (await self._segments.replies(link)).get(id_)
                        if reply is not None and chain.keeps(reply.until_ms, wall_ms):
                            return replace(reply, until_ms=chain.until_ms) if chain.as_of_ms else reply
            except SegmentMissing:
                raise unavailable(_missing_text(chain.until_ms - wall_ms)) from None
        return None

    async def add(
        self, chains: tuple[Chain, ...], replies: Iterable[tuple[bytes, Reply]]
    ) -> tuple[tuple[Chain, ...], list[bytes]]:
        """Write one segment. Return the chains that have it, and the ids that it has taken. Raises as ``find`` does."""
        taken, size = self._fill(replies)
        if not taken:
            return chains, []
        wall_ms = self._context.calendar.wall_ms()
        older: list[_Loaded] = []
        if chains and not chains[0].as_of_ms:
            with suppress(SegmentMissing):  # That chain stays as it is, and a new one begins.
                older = [each for each in await self._load(chains[0], chains) if each.segments[-1].until_ms > wall_ms]
                chains = chains[1:]
        until_ms = max(reply.until_ms for reply in taken.values())
        if older:
            until_ms = max(until_ms, older[0].segments[-1].until_ms)
        # A clock that was far ahead must not keep all later segments for that long.
        link = SegmentLink(
            self._context.rng.randbytes(segments.NAME_BYTES), min(until_ms, wall_ms + EXTERNAL_MS + SKEW_MS)
        )
        index = _Loaded([link], array("Q", sorted(map(_fingerprint, taken))))
        while older and self._may_merge(older[0], index, size):
            index = older.pop(0).followed_by(index)
        previous = older[0].segments[-1] if older else None
        await self._segments.write(
            link, segments.encode(taken, Index(index.segments, index.entries.tolist(), previous))
        )
        self._forget_others(chains)
        self._indexes[link] = [index, *older]
        return (Chain(link, link.until_ms), *chains), list(taken)

    def _fill(self, replies: Iterable[tuple[bytes, Reply]]) -> tuple[dict[bytes, Reply], int]:
        """The replies for one segment, and its size without the index. One that fits no segment stays in the record."""
        taken: dict[bytes, Reply] = {}
        size = _PAGE_BYTES
        for id_, reply in replies:
            more = len(encode_entry(id_, reply))
            if self._fits(size + more + _ENTRY_BYTES * (len(taken) + 1)):
                taken[id_] = reply
                size += more
            if size >= MAX_PAGE_BYTES:
                break
        return taken, size

    def _may_merge(self, older: _Loaded, newer: _Loaded, segment_bytes: int) -> bool:
        size = older.size + newer.size
        return (
            len(older.segments) <= len(newer.segments) and size <= MAX_INDEX_BYTES and self._fits(segment_bytes + size)
        )

    def _fits(self, size: int) -> bool:
        try:
            self._context.check_size(size)
        except MessageTooLarge:
            return False
        return size <= MAX_RECORD

    async def _load(self, chain: Chain, chains: tuple[Chain, ...]) -> list[_Loaded]:
        loaded = self._indexes.get(chain.newest)
        if loaded is None:
            found = self._segments.indexes(chain, self._context.calendar.wall_ms())
            loaded = [_Loaded(index.segments, array("Q", index.entries)) async for index in found]
            self._forget_others(chains)
            self._indexes[chain.newest] = loaded
        return loaded

    def _forget_others(self, chains: tuple[Chain, ...]) -> None:
        self._indexes = {each.newest: self._indexes[each.newest] for each in chains if each.newest in self._indexes}


def _fingerprint(id_: bytes) -> int:
    """An id is a digest, so its first bits serve. The place of a segment is added to this."""
    return int.from_bytes(id_[:6]) << _PLACE_BITS


def _missing_text(left_ms: int) -> str:
    return (
        "the store has lost some of its older replies, so it can't tell whether this request_id has run. Calls with "
        f"a request_id work again when those replies have expired, in {ceil(left_ms / HOUR_MS)} h at most"
    )
