"""The probes of ``overload.limiter``. Each takes the way of the calls before it, and causes no work at its end.

The probe of a key goes through its mailbox. It is an atomic call of no method.

The probe of a host is a ping, which passes the network and both event loops. The host delays its pong while calls wait
for its store. If the number is odd, the host adds the delay of its starts.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.atomic.wire import NOT_ATOMIC
from barrel_p2p.entities.overload.estimator import SAMPLE_S, InFlight
from barrel_p2p.entities.request import ATOMIC
from barrel_p2p.entities.wire import PING, PONG
from barrel_p2p.errors import BarrelError, Refused
from barrel_p2p.process.call import GEN_CALL, gen_call
from barrel_p2p.process.reasons import is_word
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.machine import EARLY
from barrel_p2p.support.tables import PendingRequests, remove_inner
from barrel_p2p.support.waiting import wait_until
from barrel_p2p.term.types import Atom, Pid

PROBE: Final = Atom("$probe")
TIMEOUT_S: Final = 5.0  # After this time, a probe counts as lost, and the next one follows.

BEHIND_STARTS: Final = 1  # This bit of a ping's number says that its calls need a start.


class Probes:
    """Sends the probes of this node.

    Each method returns whether the calls that were sent before it have left the queues of their target.
    """

    def __init__(self, context: ServiceContext, send: Callable[[str, Atom, Any], None]) -> None:
        self._context = context
        self._send = send
        self._pongs = PendingRequests[Atom, asyncio.Event]()

    async def of_key(self, pid: Pid | None) -> bool:
        try:
            if pid is not None:
                await gen_call(GEN_CALL, pid, (ATOMIC, PROBE, PROBE), TIMEOUT_S, self._context.runtime)
        except BarrelError as error:
            return isinstance(error, Refused) and is_word(error.reason, NOT_ATOMIC)
        return False

    async def of_host(self, kind: str, host: Atom | None, starts: bool) -> bool:
        if host is None or (host != self._context.name and self._context.channel(host) is None):
            return True  # The calls wait for a host, and not in its queues.
        pong = asyncio.Event()
        serial = self._pongs.add(host, pong)
        flag = BEHIND_STARTS if starts else 0
        try:
            self._send(kind, host, (PING, serial << 1 | flag))
            return await wait_until(pong.is_set, pong, TIMEOUT_S)
        finally:
            remove_inner(self._pongs, host, serial)

    def answered(self, host: Atom, number: int) -> None:
        if (pong := self._pongs.to(host).get(number >> 1)) is not None:
            pong.set()


class Pongs:
    """Answers the pings for one host. A pong waits for twice the present delay, so that it overtakes no queued call."""

    def __init__(
        self,
        context: ServiceContext,
        send: Callable[[Atom, Any], None],
        store: InFlight,
        start_delay_s: Callable[[float], float],
    ) -> None:
        self._context = context
        self._send = send
        self._store = store
        self._start_delay_s = start_delay_s
        self._timers = Timers(context)

    def answer(self, peer: Atom, number: int) -> None:
        self._check_in(0, peer, number, self._context.now())

    def close(self) -> None:
        self._timers.close()

    def _check_in(self, seconds: float, peer: Atom, number: int, since: float) -> None:
        timer = (peer, number & BEHIND_STARTS)  # A new ping of a throttle replaces the previous one.
        self._timers.start(timer, seconds, self._check, peer, number, since)

    def _check(self, peer: Atom, number: int, since: float) -> None:
        now = self._context.now()
        delay_s = self._store.latency_s
        if number & BEHIND_STARTS:
            delay_s += self._start_delay_s(now)
        left_s = since - now + 2 * delay_s
        if left_s > EARLY:
            self._check_in(min(left_s, SAMPLE_S), peer, number, since)  # The delay may change meanwhile.
        else:
            self._send(peer, (PONG, number))
