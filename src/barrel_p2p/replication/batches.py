"""Joins the parts of a copy for an Erlang node, which walks its whole map for each message that it merges.

The parts are still made a few at a time, so the event loop turns in between.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from typing import Any, Final

from msgspec import Struct, field

from barrel_p2p.replication.wire import ENTRY_BYTES
from barrel_p2p.term.keys import term_key, term_map
from barrel_p2p.term.size import weigh
from barrel_p2p.term.types import Atom

BATCH_BYTES: Final = 2 << 20  # roughly. Heartbeats to an Erlang node wait behind a message, so it has a limit.


class _Batch(Struct):
    pairs: dict[Hashable, tuple[Any, Any]] = field(default_factory=dict)
    size: int = 0


class Batches:
    """The entries that wait for each peer. ``send(peer, delta)`` gets each finished batch."""

    def __init__(self, send: Callable[[Atom, Mapping[Any, Any]], None]) -> None:
        self._send = send
        self._batches: dict[Atom, _Batch] = {}  # until ``flush``

    @property
    def peers(self) -> list[Atom]:
        return list(self._batches)

    def add(self, peer: Atom, delta: Mapping[Any, Any]) -> None:
        pairs = {term_key(key): (key, entry) for key, entry in delta.items()}
        if peer in self._batches and not self._batches[peer].pairs.keys().isdisjoint(pairs):
            self.flush(peer)  # the later entry of a key need not be the newer one
        batch = self._batches.setdefault(peer, _Batch())
        batch.pairs.update(pairs)
        batch.size += sum(ENTRY_BYTES + weigh(key) + weigh(entry[1]) for key, entry in pairs.values())
        if batch.size >= BATCH_BYTES:
            self.flush(peer)

    def flush(self, peer: Atom) -> None:
        batch = self._batches.pop(peer, None)
        if batch is not None:
            self._send(peer, term_map(list(batch.pairs.values())))
