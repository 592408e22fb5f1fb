"""Which runs of the schedules are done.

A node with an empty disk may begin a schedule anew before it meets its cluster. Its entry must not overwrite that of
the cluster, which may have runs to make up. So each beginning has its own key, and its entry is a *span* of time in
which no run is left. A schedule goes on at the end of its first span, and joins the next span when it gets there.
Each entry is true by itself, so a lost write can repeat a run, but never leaves one out.

The time of an entry is the next run by the timetable of its writer. A node that computes another next run knows that
the schedule has changed.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from typing import NamedTuple

from barrel_p2p.cluster.reminders.kinds import PARKED_MS, SCHEDULE, kind_of
from barrel_p2p.replication import hlc
from barrel_p2p.replication.entry import Entry
from barrel_p2p.replication.ormap import Change
from barrel_p2p.support.tables import remove_inner


class Span(NamedTuple):
    """The runs after ``since_ms`` are done, up to and including ``done_ms``."""

    since_ms: int
    done_ms: int
    entry: Entry

    @property
    def next_ms(self) -> int:
        """The run after ``done_ms``, by the timetable of the writer."""
        return int(self.entry.value[0]) - PARKED_MS

    def agrees_with(self, next_ms: int) -> bool:
        """Whether the writer may have planned this next run. For a late run, 0.2.0 stores the time of the write."""
        return next_ms == self.next_ms or next_ms < self.next_ms <= hlc.wall_ms(self.entry.stamp)


class Progress:
    """An index of the spans in the map."""

    def __init__(self, entries: Iterable[Entry]) -> None:
        self._spans: dict[str, dict[Hashable, Span]] = {}
        self.changed(Change(None, entry) for entry in entries)

    def spans(self, kind: str) -> list[Span]:
        """The spans of a schedule, the earliest first."""
        return sorted(self._spans.get(kind, {}).values(), key=lambda span: span.since_ms)

    def changed(self, changes: Iterable[Change]) -> None:
        for change in changes:
            old, new = change.old, change.new
            entry = new or old
            if entry is not None and (kind := kind_of(entry.key)) is not None and kind.startswith(SCHEDULE):
                times = (*entry.key[1:], new.value[1]) if new is not None and new.live else ()
                if len(times) == 2 and all(type(ms) is int and 0 <= ms < hlc.MAX_WALL_MS for ms in times):
                    self._spans.setdefault(kind, {})[entry.index] = Span(times[0], times[1], entry)
                elif entry.index in self._spans.get(kind, ()):
                    remove_inner(self._spans, kind, entry.index)
