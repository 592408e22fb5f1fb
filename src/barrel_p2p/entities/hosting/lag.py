"""Measures how long calls take to reach a host whose event loop can't keep up.

Such calls wait in the network and in the buffers of both nodes, where no deadline runs. So the host pings each node
that calls often. The pong takes the same way as the calls. So a call that arrives before the pong is older than that
pong. Its round trip takes at least as long as the ping has been unanswered. No clocks are compared.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf
from typing import Any, Final

from msgspec import Struct, field

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.wire import PING
from barrel_p2p.term.types import Atom

PING_S: Final = 0.25  # A node is pinged at most so often,
BUSY_CALLS: Final = 8  # and only after so many calls within ``BUSY_S``.
BUSY_S: Final = 1.0
MAX_PINGS: Final = 256  # So many unanswered pings are remembered, which covers a minute.
BURST_SHARE: Final = 0.75  # Refusals begin when calls have used up this share of their timeouts.
LAG_SHARE: Final = 0.25  # They go on while the lag is above this share.


class _Caller(Struct):
    since: float
    calls: int = 0
    number: int = 0  # of the last ping
    pings: deque[float] = field(default_factory=lambda: deque(maxlen=MAX_PINGS))  # the times of unanswered ones
    refused_at: float = -inf
    round_trip_s: float = 0.0  # as the transport measures it, without the queues of the nodes


class CallerLags:
    """The lag of each other node that calls the entities of one kind."""

    def __init__(self, context: ServiceContext, send: Callable[[Atom, Any], None]) -> None:
        self._context = context
        self._send = send
        self._callers: dict[Atom, _Caller] = {}

    def arrived(self, node: Atom, now: float, calls: int = 1) -> float:
        """Note calls or questions of a node. Return for how many seconds they have been under way, at least."""
        caller = self._callers.get(node)
        if caller is None:
            if node == self._context.name or self._context.channel(node) is None:
                return 0.0
            caller = self._callers[node] = _Caller(now)
        caller.calls += calls
        if now - caller.since >= (PING_S if caller.calls >= BUSY_CALLS else BUSY_S):
            if caller.calls >= BUSY_CALLS or caller.pings:
                caller.number += 1
                caller.pings.append(now)
                self._send(node, (PING, caller.number))
                if (channel := self._context.channel(node)) is not None:
                    caller.round_trip_s = channel.connection.stats().get("rtt_us", 0) / 1e6
            caller.since, caller.calls = now, 0
        # One late pong may be due to a pause of the caller or of the network.
        return now - caller.pings[1] if len(caller.pings) > 1 else 0.0

    def delay_s(self, node: Atom, lag: float) -> float:
        """The part of a lag that calls have spent in queues."""
        return max(0.0, lag - self._callers[node].round_trip_s) if lag else 0.0

    def refuses(self, node: Atom, lag: float, timeout: float, now: float) -> bool:
        """Whether a call has been under way for too long. ``lag`` is the result of ``arrived``."""
        if not lag:
            return False
        caller = self._callers[node]
        if lag <= timeout * (LAG_SHARE if now - caller.refused_at < timeout * LAG_SHARE else BURST_SHARE):
            return False
        caller.refused_at = now
        return True

    def answered(self, node: Atom, number: int) -> None:
        caller = self._callers.get(node)
        while caller is not None and caller.pings and caller.number - len(caller.pings) < number:
            caller.pings.popleft()

    def forget(self, node: Atom) -> None:
        self._callers.pop(node, None)
