"""Bounds the starts that are under way on a host, so that a backlog waits where it is cheap and can be refused.

The host reports the steps of a start in this order. ``ended`` may follow any step from ``begun`` on::

    add --waits--> take, begun --fetches its state--> fetched, init_begun --runs init--> ended

The *window* limits the starts that fetch. It grows while the store answers quickly, and shrinks while requests queue
there, as the window of TCP Vegas does. ``init`` doesn't count, because it may wait for other entities to start. But if
the ``init`` calls queue for something, such as the program's database connections, ``rejects`` refuses further starts.

A calling node limits its calls in flight (``overload/limiter.py``), but that can't replace this window. A first call
needs the store twice, and the fetches of later calls would queue in front of its save. Casts and hand-overs pass no
limit at all.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable
from math import inf
from typing import Final

from msgspec import Struct

from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.overload.estimator import ANY_METHOD, Estimator, InFlight

MIN_WINDOW: Final = 16  # The smallest window, and the limit for starts that no caller waits for.
FIRST_WINDOW: Final = 64
MAX_WINDOW: Final = 512  # The largest window: the number of states of one kind that a host fetches concurrently.
TARGET_S: Final = 0.25  # The window shrinks if a fetch exceeds both this time and twice the quickest fetch.
STUCK_S: Final = 0.5  # The minimum age at which an overtaken fetch stops counting against the window.


class _Queued(Struct, gc=False):
    key: Key
    since: float


class StartQueue:
    """The keys that may start. Those with waiting callers go first."""

    def __init__(self) -> None:
        self._awaited: OrderedDict[Hashable, _Queued] = OrderedDict()
        self._others: OrderedDict[Hashable, _Queued] = OrderedDict()
        self._fetching: OrderedDict[Hashable, float] = OrderedDict()  # Each has the time at which it began.
        self._window: float = FIRST_WINDOW
        self._quickest_s = inf  # since the host was last idle
        self._latest_s = 0.0
        self._last_progress_at = 0.0
        self._estimator = Estimator()
        self._in_init: dict[Hashable, float] = {}  # Each has the time at which it began.
        self._inits = InFlight()

    def __len__(self) -> int:
        return len(self._awaited) + len(self._others)

    def add(self, key: Key, now: float, *, is_awaited: bool) -> None:
        """A key that waits already keeps its place."""
        if is_awaited:
            self._others.pop(key.id, None)
            self._awaited.setdefault(key.id, _Queued(key, now))
        elif key.id not in self._awaited:
            self._others[key.id] = _Queued(key, now)

    def take(self, now: float) -> Key | None:
        """Remove the next key, if there is room for it.

        The window may be full of partitions that are out of reach. The newest key then tries whether others work.
        """
        if self._awaited and len(self._fetching) < self._window:
            _, queued = self._awaited.popitem(last=False)
        elif self._others and len(self._fetching) < MIN_WINDOW:
            _, queued = self._others.popitem(last=False)
        elif self and now - self._last_progress_at >= STUCK_S and len(self._fetching) < 2 * MAX_WINDOW:
            _, queued = (self._awaited or self._others).popitem()
        else:
            return None
        return queued.key

    def begun(self, key: Key, now: float) -> None:
        if not self._fetching:
            self._quickest_s = inf
            self._estimator.resume(now)
        self._fetching[key.id] = now
        self._last_progress_at = now

    def fetched(self, key: Key, now: float) -> None:
        began = self._fetching.pop(key.id, None)
        if began is None:
            return
        self._last_progress_at = now
        self._latest_s = now - began
        self._quickest_s = min(self._quickest_s, self._latest_s)
        self._estimator.served(now)
        if self._latest_s > max(TARGET_S, 2 * self._quickest_s):
            self._window = max(MIN_WINDOW, self._window - 0.5)
        elif self._awaited:
            self._window = min(MAX_WINDOW, self._window + 0.5)
        # Fetches that this one has overtaken by far are stuck. They go on, but leave the window to others.
        stuck = now - max(STUCK_S, 2 * self._latest_s)
        while self._fetching and next(iter(self._fetching.values())) < stuck:
            self._fetching.popitem(last=False)

    def init_begun(self, key: Key, now: float) -> None:
        self._in_init[key.id] = now
        self._inits.enter(now)

    def ended(self, key: Key, now: float, *, is_running: bool = False) -> None:
        self._fetching.pop(key.id, None)
        if key.id in self._in_init:
            self._inits.leave(self._in_init.pop(key.id), now, is_served=is_running)

    def delay_s(self, now: float) -> float:
        """For how long the first awaited key has waited. It is 0 in an outage, when no fetch ends."""
        if not self._awaited or not self._estimator.has_moved(max(STUCK_S, 2 * self._latest_s), now):
            return 0.0
        return now - next(iter(self._awaited.values())).since

    def rejects(self, timeout: float, now: float) -> bool:
        """Whether a further key would start too late for a caller with this timeout."""
        ahead = {ANY_METHOD: len(self._awaited) + len(self._fetching)}
        if self._awaited and self._estimator.rejects(ahead, timeout, now, delay=self.delay_s(now)):
            return True
        return self._inits.rejects(timeout, now)

    def margin_s(self, now: float) -> float:
        """In an overload, a start is in vain if its callers have less time left: for a fetch, and for a save."""
        margin = self._estimator.margin_s(now)
        if not margin:
            return 0.0
        return margin + 2 * self._latest_s
