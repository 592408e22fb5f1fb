"""Lets the reminders of one kind wait on this host, for a backup or a restore of the cluster.

No reminder begins in a pause, and the running ones get some time to return. A restore then interrupts them.

A backup interrupts nothing, but *freezes* their keys. It reads keys at different moments. So a run that went on freely
could leave one key with a later step than another. The saves of a frozen key wait until the pause ends, and so do the
calls that its run would repeat with the same id. The backup then has the run as a crash would have left it.

A process that has to end can't wait with its last save. So all keys thaw then, and the backup fails.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from enum import Enum, auto
from typing import Final

from barrel_p2p.entities.hosting import events
from barrel_p2p.entities.hosting.process import EntityLoop
from barrel_p2p.entities.record.freeze import Freeze
from barrel_p2p.entities.reminders.alarms import Alarms
from barrel_p2p.entities.reminders.own import OwnReminders
from barrel_p2p.support.clock import Clock, Timers

BACKUP_WAIT_S: Final = 60.0  # The longest wait of a backup for running reminders: the default ``drain_timeout``.


class _State(Enum):
    OFF = auto()
    BACKUP = auto()
    RESTORE = auto()
    BROKEN = auto()  # Frozen keys have thawed early. Reminders still wait.


class ReminderPause:
    """The pause of one kind. ``entities`` are its running processes."""

    def __init__(
        self,
        clock: Clock,
        drain_timeout: float,
        entities: Mapping[Hashable, EntityLoop],
        reminders: OwnReminders,
        alarms: Alarms,
        tell: Callable[[events.Restart], None],
    ) -> None:
        self._drain_timeout = drain_timeout
        self._entities = entities
        self._reminders = reminders
        self._alarms = alarms
        self._tell = tell
        self._timers = Timers(clock)
        self._state = _State.OFF
        self._frozen: dict[EntityLoop, Freeze] = {}  # until the pause ends

    def begin(self, *, is_restore: bool) -> None:
        """Several backups share one pause. A restore may take over from a backup whose command has died."""
        state = _State.RESTORE if is_restore else _State.BACKUP
        if state is self._state or (self.is_broken and not is_restore):
            return
        self._state = state
        self._thaw()
        self._reminders.is_paused = True
        self._alarms.pause()
        if is_restore:
            self._timers.start("wait", self._drain_timeout, self._interrupt)
        else:
            self._timers.start("wait", min(self._drain_timeout, BACKUP_WAIT_S), self._freeze)

    def end(self) -> None:
        if self._state is not _State.OFF:
            self._state = _State.OFF
            self._timers.cancel("wait")
            self._thaw()
            self._reminders.is_paused = False
            self._alarms.resume()

    def close(self) -> None:
        self._timers.close()

    @property
    def is_broken(self) -> bool:
        return self._state is _State.BROKEN

    def count_awaited(self) -> int:
        """The number of keys that the command must wait for: they run a reminder, or still save for one."""
        running = sum(entity not in self._frozen for entity in self._reminders.running())
        return running + sum(entity.writes > 0 for entity in self._frozen)

    def let_end(self, entity: EntityLoop) -> None:
        """A process is interrupted, and must be able to save."""
        if entity in self._frozen:
            self._break()

    def let_all_end(self) -> None:
        """The host stops. A backup that still waits for its reminders goes on waiting until they have ended."""
        if self._state is _State.BACKUP:
            self._timers.cancel("wait")
        if self._frozen:
            self._break()

    def _break(self) -> None:
        self._state = _State.BROKEN
        self._thaw()

    def _running(self) -> list[EntityLoop]:
        return [entity for each in self._reminders.running() if (entity := self._entities.get(each.key.id)) is each]

    def _freeze(self) -> None:
        for entity in self._running():
            if entity.drain is None or not entity.drain.is_cut:  # Otherwise it ends within seconds.
                entity.freeze = self._frozen[entity] = entity.freeze or Freeze()
                entity.freeze.begin()

    def _thaw(self) -> None:
        for freeze in self._frozen.values():
            freeze.end()
        self._frozen.clear()

    def _interrupt(self) -> None:
        """The processes end as for a move, so their runs count as no attempts."""
        for entity in self._running():
            self._reminders.mark_interrupted(entity)
            self._tell(events.Restart(entity.key))
            if entity.drain is not None:
                entity.drain.cut_after(0, f"a restore has waited {self._drain_timeout:g} s for its reminder")
