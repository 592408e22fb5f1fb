"""Tells the callers of an entity that a reminder holds up its calls, so that their timeouts can name the reminder.

A caller can't ask once its call has timed out. So the nodes that know the pid hear of a slow run, and of its end.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.wire import REMINDING
from barrel_p2p.support.clock import Clock, Timers
from barrel_p2p.support.machine import EARLY
from barrel_p2p.term.types import Atom

SLOW_S: Final = 0.1  # Quicker runs cost no message. Few calls have a shorter timeout.


class _Run(Struct):
    key: Key
    name: str
    slow_at: float
    told: list[Atom] = []


class ReminderNotices:
    """The reminders of one kind that hold up their entities on this host.

    Args:
        readers: Returns the nodes that know the pid of a key.
    """

    def __init__(
        self, clock: Clock, send: Callable[[Atom, Any], None], readers: Callable[[Key], Iterable[Atom]]
    ) -> None:
        self._clock = clock
        self._send = send
        self._readers = readers
        self._young: dict[Hashable, _Run] = {}  # The oldest comes first.
        self.slow: dict[Hashable, _Run] = {}
        self._timers = Timers(clock)

    def close(self) -> None:
        self._timers.close()

    def begin(self, key: Key, name: str) -> None:
        self._young[key.id] = _Run(key, name, self._clock.now() + SLOW_S)
        self._timers.ensure("slow", SLOW_S, self._check)

    def end(self, key: Key) -> None:
        self._young.pop(key.id, None)
        run = self.slow.pop(key.id, None)
        for node in () if run is None else run.told:
            self._send(node, (REMINDING, key.term, ""))

    def tell(self, node: Atom, key: Key) -> None:
        """A node knows the pid of a key."""
        run = self.slow.get(key.id)
        if run is not None:
            if node not in run.told:
                run.told.append(node)
            self._send(node, (REMINDING, key.term, run.name))

    def _check(self) -> None:
        now = self._clock.now()
        for run in list(self._young.values()):
            if run.slow_at > now + EARLY:
                self._timers.start("slow", max(run.slow_at - now, SLOW_S / 4), self._check)
                return
            self.slow[run.key.id] = self._young.pop(run.key.id)
            for node in self._readers(run.key):
                self.tell(node, run.key)
