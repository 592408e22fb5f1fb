"""Decides which waiting call moves to which free instance. It knows neither time nor the network.

This is the late binding of Sparrow (Ousterhout and others, SOSP 2013): a caller queues at several instances, and the
first that becomes free gets the call. Unlike there, the request goes to one instance at once, so that a pool with spare
capacity needs no further round trip.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator
from heapq import nsmallest
from random import Random
from typing import Final

from msgspec import Struct

from barrel_p2p.pools.picker import Instance, Picker
from barrel_p2p.term.types import Reference

WANTS_PER_CALL: Final = 8  # At 80 % load, one of eight instances is free five times out of six.


class Move(Struct, frozen=True):
    """A call that its instance has been asked to give up."""

    ref: Reference
    source: Instance
    target: Instance


class Moves:
    """The calls of this node that wait for one method of one pool. Use ``update_wants`` after changes.

    Attributes:
        wanted: The instances that will tell this node when they are free.
    """

    def __init__(self, picker: Picker, rng: Random) -> None:
        self._picker = picker
        self._rng = rng
        self._waiting: dict[Instance, OrderedDict[Reference, float]] = {}  # with the times of the calls; none is empty
        self._moving: dict[Reference, Move] = {}
        self.wanted: Final[dict[Instance, None]] = {}

    @property
    def is_empty(self) -> bool:
        return not (self._waiting or self._moving or self.wanted)

    def add(self, ref: Reference, source: Instance, since: float) -> None:
        self._waiting.setdefault(source, OrderedDict())[ref] = since

    def remove(self, ref: Reference, source: Instance) -> Instance | None:
        """A call waits no longer. Return the instance that it was to move to."""
        if source in self._waiting:
            self._waiting[source].pop(ref, None)
            if not self._waiting[source]:
                del self._waiting[source]
        move = self._moving.pop(ref, None)
        if move is None:
            return None
        self._picker.shift(move.target, -1)
        return move.target

    def move_to(self, target: Instance, may_move: Callable[[Reference], bool]) -> Move | None:
        """A wanted instance is free. Choose the call that has waited longest."""
        del self.wanted[target]
        if not self._is_useful(target):
            return None
        oldest = {source: next(iter(self._waiting[source])) for source in self._sources_for(target)}
        sources = [source for source, ref in oldest.items() if may_move(ref)]
        if not sources:
            return None
        source = min(sources, key=lambda each: self._waiting[each][oldest[each]])
        ref = oldest[source]
        self.remove(ref, source)
        self._picker.shift(target, 1)  # New calls must not take the target while the source gives the call up.
        move = self._moving[ref] = Move(ref, source, target)
        return move

    def update_wants(self, can_tell: Callable[[Instance], bool]) -> tuple[list[Instance], list[Instance]]:
        """Return the instances that are newly wanted, and those that are wanted no longer."""
        dropped = [each for each in self.wanted if not (self._is_useful(each) and can_tell(each))]
        for instance in dropped:
            del self.wanted[instance]
        missing = WANTS_PER_CALL * sum(map(len, self._waiting.values())) - len(self.wanted)
        if missing <= 0:
            return [], dropped
        others = (each for each in self._picker.instances.values() if each not in self.wanted)
        candidates = [each for each in others if self._is_useful(each) and can_tell(each)]
        added = nsmallest(missing, candidates, key=lambda each: each.rank + self._rng.random())
        self.wanted.update(dict.fromkeys(added))
        return added, dropped

    def _is_useful(self, target: Instance) -> bool:
        return target.is_healthy and target not in self._waiting and any(self._sources_for(target))

    def _sources_for(self, target: Instance) -> Iterator[Instance]:
        """One call at a time moves between two instances. So a blocked source holds up no call of another source."""
        asked = [move.source for move in self._moving.values() if move.target is target]
        return (source for source in self._waiting if source not in asked)
