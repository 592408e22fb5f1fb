"""Keeps the messages that a program sends while its node first joins, because the node knows no receiver yet."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Hashable
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.process.backpressure.gates import Gate
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.repeat_log import OnceLog
from barrel_p2p.support.tables import add_count
from barrel_p2p.support.waiting import wait_until

log = logging.getLogger("barrel_p2p.membership")

KEEP_S: Final = 10.0  # as long as a client waits for its contacts
STOP_S: Final = 3.0  # A stop waits this long for the join, as it does for the writes to maps.
OVERHEAD_BYTES: Final = 400  # of the objects around a message
_ALL_NODES: Final = object()  # the destination of broadcasts


class _Kept(Struct, frozen=True):
    destination: Hashable
    send: Callable[..., object]
    on_drop: Callable[[], object] | None
    size: int
    expires_at: float


class Backlog:
    """The messages leave in their order when their destination is released. Those that wait for ``KEEP_S`` are dropped.

    Attributes:
        is_joining: Whether the node still looks for its cluster, or copies its services. The node sets it.
        gate: Closed while the messages take a quarter of ``send_hard_limit``. At half of it, the oldest are dropped.
    """

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self.is_joining: Callable[[], bool] = lambda: False
        self.gate: Final = Gate()
        self._high_water = context.options.send_hard_limit // 4
        self._kept: deque[_Kept] = deque()
        self._counts: dict[Hashable, int] = {}  # by destination
        self._bytes = 0
        self._progress = context.runtime.may_be_ready
        self._timers = Timers(context)
        self._once = OnceLog(log)
        self._has_released_broadcasts = False

    def __bool__(self) -> bool:
        return bool(self._kept)

    def __contains__(self, destination: Hashable) -> bool:
        return destination in self._counts

    def keep(
        self, destination: Hashable, send: Callable[..., object], size: int, on_drop: Callable[[], object] | None = None
    ) -> None:
        """Keep a message of about ``size`` bytes, which nobody changes any more."""
        kept = _Kept(destination, send, on_drop, size + OVERHEAD_BYTES, self._context.now() + KEEP_S)
        while self._kept and self._bytes + kept.size > 2 * self._high_water:
            self._drop_oldest("they take half of send_hard_limit")
        self._kept.append(kept)
        add_count(self._counts, destination, 1)
        self._bytes += kept.size
        self.gate.closed |= self._bytes >= self._high_water
        self._timers.ensure("expiry", KEEP_S, self._expire)

    def release(self, destination: Hashable, *arguments: Any) -> None:
        """Call ``send(*arguments)`` for each message to a destination."""
        if destination not in self._counts:
            return
        leaving = [kept for kept in self._kept if kept.destination == destination]
        self._kept = deque(kept for kept in self._kept if kept.destination != destination)
        for kept in leaving:
            self._forget(kept)
        for kept in leaving:
            kept.send(*arguments)

    @property
    def keeps_broadcasts(self) -> bool:
        """One neighbour is enough for them. Nodes that appear moments later get them from the history."""
        return not self._has_released_broadcasts and self.is_joining()

    def keep_broadcast(
        self, send: Callable[[], object], size: int, on_drop: Callable[[], object] | None = None
    ) -> None:
        self.keep(_ALL_NODES, send, size, on_drop)

    def release_broadcasts(self) -> None:
        """The node has a neighbour, or has stopped looking for one."""
        self._has_released_broadcasts = True
        self.release(_ALL_NODES)

    async def drain(self) -> None:
        """A script may start its node, send, and stop it at once."""
        await wait_until(lambda: not (self._kept and self.is_joining()), self._progress, STOP_S)

    def stop(self) -> None:
        self._timers.close()
        while self._kept:
            self._drop_oldest("it stops")

    def _expire(self) -> None:
        while self._kept and self._kept[0].expires_at <= self._context.now():
            self._drop_oldest(f"they have waited for {KEEP_S:g} s")
        if self._kept:
            self._timers.start_at("expiry", self._kept[0].expires_at, self._expire)

    def _drop_oldest(self, why: str) -> None:
        kept = self._kept.popleft()
        self._forget(kept)
        if kept.on_drop is not None:
            kept.on_drop()
        if self.is_joining():  # Otherwise the cluster has no such service, which is no error for a cast.
            text = "%s has not joined its cluster, and drops messages for other nodes, because %s. Check contact_nodes"
            self._once.warning(text, self._context.name, why, cause=why)

    def _forget(self, kept: _Kept) -> None:
        add_count(self._counts, kept.destination, -1)
        self._bytes -= kept.size
        if self.gate.closed and self._bytes < self._high_water:
            self.gate.open()
        if not self._kept:
            self._progress.set()
