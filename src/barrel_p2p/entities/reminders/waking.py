"""Counts a crash in ``init`` as a failed attempt of the reminder that has started the entity.

``init`` may kill its host, just as a handler may. So the marker of the run (see ``attempts``) is stored before
``init``, and the next host counts the crash without starting the entity. If ``init`` only raises, the marker is
removed.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.atomic.running import EntityProcess
from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.record.record import Edit, Record, Reminder
from barrel_p2p.entities.reminders.attempts import Attempts
from barrel_p2p.errors import StaleEpoch, StateUnavailable


class Waking:
    """The starts that reminders cause, for one kind on one host.

    Args:
        crashed: Hears of each crash that is counted.

    Attributes:
        names: The reminder for which each key is being called, by ``Key.id``. An entry ends with that call.
    """

    def __init__(
        self,
        context: ServiceContext,
        edit: Edit,
        has_process: Callable[[Key], bool],
        crashed: Callable[[Key, str, Reminder], None],
    ) -> None:
        self._context = context
        self._attempts = Attempts(context)
        self._edit = edit
        self._has_process = has_process
        self._crashed = crashed
        self.names: dict[Hashable, str] = {}

    async def count_crash(self, key: Key, name: str, reminder: Reminder) -> bool:
        """Return whether a run had ended with another host, and now has its pause. A process counts by itself."""
        if not self._attempts.has_crashed(reminder) or self._has_process(key):
            return False
        counted = self._attempts.after_crash(reminder)
        is_counted = False

        def count(record: Record) -> Record:
            nonlocal is_counted
            is_counted = record.reminders.get(name) == reminder
            return _replacing(name, reminder, counted, record)

        try:
            await self._edit(key, count)
        except (StateUnavailable, StaleEpoch):  # A caller may be starting the key just now.
            return False
        if is_counted:
            self._crashed(key, name, counted)
        return is_counted

    async def mark(self, entity: EntityProcess, name: str) -> None:
        """Call this before ``init``. The run then needs no write of its own."""
        with suppress(Exception):  # The store may be the user's. The run tries again, and reports a failure.
            reminder = (await entity.record()).reminders.get(name)
            if reminder and not reminder.runner and reminder.due_ms <= self._context.calendar.wall_ms():
                marked = replace(reminder, runner=self._attempts.runner)
                await entity.write(partial(_replacing, name, reminder, marked))

    async def take_back(self, entity: EntityProcess) -> None:
        """Call this when ``init`` has failed. The next host would count a crash."""
        lease = entity.lease
        for name, reminder in lease.latest.reminders.items():
            if reminder.runner == self._attempts.runner and lease.is_stored:  # Else this would store a failed change.
                with suppress(Exception):  # The store may be the user's.
                    await lease.write(partial(_replacing, name, reminder, replace(reminder, runner=0)))


def _replacing(name: str, old: Reminder, new: Reminder, record: Record) -> Record:
    if record.reminders.get(name) != old:
        return record
    return replace(record, reminders={**record.reminders, name: new})
