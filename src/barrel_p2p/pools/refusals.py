"""Keeps calls away from an instance that refuses them all. It knows neither time nor the network.

Such an instance answers at once, so it always has the fewest open calls. But a refusal is mostly the caller's mistake,
and those come in bursts too, as when one tenant reaches its limit. So only a long row of refusals has an effect:

- Each further refusal counts as a failure, which evens out the ranks. The first one evens them out at once, also after
  each forgiveness. It adds no more than that, or good calls would queue behind a busy instance after a burst.
- That would end a preference for seconds. So a preferred instance *rests* instead: it sits out one call, and twice as
  many after each further refusal. If instances that aren't preferred refuse most of those calls too, the calls are at
  fault, and the row begins again.

An answer ends all that. Calls without a preference cause no rest, because they would queue behind busy instances.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from barrel_p2p.pools.instance import Instance
from barrel_p2p.pools.picker import Picker
from barrel_p2p.process.labels import Labels

#: If three calls of ten are refused at random, such a row comes once in ten billion calls.
LONG_ROW: Final = 20
LONGEST_REST: Final = 4096  # calls. The directory ends a rest after some seconds anyway.


class _Rests(Struct):
    """The rests of one instance during one row of refusals. Calls are given by their numbers."""

    began_after: int
    ended_after: int = 0  # of the latest rest
    length: int = 0  # likewise
    left: int = 0
    diverted: int = 0  # the calls that went to instances which they didn't prefer
    refused_elsewhere: int = 0  # of those


class Refusals:
    """The refusals in one pool.

    Attributes:
        rests: An entry stays until the row of its instance ends, or the instance is removed.
    """

    def __init__(self, picker: Picker) -> None:
        self._picker = picker
        self._calls = 0
        self.rests: Final[dict[Instance, _Rests]] = {}

    def begin(self, labels: Labels | None, chosen: Instance) -> int:
        """A call begins. Return its number. While there are no ``rests``, a caller may take 0 instead."""
        self._calls += 1
        for instance, rests in self.rests.items():
            if instance.is_resting and _would_choose(labels, instance):
                rests.diverted += not _would_choose(labels, chosen)
                rests.left -= 1
                if not rests.left:
                    self.wake(instance)
        return self._calls

    def refused(self, instance: Instance, labels: Labels | None, number: int) -> None:
        """An instance has refused the call with that number."""
        if instance.is_removed or self._was_only_choice(labels):
            return
        self._extend_row(instance)
        is_preferred = labels is not None and bool(labels.prefer) and _would_choose(labels, instance)
        if not is_preferred and labels is not None and labels.prefer:
            self._count_elsewhere(labels, number)
        if instance.refusals < LONG_ROW:
            return
        if is_preferred:
            self._rest(instance, number)
        elif instance.failures:
            self._picker.count_failure(instance)
        else:
            self._picker.count_failure(instance, weight=1 + self._lead(instance, labels))

    def answered(self, instance: Instance) -> None:
        """An instance that has refused its last call has answered one.

        After many refusals, that shows a burst of bad calls. The others must not wait for their own answers then,
        because this instance would get all calls meanwhile.
        """
        if instance.refusals >= LONG_ROW // 2:
            for other in self._picker.instances.values():
                if other.refusals >= LONG_ROW:
                    self._picker.forgive(other)
                    self.wake(other)
        self.end_row(instance)

    def wake(self, instance: Instance) -> None:
        """End a rest. The next refusal begins a longer one."""
        if instance.is_resting:
            self._picker.set_resting(instance, is_resting=False)
            self.rests[instance].ended_after = self._calls

    def end_row(self, instance: Instance) -> None:
        self.wake(instance)
        self.rests.pop(instance, None)
        instance.refusals = 0

    def _was_only_choice(self, labels: Labels | None) -> bool:
        """No other instance could have got the call, so its refusal doesn't show that this one is worse."""
        if labels is None or not labels.where:
            return False
        return self._picker.indexed().having(labels.where).bit_count() == 1

    def _extend_row(self, instance: Instance) -> None:
        """Refusals overtake the answers to long calls. An instance whose open calls keep growing accepts some."""
        open_calls = self._picker.open_calls(instance)
        if instance.refusals == 0 or (instance.refusals < LONG_ROW and open_calls > instance.open_before_row):
            instance.refusals = 0
            instance.open_before_row = open_calls
        instance.refusals += 1

    def _lead(self, instance: Instance, labels: Labels | None) -> int:
        """How many calls in a row an instance would get before any healthy rival."""
        rivals = self._picker.instances.values() if labels is None else self._picker.having(labels.where)
        next_rank = min((each.rank for each in rivals if each.is_healthy and each is not instance), default=0)
        return max(0, next_rank - instance.rank)

    def _count_elsewhere(self, labels: Labels, number: int) -> None:
        for instance, rests in list(self.rests.items()):
            if number > rests.began_after and rests.diverted and _would_choose(labels, instance):
                rests.refused_elsewhere += 1
                if 2 * rests.refused_elsewhere > rests.diverted:
                    self.end_row(instance)

    def _rest(self, instance: Instance, number: int) -> None:
        rests = self.rests.get(instance)
        if rests is None:
            rests = self.rests[instance] = _Rests(began_after=self._calls)
        elif instance.is_resting or number <= rests.ended_after:  # The call was already under way.
            return
        rests.length = rests.left = min(2 * rests.length or 1, LONGEST_REST)
        self._picker.set_resting(instance, is_resting=True)


def _would_choose(labels: Labels | None, instance: Instance) -> bool:
    """Whether an instance is among the first choices of an address."""
    return labels is None or (instance.may_take(labels.where) and instance.may_take(labels.prefer))
