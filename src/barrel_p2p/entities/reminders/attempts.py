"""Counts the attempts of reminders in their records. ``cluster.reminders.attempts`` has the rules.

``Reminder.runner`` is the marker of a run. It names the host that may run the reminder without a further write. A
reminder that is due at once gets it in the write that sets it, so its first attempt costs nothing. Any other attempt
costs one write. So a marker may be older than its run, and only the host itself knows whether it has used the marker.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final

from msgspec.structs import replace

from barrel_p2p.cluster.reminders.attempts import pause_after_crash, runner_id
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.record.record import Record, Reminder, ReminderId
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.bounded import put_newest

RETRY: Final = Backoff(1.0, 300.0)  # The backoff after a reminder has failed.
JITTER: Final = 0.25  # A retry comes early by up to this fraction. Two reminders that block each other drift apart.
MAX_UNSTORED: Final = 10_000  # Beyond this, the oldest failure that isn't stored goes uncounted.


def retry_ms(context: ServiceContext, backoff_s: float) -> int:
    return context.calendar.wall_ms() + round(1000 * backoff_s * context.rng.uniform(1 - JITTER, 1))


class Attempts:
    """Makes the changes of reminders that count their attempts, for one kind on one host. Its user stores them."""

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self.runner: Final = runner_id(context)
        self._unstored: dict[tuple[Hashable, ReminderId], int] = {}  # the failures of each, until they are stored

    def has_crashed(self, reminder: Reminder) -> bool:
        return reminder.runner not in (0, self.runner)

    def after_crash(self, reminder: Reminder) -> Reminder:
        crashes = reminder.crashes + 1
        due_ms = self._context.calendar.wall_ms() + round(1000 * pause_after_crash(crashes, self._context.rng))
        return replace(reminder, failures=reminder.failures + 1, crashes=crashes, retry_ms=due_ms, runner=0)

    def begun(self, key: Key, name: str, reminder: Reminder) -> Reminder:
        """The reminder as it must be stored while this host runs it."""
        return replace(reminder, failures=self._failures(key, name, reminder), runner=self.runner)

    def failed(self, key: Key, name: str, reminder: Reminder) -> None:
        put_newest(self._unstored, (key.id, reminder.id(name)), reminder.failures + 1, MAX_UNSTORED)

    def forget(self, key: Key, name: str, reminder: Reminder) -> None:
        """The record has all failures of a reminder, or no longer has the reminder."""
        if self._unstored:
            self._unstored.pop((key.id, reminder.id(name)), None)

    def settled(self, key: Key, record: Record, *, leaves: bool) -> dict[str, Reminder]:
        """The reminders to store while none runs: those that have failed, and all markers if the key ``leaves``."""
        changed = {}
        for name, reminder in record.reminders.items():
            if reminder.runner != self.runner:
                continue
            failures = self._failures(key, name, reminder)
            if failures > reminder.failures:
                due_ms = retry_ms(self._context, RETRY.nth(failures - 1))
                changed[name] = replace(reminder, failures=failures, retry_ms=due_ms, runner=0)
            elif leaves:
                changed[name] = replace(reminder, runner=0)
        return changed

    def _failures(self, key: Key, name: str, reminder: Reminder) -> int:
        if not self._unstored:
            return reminder.failures
        return max(reminder.failures, self._unstored.get((key.id, reminder.id(name)), 0))


class Pauses(dict[ReminderId, tuple[float, int]]):
    """The reminders of one record whose calls have failed. Each has its own backoff in seconds, and its end in ms."""

    def due_ms(self, name: str, reminder: Reminder) -> int:
        if not self or reminder.id(name) not in self:
            return reminder.due_ms
        _, until_ms = self[reminder.id(name)]
        return max(reminder.due_ms, until_ms)

    def prolong(self, id_: ReminderId, context: ServiceContext) -> int:
        """Return the end of the new pause."""
        earlier_s, _ = self.get(id_, (0.0, 0))
        backoff_s = RETRY.after(earlier_s)
        until_ms = retry_ms(context, backoff_s)
        self[id_] = backoff_s, until_ms
        return until_ms

    def keep_only(self, record: Record) -> None:
        for id_ in list(self):
            if id_.name not in record.reminders or record.reminders[id_.name].id(id_.name) != id_:
                del self[id_]
