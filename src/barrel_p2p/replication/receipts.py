"""Finds out which entries of a map a peer has. A peer doesn't report the entries that it refuses.

So its copy is compared with the entries. That needs no new message, and works with every release and with the Erlang
library. The digests of the peer's buckets settle most entries. The peer then sends the buckets of the others.
"""

from __future__ import annotations

import operator
from collections.abc import Hashable, Iterable
from typing import Any, Final

from barrel_p2p.replication.digests import read_sums
from barrel_p2p.replication.entry import BUCKET_SHIFT, BUCKETS, Entry
from barrel_p2p.replication.ormap import ORMap
from barrel_p2p.replication.wire import entries_in
from barrel_p2p.term.types import Atom


class EqualBuckets:
    """Reads the peer's answer to the digest of a round that goes no further."""

    def __init__(self, peer: Atom, number: int, ours: ORMap) -> None:
        self.peer: Final = peer
        self.number: Final = number
        self._ours = ours
        self._are_equal = [False]  # for each of some equally wide ranges of buckets

    def has(self, bucket: int) -> bool:
        """Whether the peer has answered, and has shown the same values in a bucket as this copy had then."""
        return self._are_equal[bucket * len(self._are_equal) // BUCKETS]

    def heard(self, message: Any) -> None:
        match message:
            case ("agreed", _, self.number, _):
                self._are_equal = [True]
            case ("buckets", _, self.number, data) if theirs := read_sums(data):
                self._are_equal = list(map(operator.eq, self._ours.sums(len(theirs)), theirs))


class MissingEntries:
    """Compares entries with the buckets that the peer sends.

    Attributes:
        missing: The entries for which the peer has shown neither them nor a later write. A removal is missing only if
            the peer shows an earlier value, because a copy needn't keep the tombstone.
    """

    def __init__(self, peer: Atom) -> None:
        self.peer: Final = peer
        self._ours: dict[Hashable, Entry] = {}
        self.missing: dict[Hashable, Entry] = {}

    def expect(self, entries: Iterable[Entry]) -> None:
        for entry in entries:
            self._ours[entry.index] = entry
            if entry.live:
                self.missing[entry.index] = entry

    def heard(self, message: Any) -> None:
        match message:
            case ("full_sync", _, delta):
                for theirs in entries_in(delta):
                    self._compare(theirs)

    def _compare(self, theirs: Entry) -> None:
        ours = self._ours.get(theirs.index)
        if ours is None:
            return
        if theirs.stamp < ours.stamp and (ours.live or theirs.live):
            self.missing[ours.index] = ours
        else:
            self.missing.pop(ours.index, None)


Receipt = EqualBuckets | MissingEntries


def bucket_of(entry: Entry) -> int:
    return entry.digest >> BUCKET_SHIFT
