"""The entries of a persistent map, as a backup of the cluster has them.

The key is a term. The value is the term ``{Value, IsFormer}``. ``IsFormer`` is true if a release up to 0.3.0 may have
written the entry, so that a key with enums still adopts it after a restore, see ``former``.

A second term follows the value: the stamp of the entry, so that a restore renews no key of a map with ``ttl_ms``. The
entries of 0.13.0 lack it, and count as written by the restore. A member of 0.13.0 ignores it.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import Any, Final

from barrel_p2p.errors import Refused
from barrel_p2p.maps.former import MARK
from barrel_p2p.maps.map import ReplicatedMap
from barrel_p2p.maps.rows import split_value
from barrel_p2p.replication.expiry import ExpiringState, expired_below
from barrel_p2p.replication.hlc import successor
from barrel_p2p.replication.wire import ENTRIES
from barrel_p2p.support.shown import shown
from barrel_p2p.term.former_keys import has_byte_list
from barrel_p2p.term.keys import is_same_term, term_key
from barrel_p2p.term.stored import decode_without_objects
from barrel_p2p.term.tolerance import passing_on, unchecked

_PAIR: Final = b"\x83h\2"  # begins a tuple of two


class MapBackup:
    def __init__(self, opened: ReplicatedMap[Any, Any]) -> None:
        self._map = opened
        self._codec = opened._codec
        self._writer = opened._writer
        self.replica = opened._replica

    async def entries(self) -> AsyncGenerator[tuple[bytes, bytes], None]:
        """Yield the entries of one moment."""
        encode = self._codec.encode
        for entry in list(self._map._visible.values()):
            is_former = not entry.stamp & MARK and has_byte_list(entry.key)
            data = b"".join((_PAIR, entry.content[1:], encode(is_former)[1:], encode(entry.stamp)))
            yield passing_on(encode, entry.key), data

    def unexpired(self, entries: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
        """The entries of a backup that some member still wants."""
        expired = self._expired_everywhere()
        if expired is None:
            return entries
        return [entry for entry in entries if (stamp := self._read(entry[1])[2]) is None or stamp >= expired]

    def _read(self, data: bytes) -> tuple[bytes, bool, int | None]:
        """The value stays encoded."""
        try:
            value, end = split_value(data, len(_PAIR))
            is_former, end = self._codec.decode_prefix(data, end, version=False)
        except ValueError as error:
            raise self._damaged(error) from None
        if not data.startswith(_PAIR) or not ENTRIES.is_value(value):
            raise self._damaged("no node could read its value")
        return value, is_former, None if end == len(data) else self._codec.decode_prefix(data, end)[0]

    def _damaged(self, why: object) -> Refused:
        return Refused(f"the backup has a damaged entry of the map {self._map.name}: {why}")

    def restore(self, entries: list[tuple[bytes, bytes]], *, overwrites: bool) -> tuple[int, list[bytes]]:
        """Return the number of keys that keep their values, and those of them whose values differ."""
        kept = 0
        differing = []
        keeps_stamps = self._expired_everywhere() is not None
        assert self._map._file is not None
        with self._map._file.in_background():
            for encoded, data in entries:
                key = self._codec.decode(encoded)
                value, is_former, stamp = self._read(data)
                old = self._map._visible.get(term_key(key))
                if old is None or overwrites:
                    unchecked(self._put, key, value, is_former, stamp if keeps_stamps else None)
                    continue
                kept += 1
                if not self._are_same(old.content, value):
                    differing.append(encoded)
        return kept, differing

    def _are_same(self, one: bytes, other: bytes) -> bool:
        """One value may have several encodings, because a dict or a set may have any order."""
        return one == other or is_same_term(*(decode_without_objects(self._codec, data) for data in (one, other)))

    def _expired_everywhere(self) -> int | None:
        """The stamp below which no member wants a value. None: the keys of this copy don't expire."""
        opened, state = self._map, self._map._state
        if not isinstance(state, ExpiringState) or state.ttl_ms is None:
            return None
        longest = max(state.ttl_ms, opened._syncing.longest_ttl(opened.name) or 0)
        return expired_below(self._writer.wall_ms(), longest)

    def _put(self, key: Any, value: bytes, is_former: bool, stamp: int | None) -> None:
        opened, writer = self._map, self._writer
        opened._check_writable()
        try:
            if stamp is not None:
                self._put_as_of(key, value, stamp)
            elif is_former:
                writer.commit(writer.prepare_put(key, value, writer.wall_ms()))
            else:
                writer.put(key, value)
        except ValueError as error:
            raise Refused(f"the map {opened.name} refuses the key {shown(key, 200)} of the backup: {error}") from None

    def _put_as_of(self, key: Any, value: bytes, stamp: int) -> None:
        """The value must win over a later write or removal of its key, so it then counts from that one."""
        entry = self._writer.prepare_put(key, value, self._writer.wall_ms())
        lowest = successor(self._map._state.map.stamp_of(key)) | (stamp & MARK)
        entry.stamp = min(entry.stamp, max(stamp, lowest))
        self._writer.commit(entry)

    async def catch_up(self) -> None:
        await self._map.synced()

    async def flush(self) -> None:
        assert self._map._file is not None
        await self._map._file.complete()
        await self._map._file.sync()
