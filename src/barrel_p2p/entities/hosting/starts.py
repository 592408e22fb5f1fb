"""Bounds the starts that are under way on a host, so that a backlog waits where it is cheap and can be refused.

A start counts while it fetches its state. The window grows while the store answers quickly, and shrinks while requests
queue there, as the window of TCP Vegas does. ``init`` doesn't count, because it may wait for other entities to start.
But while those calls queue, as for a pool of the program, further starts are refused.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable
from math import inf
from typing import Final

from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.record.meter import QueueMeter, WorkMeter

MIN_WINDOW: Final = 16  # Starts for which nobody waits never use more.
FIRST_WINDOW: Final = 64
MAX_WINDOW: Final = 512  # A host fetches the states of at most so many starting entities of a kind at once.
TARGET_S: Final = 0.25  # A fetch may take so long, or twice as long as the quickest fetch.
STUCK_S: Final = 0.5  # A fetch stops counting after so long, if later fetches overtake it.
MAX_MARGIN_S: Final = 1.0


class StartQueue:
    """The keys that may start. Those with waiting callers go first."""

    def __init__(self) -> None:
        self._awaited: OrderedDict[Hashable, Key] = OrderedDict()
        self._others: OrderedDict[Hashable, Key] = OrderedDict()
        self._fetching: OrderedDict[Hashable, float] = OrderedDict()  # Each has the time at which it began.
        self._window: float = FIRST_WINDOW
        self._quickest_s = inf  # since the host was last idle
        self._latest_s = 0.0
        self._moved_at = 0.0
        self._meter = QueueMeter(in_burst=0.75, standing=0.2)  # The call itself needs time too.
        self._in_init: dict[Hashable, float] = {}  # Each has the time at which it began.
        self._inits = WorkMeter(in_burst=0.75)

    def __len__(self) -> int:
        return len(self._awaited) + len(self._others)

    def add(self, key: Key, *, is_awaited: bool) -> None:
        """A key that waits already keeps its place."""
        if is_awaited:
            self._others.pop(key.id, None)
            self._awaited[key.id] = key
        elif key.id not in self._awaited:
            self._others[key.id] = key

    def take(self, now: float) -> Key | None:
        """Remove the next key, if there is room for it.

        The window may be full of partitions that are out of reach. The newest key then tries whether others work.
        """
        if self._awaited and len(self._fetching) < self._window:
            return self._awaited.popitem(last=False)[1]
        if self._others and len(self._fetching) < MIN_WINDOW:
            return self._others.popitem(last=False)[1]
        if self and now - self._moved_at >= STUCK_S and len(self._fetching) < 2 * MAX_WINDOW:
            return (self._awaited or self._others).popitem()[1]
        return None

    def begun(self, key: Key, now: float) -> None:
        if not self._fetching:
            self._quickest_s = inf
        self._fetching[key.id] = self._moved_at = now

    def fetched(self, key: Key, now: float) -> None:
        began = self._fetching.pop(key.id, None)
        if began is None:
            return
        self._moved_at, self._latest_s = now, now - began
        self._quickest_s = min(self._quickest_s, self._latest_s)
        self._meter.served(now, others_wait=bool(self._awaited))
        if self._latest_s > max(TARGET_S, 2 * self._quickest_s):
            self._window = max(MIN_WINDOW, self._window - 0.5)
        elif self._awaited:
            self._window = min(MAX_WINDOW, self._window + 0.5)
        stuck = now - max(STUCK_S, 2 * self._latest_s)
        while self._fetching and next(iter(self._fetching.values())) < stuck:
            self._fetching.popitem(last=False)

    def yield_to_network(self) -> None:
        """Questions arrive late. Fewer starts at once make the turns of the event loop shorter, so it reads more.

        Otherwise the backlog would stay in the network, where the calls of entities that have started wait behind it.
        """
        self._window = min(self._window, FIRST_WINDOW)

    def yield_to_calls(self) -> None:
        """Calls are refused, so starts are in vain. If even the quickest fetch has queued, nothing else shows that."""
        self._window = max(MIN_WINDOW, self._window / 2)

    def init_begun(self, key: Key, now: float) -> None:
        self._in_init[key.id] = now

    def init_done(self, key: Key, now: float) -> None:
        self._inits.served(now - self._in_init.pop(key.id, now), len(self._in_init), now)

    def given_up(self, key: Key) -> None:
        self._fetching.pop(key.id, None)
        self._in_init.pop(key.id, None)

    def refuses(self, timeout: float, now: float) -> bool:
        """Whether a further key would wait too long for a caller with this timeout."""
        is_behind = self._meter.refuses(timeout, len(self._awaited), now)
        return is_behind or self._inits.refuses(timeout, len(self._in_init), now)

    def margin_s(self, now: float) -> float:
        """While the queue stands, a start is in vain if its callers have less time left. They also need an answer."""
        return min(3 * self._latest_s, MAX_MARGIN_S) if self._meter.is_standing(now) else 0.0
