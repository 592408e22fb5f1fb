"""Finds the entities that have had nothing to do for their ``idle_timeout``. One timer serves all keys of a kind."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.hosting import events
from barrel_p2p.entities.hosting.machine import END_SLICE
from barrel_p2p.entities.hosting.process import IDLE_CHECKS, EntityLoop
from barrel_p2p.entities.keys import Key
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.machine import EARLY

SLICE: Final = 1024  # The number of entities checked per turn of the event loop.
SETTLE_S: Final = 0.5  # An entity that is to end early may still handle messages for this time.


class IdleChecks:
    """Checks the entities of one host in rounds.

    Args:
        entities: The running entities. The host keeps this table up to date.
        end_pause_s: Returns the pause before further processes may be asked to end.
    """

    def __init__(
        self,
        context: ServiceContext,
        idle_timeout: float | None,
        entities: dict[Hashable, EntityLoop],
        tell: Callable[[events.Idle], None],
        end_pause_s: Callable[[], float],
    ) -> None:
        self._idle_timeout = idle_timeout
        self._entities = entities
        self._tell = tell
        self._end_pause_s = end_pause_s
        self._timers = Timers(context.calendar)
        self._started = 0  # The number of entities started since the last slice.

    def entity_started(self) -> None:
        self._started += 1
        self._plan_round()

    def end_early(self, key: Key, after_s: float) -> None:
        """End an entity that has nothing to do until then. One that is still in use keeps its ``idle_timeout``."""
        if self._idle_timeout is not None and key.id in self._entities:
            self._timers.start(("early", key.id), SETTLE_S, self._watch_early, key, after_s - SETTLE_S)

    def _watch_early(self, key: Key, seconds: float) -> None:
        entity = self._entities.get(key.id)
        if entity is not None:
            self._timers.start(("early", key.id), seconds, self._check_early, key, entity.process.taken)

    def _check_early(self, key: Key, taken: int) -> None:
        """``taken`` is the number of messages that the entity had handled when the watch began."""
        entity = self._entities.get(key.id)
        if entity is not None and entity.process.taken == taken and entity.has_nothing_to_do():
            self._tell(events.Idle(key))

    def close(self) -> None:
        self._timers.close()

    def _plan_round(self) -> None:
        if self._idle_timeout is not None and self._entities:
            self._timers.ensure("idle", self._idle_timeout / IDLE_CHECKS, self._begin_round)

    def _begin_round(self) -> None:
        self._started = 0
        self._check_slice(list(reversed(self._entities.values())))

    def _check_slice(self, unchecked: list[EntityLoop]) -> None:
        """A busy host has few turns. Its slices grow with its starts, or its entities would pile up."""
        most = END_SLICE + 2 * self._started
        self._started = 0
        ended = 0
        for _ in range(min(SLICE, len(unchecked))):
            entity = unchecked.pop()
            if self._entities.get(entity.key.id) is entity and entity.check_idle():
                self._tell(events.Idle(entity.key))
                ended += 1
                if ended == most:
                    break
        if unchecked:
            pause_s = self._end_pause_s() if ended else 0.0
            self._timers.start("idle", EARLY + pause_s, self._check_slice, unchecked)
        else:
            self._plan_round()
