"""Keeps the messages of a program whose receivers its node doesn't know yet.

A broadcast waits for the node's first neighbour. A cast to a name waits until the node knows a process of that name.
While the node joins, the messages hold their senders back at a bound, and a stop waits for them. Later, a cast to an
absent service holds nobody up, because a missing server is no error for a cast.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Callable, Hashable
from contextlib import suppress
from contextvars import copy_context
from itertools import count
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.distribution.context import NodeService, ServiceContext
from barrel_p2p.errors import DecodeError, EncodeError, NoProc, NotConnected
from barrel_p2p.membership.joining.on_demand import OnDemand
from barrel_p2p.membership.joining.status import JoinState, JoinStatus
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.process.backpressure.gates import Gate
from barrel_p2p.process.names import ServerName
from barrel_p2p.process.process import Process
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.repeat_log import OnceLog
from barrel_p2p.support.shown import Shown, shown
from barrel_p2p.support.tables import remove_inner
from barrel_p2p.support.waiting import wait_until
from barrel_p2p.term.types import Pid

log = logging.getLogger("barrel_p2p.membership")

KEEP_S: Final = 10.0  # as long as a client waits for its contacts
REPORT_S: Final = 60.0  # between two warnings that count the casts to absent services
OVERHEAD_BYTES: Final = 400  # of the objects around a message
_ALL_NODES: Final = object()  # the destination of broadcasts

OnEnd = Callable[[bool], object]  # It gets whether the message has left.


class _Kept(Struct, frozen=True):
    destination: Hashable
    to: ServerName | None
    send: Callable[..., object]
    on_end: OnEnd | None
    size: int
    expires_at: float


class EarlyMessages(NodeService):
    """The messages that wait until their receivers are known.

    The messages leave in their order when their destination is released. Those that wait for ``KEEP_S`` are dropped.

    Attributes:
        gate: Closed while the node joins, and the messages take a quarter of ``send_hard_limit``. At half of that
            limit, the oldest are dropped.
    """

    def __init__(self, context: ServiceContext, overlay: Overlay, status: JoinStatus, on_demand: OnDemand) -> None:
        self._context = context
        self._overlay = overlay
        self.status: Final = status
        self.on_demand: Final = on_demand
        self.gate: Final = Gate()
        self._high_water = context.options.send_hard_limit // 4
        self._numbers = count()
        # The entries of these two stay until their message leaves or is dropped.
        self._kept: OrderedDict[int, _Kept] = OrderedDict()
        self._by_destination: dict[Hashable, dict[int, None]] = {}
        self._bytes = 0
        self._lookups: set[asyncio.Task[None]] = set()  # until each is done
        self._progress = asyncio.Event()
        self._timers = Timers(context)
        self._once = OnceLog(log)
        self._lost_before_join = 0
        self._unreported = 0  # dropped casts to absent services
        self._last_absent: ServerName | None = None
        status.watch(self._status_changed)

    def __bool__(self) -> bool:
        return bool(self._kept)

    def __contains__(self, destination: Hashable) -> bool:
        return destination in self._by_destination

    @property
    def is_joining(self) -> bool:
        """Whether the node looks for its cluster, or for the names that the cluster has."""
        return self.status.state is JoinState.JOINING or bool(self._lookups)

    def wait_for(self, lookup: asyncio.Task[None]) -> None:
        """The node counts as joining until this task, which gets names from its cluster, is done."""
        self._lookups.add(lookup)
        lookup.add_done_callback(self._lookups.discard)
        lookup.add_done_callback(lambda _: self._review())

    # --- broadcasts ---------------------------------------------------------------------------------------------------

    @property
    def keeps_broadcasts(self) -> bool:
        """One neighbour is enough for them. Nodes that appear moments later get them from the history."""
        if self.status.state is not JoinState.JOINING:
            return False
        return _ALL_NODES in self._by_destination or not self.status.has_had_neighbour

    def keep_broadcast(self, send: Callable[[], object], size: int, on_end: OnEnd | None = None) -> None:
        self._keep(_ALL_NODES, None, send, size, on_end)

    def use_cluster(self) -> None:
        self.on_demand.use()

    def require_cluster(self) -> None:
        """Raise NotConnected if no other node could get a broadcast of this client."""
        self.on_demand.require("nobody would get its message")

    # --- casts --------------------------------------------------------------------------------------------------------

    def keep_cast(
        self, destination: Hashable, to: ServerName, sender: Process | None, message: Any, on_end: OnEnd | None = None
    ) -> None:
        """Keep a cast until ``release(destination, pid)``. Raises EncodeError if it can't be sent."""
        packed = self._context.codec.encode(message)
        context = copy_context()  # with the sender's trace
        self._keep(destination, to, lambda pid: context.run(self._send_cast, to, packed, pid), len(packed), on_end)
        if sender is not None and self.gate.closed:
            sender.suspend(self.gate)

    def _send_cast(self, to: ServerName, packed: bytes, pid: Pid | None) -> None:
        try:
            with suppress(NoProc):
                self._context.runtime.send_here(None, pid or to, self._context.codec.decode(packed))
        except (DecodeError, EncodeError) as error:
            log.error("a cast to %s, which has waited for its server, is lost: %s", Shown(to), error)

    # --- keeping and releasing ----------------------------------------------------------------------------------------

    def _keep(
        self, destination: Hashable, to: ServerName | None, send: Callable[..., object], size: int, on_end: OnEnd | None
    ) -> None:
        kept = _Kept(destination, to, send, on_end, size + OVERHEAD_BYTES, self._context.now() + KEEP_S)
        while self._kept and self._bytes + kept.size > 2 * self._high_water:
            self._drop(next(iter(self._kept)), "they take half of send_hard_limit")
        number = next(self._numbers)
        self._kept[number] = kept
        self._by_destination.setdefault(destination, {})[number] = None
        self._bytes += kept.size
        self.gate.closed |= self._bytes >= self._high_water and self.is_joining
        self._timers.ensure("expiry", KEEP_S, self._expire)

    def release(self, destination: Hashable, *arguments: Any) -> None:
        """Send the messages to a destination. For casts, ``arguments`` is the pid of the receiver."""
        leaving = [self._take(number) for number in list(self._by_destination.get(destination, ()))]
        for kept in leaving:
            if kept.on_end is not None:
                kept.on_end(True)
        for kept in leaving:
            kept.send(*arguments)

    def give_up(self, destination: Hashable) -> None:
        """Drop the messages to a destination that the cluster doesn't have."""
        for number in list(self._by_destination.get(destination, ())):
            self._drop(number, "nobody has their name")

    def _status_changed(self) -> None:
        if self._overlay.linked or self.status.state is not JoinState.JOINING:
            if self.status.is_standalone_client:
                self.give_up(_ALL_NODES)
            self.release(_ALL_NODES)
        self._context.call_soon(self._review)  # Another watcher may begin a lookup first.

    def _review(self) -> None:
        if self.gate.closed and (self._bytes < self._high_water or not self.is_joining):
            self.gate.open()
        self._progress.set()

    def _expire(self) -> None:
        while self._kept:
            number, oldest = next(iter(self._kept.items()))
            if oldest.expires_at > self._context.now():
                self._timers.start_at("expiry", oldest.expires_at, self._expire)
                return
            self._drop(number, f"they have waited for {KEEP_S:g} s")

    def _take(self, number: int) -> _Kept:
        kept = self._kept.pop(number)
        remove_inner(self._by_destination, kept.destination, number)
        self._bytes -= kept.size
        self._review()
        return kept

    # --- losses -------------------------------------------------------------------------------------------------------

    def _drop(self, number: int, why: str) -> None:
        kept = self._take(number)
        if kept.on_end is not None:
            kept.on_end(False)
        if (
            kept.to is None
            or (self.status.awaits_cluster and not self.status.has_had_neighbour)
            or self.status.is_standalone_client
        ):
            self._lost_before_join += 1
            text = "%s has not joined its cluster, and drops messages for other nodes, because %s. Check contact_nodes"
            self._once.warning(text, self._context.name, why, cause=why)
        else:
            self._unreported += 1
            self._last_absent = kept.to
            if "report" not in self._timers:
                self._timers.start("report", 0, self._report)

    def _report(self) -> None:
        if self._unreported:
            text = "%s has dropped casts that found no server within %g s or before its stop: %d, the last one to %s"
            log.warning(text, self._context.name, KEEP_S, self._unreported, shown(self._last_absent))
            self._unreported = 0
            self._timers.start("report", REPORT_S, self._report)

    def take_loss(self) -> NotConnected | None:
        """The error for the end of a node that has looked for its cluster in vain, and has dropped kept messages."""
        lost, self._lost_before_join = self._lost_before_join, 0
        if not lost or self.status.has_had_neighbour or not self.status.awaits_cluster:
            return None
        text = f"{self._context.name} has never joined its cluster, and has dropped messages for other nodes ({lost})"
        return NotConnected(f"{text}: {self._overlay.failures()}. Check contact_nodes")

    # --- stopping -----------------------------------------------------------------------------------------------------

    async def drain(self) -> None:
        """A script may start its node, send, and stop it at once."""
        if self._kept and self.is_joining:
            await self.on_demand.join_late()
            timeout = self.on_demand.late_join_time()
            await wait_until(lambda: not (self._kept and self.is_joining), self._progress, timeout)

    def stop(self) -> None:
        while self._kept:
            self._drop(next(iter(self._kept)), "it stops")
        self._report()
        self._timers.close()
