"""Finds out whether the direct path to a node answers.

A path is *silent* if nothing arrives for ``PROBE_S`` after a ping. The peer's event loop answers the ping, so a node
that hangs is silent although its connection stays open. Any message counts as an answer, so a slow path isn't silent.
But a path that is broken in one direction still brings messages. So after ``PONG_S``, only the pong counts. Pings and
pongs pass other messages::

    ping  pong

Only paths that somebody waits for are checked, so an idle cluster sends no pings.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.channel import Channel, Urgency
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.tables import add_count
from barrel_p2p.support.tasks import Tasks, cancel_and_wait
from barrel_p2p.term.types import Atom

NAME: Final = Atom(Feature.PATH_CHECKS.value)
PING: Final = Atom("ping")
PONG: Final = Atom("pong")

CHECK_AFTER_S: Final = 0.5  # How long a service waits before its path is checked. Most answers come much sooner.
PROBE_S: Final = 1.5  # The timeout of a ping: five round trips around the world.
PONG_S: Final = 10.0  # The default lease. A path that takes longer is of no use for heartbeats either.
TICK_BYTES: Final = 16  # So few bytes aren't a message. Over TCP, a thread sends ticks for a node that hangs.


class _Reading(Struct, frozen=True):
    """How many bytes a channel had brought at some time."""

    channel: Channel | None
    arrived: int
    at: float


class PathChecks:
    """Pings the peers that somebody waits for.

    ``report(peer, answers)`` gets the result of each check, and hears when a silent path answers again.
    """

    def __init__(self, context: ServiceContext, report: Callable[[Atom, bool], None]) -> None:
        self._context = context
        self._report = report
        self._probes = Timers(context)  # by peer
        self._delays = Timers(context)  # by peer
        self._waiters: dict[Atom, int] = {}  # until the last wait ends
        # An entry stays until the check ends.
        self._silent: dict[Atom, _Reading] = {}  # of connected peers. Their pings are still under way.
        # An entry stays until a pong comes, or the channel closes.
        self._pinged_at: dict[Atom, float] = {}  # the first ping since the last pong
        self._calls = Tasks(context.runtime.loop)
        self._is_stopped = False
        context.serve(NAME, self._received)

    def check(self, peer: Atom) -> None:
        """Ping a peer, or dial it. The result goes into its record."""
        if peer in self._probes or peer in self._silent or peer == self._context.name or self._is_stopped:
            return
        reading = self._read(peer)
        self._probes.start(peer, PROBE_S, self._conclude, peer, reading)
        if reading.channel is None:
            self._context.dial(peer, NAME)
        elif reading.channel.is_python:
            self._ping(peer)
        else:
            self._calls.start(self._context.ping(peer, PROBE_S))

    @contextmanager
    def waiting_for(self, peer: Atom) -> Iterator[None]:
        """Keep the record of a peer's path up to date for as long as the block waits."""
        add_count(self._waiters, peer, 1)
        self._delays.ensure(peer, CHECK_AFTER_S, self._check_awaited, peer)
        try:
            yield
        finally:
            add_count(self._waiters, peer, -1)
            if peer not in self._waiters:
                self._delays.cancel(peer)

    def heard(self, peer: Atom) -> None:
        """A message of a peer has arrived."""
        is_checked = peer in self._silent or peer in self._probes
        if is_checked and not self._is_pong_overdue(peer):
            self._end_check(peer)
            self._report(peer, True)

    def forget(self, peer: Atom) -> None:
        """End the check of a peer whose channel has come or gone. Its record says the rest."""
        self._pinged_at.pop(peer, None)
        self._end_check(peer)

    def review(self) -> None:
        """Look for any other message on the silent paths."""
        for peer, before in list(self._silent.items()):
            self._silent[peer] = self._read(peer)
            if self._has_answered(peer, before):
                self.heard(peer)

    async def stop(self) -> None:
        self._is_stopped = True
        self._probes.close()
        self._delays.close()
        await cancel_and_wait(*self._calls)

    def _ping(self, peer: Atom) -> None:
        self._pinged_at.setdefault(peer, self._context.now())
        self._context.send(peer, NAME, PING, urgency=Urgency.ALWAYS)

    def _is_pong_overdue(self, peer: Atom) -> bool:
        return peer in self._pinged_at and self._context.now() - self._pinged_at[peer] > PONG_S

    def _end_check(self, peer: Atom) -> None:
        self._silent.pop(peer, None)
        self._probes.cancel(peer)

    def _received(self, channel: Channel, term: Any) -> None:
        if isinstance(term, Atom) and term == PONG:
            self._pinged_at.pop(channel.name, None)
        self.heard(channel.name)
        if isinstance(term, Atom) and term == PING:
            self._context.send(channel.name, NAME, PONG, urgency=Urgency.ALWAYS)

    def _check_awaited(self, peer: Atom) -> None:
        self._delays.start(peer, CHECK_AFTER_S, self._check_awaited, peer)
        self.check(peer)

    def _conclude(self, peer: Atom, before: _Reading) -> None:
        if self._has_answered(peer, before):
            self._report(peer, True)
        elif self._context.now() - before.at > PROBE_S + CHECK_AFTER_S:
            self.check(peer)  # this node has paused, so the fault may be its own
        else:
            if before.channel is not None:
                self._silent[peer] = self._read(peer)
            self._report(peer, False)

    def _read(self, peer: Atom) -> _Reading:
        channel = self._context.find_channel(peer)
        arrived = 0 if channel is None else channel.connection.arrived
        return _Reading(channel, arrived, self._context.now())

    def _has_answered(self, peer: Atom, before: _Reading) -> bool:
        """Silence proves nothing while this node doesn't read."""
        if before.channel is None:
            return False
        connection = before.channel.connection
        if not connection.is_reading:
            return True
        return connection.arrived - before.arrived > TICK_BYTES and not self._is_pong_overdue(peer)
