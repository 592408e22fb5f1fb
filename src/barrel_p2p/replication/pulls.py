"""How a replica of a map catches up: it *pulls* from one peer at a time.

::

    A  {pull, A, Number, Sums}            these are the digests of my buckets that aren't empty
    B  {full_sync, B, Map} ...            this is what I have in the buckets that differ
    B  {pulled, B, Number, Outcome}       that was all

A round of anti-entropy costs less between large copies. But each neighbour would send a new replica the whole state,
and nobody would know when the last part has come. So a replica that is nearly empty pulls from its first neighbour, and
takes part in no round meanwhile. Every node answers a pull, even without the map, so no two replicas wait for each
other.

Digests leave tombstones out. So a new replica sends no ``Sums``, and gets all values and all tombstones. It goes on
like that until a peer that has caught up has answered, or until a further whole copy would be large.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from random import Random
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.replication.digests import write_sparse
from barrel_p2p.replication.map_state import MapState
from barrel_p2p.replication.replica_events import Action, MapPulled, Outcome, Pull, Pulled
from barrel_p2p.term.types import Atom

NEARLY_EMPTY: Final = 1000  # entries; with more, a round with each neighbour costs less than a pull
SILENCE_S: Final = 10.0  # until a pull counts as lost, as for a round
UNEQUAL: Final = 1  # in place of the digest of a bucket, so that the peer sends that bucket


class _Pull(Struct):
    peer: Atom
    ticket: Any  # None: nobody asked for it
    node: Atom  # ``peer`` may be a relayed path to it
    buckets: Sequence[int]  # These are wanted even if they are equal.
    number: int = 0
    heard_at: float = 0.0
    has_entries: bool = False
    is_whole: bool = False


class Pulls:
    """The pulls of one replica. ``emit`` takes its actions. Only a map has a ``state``, and only a map pulls.

    Attributes:
        is_complete: A peer with a complete copy has answered a pull, or the replica has caught up.
        incomplete_from: The node whose copy broke off, until another one has sent its copy or had an equal one.
        is_filling: The replica was nearly empty when the present series of pulls began.
    """

    def __init__(self, state: MapState | None, rng: Random, emit: Callable[[Action], None]) -> None:
        self._state = state
        self._rng = rng
        self._emit = emit
        self._queue: deque[_Pull] = deque()  # the first one is under way
        self.is_complete = False
        self.incomplete_from: Atom | None = None
        self.is_filling = False
        self._lacks_tombstones = self._is_nearly_empty

    def wants_copy_of(self, node: Atom) -> bool:
        """Whether a new neighbour should be pulled from."""
        return self._wants_values or self._wants_tombstones_of(node)

    @property
    def _is_nearly_empty(self) -> bool:
        return self._state is not None and len(self._state.map) < NEARLY_EMPTY

    @property
    def _wants_values(self) -> bool:
        return self.is_filling or (not self.is_complete and self._is_nearly_empty)

    def _wants_tombstones_of(self, node: Atom) -> bool:
        """A node without contacts is complete at once, also if it has restarted and its cluster is about to return."""
        if self._state is None or not self._state.shares_tombstones(node):
            return False
        return self._lacks_tombstones and (self._is_nearly_empty or not self.is_complete)

    def add(self, peer: Atom, ticket: Any, now: float, node: Atom | None = None, buckets: Sequence[int] = ()) -> None:
        """Pull from ``peer`` after the others. With a ticket, ``Pulled`` reports the end."""
        if ticket is None and any(pull.peer == peer for pull in self._queue):
            return
        self.is_filling = self._wants_values
        self._queue.append(_Pull(peer, ticket, node or peer, buckets))
        if len(self._queue) == 1:
            self._begin(now)

    def heard(self, peer: Atom, now: float) -> None:
        """``peer`` has sent entries."""
        if self._queue and self._queue[0].peer == peer:
            self._queue[0].heard_at, self._queue[0].has_entries = now, True

    def answered(self, peer: Atom, number: Any, outcome: Outcome, now: float) -> None:
        if self._queue and self._queue[0].peer == peer and self._queue[0].number == number:
            self._end(outcome, now)

    def lost(self, peer: Atom, now: float) -> None:
        """What ``peer`` was about to send is lost."""
        if self._queue:
            first = self._queue.popleft()
            for pull in self._queue:
                if pull.peer == peer and pull.ticket is not None:
                    self._emit(Pulled(pull.ticket, "failed"))
            self._queue = deque([first, *(pull for pull in self._queue if pull.peer != peer)])
            if first.peer == peer:
                self._end("failed", now)

    def expire(self, now: float) -> None:
        if self._queue and now - self._queue[0].heard_at >= SILENCE_S:
            self._end("failed", now)

    def _begin(self, now: float) -> None:
        assert self._state is not None
        pull = self._queue[0]
        pull.number, pull.heard_at = self._rng.getrandbits(30), now
        pull.is_whole = self._wants_tombstones_of(pull.node)
        sums = {} if pull.is_whole else self._state.map.used_sums() | dict.fromkeys(pull.buckets, UNEQUAL)
        self._emit(Pull(pull.peer, pull.number, write_sparse(sums)))

    def _is_last_whole_copy(self, pull: _Pull, outcome: Outcome) -> bool:
        assert self._state is not None
        has_caught_up = outcome == "complete" or (isinstance(outcome, MapPulled) and outcome.has_caught_up(pull.node))
        is_large = pull.has_entries and self._state.size() >= NEARLY_EMPTY
        return has_caught_up or is_large or self.is_complete

    def _end(self, outcome: Outcome, now: float) -> None:
        ended = self._queue.popleft()
        if outcome == "failed" and ended.has_entries:
            self.incomplete_from = ended.node
        elif outcome not in ("failed", "absent"):
            self.incomplete_from = None
            if ended.is_whole and self._is_last_whole_copy(ended, outcome):
                self._lacks_tombstones = False
        if ended.ticket is not None:
            self._emit(Pulled(ended.ticket, outcome))
        if outcome == "complete":
            self.is_complete, self.is_filling = True, False
            self._queue = deque(pull for pull in self._queue if pull.ticket is not None)
        if self._queue:
            self._begin(now)
        else:
            self.is_filling = False
