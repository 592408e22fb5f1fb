"""Decides which waiting call moves to which free instance. It knows neither time nor the network.

This is the late binding of Sparrow (Ousterhout and others, SOSP 2013): a caller queues at several instances, and the
first that becomes free gets the call. Unlike there, the request goes to one instance at once, so that a pool with spare
capacity needs no further round trip.

A call moves only to an instance that its ``where`` allows. It takes the first that is free. If a preferred instance
becomes free too before the call has been given up, it takes that one instead.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator
from heapq import nsmallest
from random import Random
from typing import Final

from msgspec import Struct

from barrel_p2p.pools.instance import Instance
from barrel_p2p.pools.picker import Picker
from barrel_p2p.process.labels import NO_CONDITION, Condition
from barrel_p2p.support.tables import add_count, remove_inner
from barrel_p2p.term.types import Reference

WANTS_PER_CALL: Final = 8  # At 80 % load, one of eight instances is free five times out of six.


class Criteria(Struct, frozen=True):
    """The metadata that a call's instance must have, and that it should have. ``prefer`` includes ``where``."""

    where: Condition = NO_CONDITION
    prefer: Condition = NO_CONDITION


ANY_INSTANCE: Final = Criteria()

_Queue = tuple[Instance, Condition]  # The calls that wait at one instance, and have the same ``where``.


class _Waiting(Struct, frozen=True):
    since: float
    criteria: Criteria


class Move(Struct):
    """A call that its instance has been asked to give up."""

    ref: Reference
    source: Instance
    target: Instance
    criteria: Criteria


class Moves:
    """The calls of this node that wait for one method of one pool. Use ``update_wants`` after changes.

    Attributes:
        wanted: The instances that will tell this node when they are free.
    """

    def __init__(self, picker: Picker, rng: Random) -> None:
        self._picker = picker
        self._rng = rng
        self._waiting: dict[_Queue, OrderedDict[Reference, _Waiting]] = {}  # none is empty
        self._sources: dict[Instance, int] = {}  # the numbers of the calls that wait there
        self._demand: dict[Condition, int] = {}  # the numbers of the waiting calls that need or prefer each
        self._moving: dict[Reference, Move] = {}
        self.wanted: Final[dict[Instance, None]] = {}

    @property
    def is_empty(self) -> bool:
        return not (self._waiting or self._moving or self.wanted)

    def add(self, ref: Reference, source: Instance, since: float, criteria: Criteria = ANY_INSTANCE) -> None:
        queue = self._waiting.setdefault((source, criteria.where), OrderedDict())
        if ref not in queue:
            queue[ref] = _Waiting(since, criteria)
            self._count(source, criteria, 1)

    def remove(self, ref: Reference, source: Instance, criteria: Criteria = ANY_INSTANCE) -> Instance | None:
        """A call waits no longer. Return the instance that it was to move to."""
        if ref in self._waiting.get((source, criteria.where), ()):
            remove_inner(self._waiting, (source, criteria.where), ref)  # type: ignore[arg-type]
            self._count(source, criteria, -1)
        move = self._moving.pop(ref, None)
        if move is None:
            return None
        self._picker.shift(move.target, -1)
        return move.target

    def _count(self, source: Instance, criteria: Criteria, by: int) -> None:
        add_count(self._sources, source, by)
        add_count(self._demand, criteria.where, by)
        if criteria.prefer:
            add_count(self._demand, criteria.prefer, by)

    def redirect_to(self, target: Instance) -> bool:
        """An instance is free. Return whether a moving call prefers it to its present target, and now goes there."""
        if not target.is_healthy or target in self._sources:
            return False
        for move in self._moving.values():
            prefer = move.criteria.prefer
            if prefer and target is not move.source and target.may_take(prefer) and not move.target.may_take(prefer):
                self._picker.shift(move.target, -1)
                self._picker.shift(target, 1)
                move.target = target
                self.wanted.pop(target, None)
                return True
        return False

    def move_to(self, target: Instance, may_move: Callable[[Reference], bool]) -> Move | None:
        """A wanted instance is free. Choose the call that has waited longest."""
        del self.wanted[target]
        if not self._is_useful(target):
            return None
        oldest = {queue: next(iter(self._waiting[queue])) for queue in self._queues_for(target)}
        queues = [queue for queue, ref in oldest.items() if may_move(ref)]
        if not queues:
            return None
        queue = min(queues, key=lambda each: self._waiting[each][oldest[each]].since)
        source, _ = queue
        ref = oldest[queue]
        criteria = self._waiting[queue][ref].criteria
        self.remove(ref, source, criteria)
        self._picker.shift(target, 1)  # New calls must not take the target while the source gives the call up.
        move = self._moving[ref] = Move(ref, source, target, criteria)
        return move

    def update_wants(self, can_tell: Callable[[Instance], bool]) -> tuple[list[Instance], list[Instance]]:
        """Return the instances that are newly wanted, and those that are wanted no longer."""
        dropped = [each for each in self.wanted if not (self._is_useful(each) and can_tell(each))]
        for instance in dropped:
            del self.wanted[instance]
        added = []
        for condition, calls in self._demand.items():  # Otherwise one version's many instances would crowd out a few.
            if self._picker.has_any(condition):
                added += self._want_more(condition, calls, can_tell)
        return added, dropped

    def _want_more(self, condition: Condition, calls: int, can_tell: Callable[[Instance], bool]) -> list[Instance]:
        missing = WANTS_PER_CALL * calls - sum(each.may_take(condition) for each in self.wanted)
        if missing <= 0:
            return []
        others = (each for each in self._picker.having(condition) if each not in self.wanted)
        candidates = [each for each in others if self._is_useful(each) and can_tell(each)]
        added = nsmallest(missing, candidates, key=lambda each: each.rank + self._rng.random())
        self.wanted.update(dict.fromkeys(added))
        return added

    def _is_useful(self, target: Instance) -> bool:
        return target.is_healthy and target not in self._sources and any(self._queues_for(target))

    def _queues_for(self, target: Instance) -> Iterator[_Queue]:
        """One call at a time moves between two instances. So a blocked source holds up no call of another source."""
        asked = [move.source for move in self._moving.values() if move.target is target]
        return ((source, where) for source, where in self._waiting if source not in asked and target.may_take(where))
