"""Recognises a reminder that is written again after it has begun to run.

A client retries a write that no member has confirmed in time, although the first attempt may have taken effect. The
retry has the same token, but a later stamp. So it would win against the removal of the reminder.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final

from barrel_p2p.cluster.reminders.kinds import token
from barrel_p2p.replication.entry import Entry
from barrel_p2p.support.clock import Timers

REMEMBER_S: Final = 60.0  # The least time for which a run is remembered. A client's last retry comes after 30 s.
MAX_RECENT: Final = 250_000  # Some 40 MB. Above 8,000 runs per second, they are forgotten before the last retry.


class BegunReminders:
    def __init__(self, timers: Timers) -> None:
        self._timers = timers
        self._recent: set[tuple[Hashable, int]] = set()
        self._older: set[tuple[Hashable, int]] = set()

    def add(self, entry: Entry) -> None:
        if len(self._recent) >= MAX_RECENT:
            self._age()
        self._recent.add(_identity(entry))
        self._timers.ensure("forget runs", REMEMBER_S, self._age)

    def discard(self, entry: Entry) -> None:
        """Let a reminder run again."""
        self._recent.discard(_identity(entry))
        self._older.discard(_identity(entry))

    def clear(self) -> None:
        self._recent.clear()
        self._older.clear()

    def is_retry(self, old: Entry, new: Entry) -> bool:
        """Whether ``new`` brings back a reminder that has begun, and that ``old`` had removed or replaced."""
        if not new.live or (old.live and token(old) <= token(new)):
            return False
        identity = _identity(new)
        return identity in self._recent or identity in self._older

    def _age(self) -> None:
        self._older = self._recent
        self._recent = set()
        if self._older:
            self._timers.start("forget runs", REMEMBER_S, self._age)


def _identity(entry: Entry) -> tuple[Hashable, int]:
    return entry.index, token(entry)
