"""What has gone wrong on a node lately, for ``barrel top`` and the dashboard."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Literal

from msgspec import Struct

from barrel_p2p.support.bounded import put_newest
from barrel_p2p.support.cuts import cut_name

MAX_INCIDENTS: Final = 100  # more than a snapshot has room for
MAX_SUBJECT: Final = 80  # characters
KEEP_S: Final = 300.0  # after the last occurrence: time for an operator to follow an alert

What = Literal["crashing", "restarting", "rejected", "calls fail"]


class Incident(Struct):
    """A problem that has occurred ``count`` times. ``detail`` describes the last time."""

    what: What
    subject: str
    detail: str
    since: float
    last: float
    count: int = 0
    method: str = ""
    until: float = 0.0  # when it is forgotten


class Incidents:
    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._incidents: dict[tuple[What, str, str], Incident] = {}

    def add(
        self, what: What, subject: str, detail: str, method: str = "", *, count: int = 1, lasts_s: float = 0
    ) -> None:
        """``lasts_s``: how long the problem may go on without another occurrence."""
        now = self._clock()
        subject = cut_name(subject, MAX_SUBJECT)
        incident = self._incidents.get((what, subject, method))
        if incident is None or now > incident.until:
            incident = Incident(what, subject, detail, since=now, last=now, method=method)
        incident.detail = detail
        incident.last = now
        incident.until = max(incident.until, now + lasts_s + KEEP_S)
        incident.count += count
        put_newest(self._incidents, (what, subject, method), incident, MAX_INCIDENTS)

    def recent(self) -> list[Incident]:
        now = self._clock()
        return [incident for incident in self._incidents.values() if now <= incident.until]
