"""The two joins that a program causes without calling ``join``.

- A client that has only connected to a member joins at its first use of the cluster. A feature calls ``use`` if its
  operation also makes sense alone, and ``require`` if it doesn't.
- A short program may end before its node has a neighbour. Whatever has something to deliver then calls ``join_late``.
"""

from __future__ import annotations

import asyncio
import logging
from _thread import get_ident
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import Context
from typing import Final

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.errors import NotConnected
from barrel_p2p.membership.joining.status import JoinState, JoinStatus
from barrel_p2p.membership.service import Membership
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.support.repeat_log import OnceLog
from barrel_p2p.support.tasks import start_task
from barrel_p2p.support.waiting import raise_next_turn
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.membership")

FIRST_LEASES_S: Final = 5.0  # A new neighbour that answers sends the leases of all members well within this time.
LATE_JOIN_S: Final = 3.0  # A copy or a node that ends waits this long for the join.

Join = Callable[[Atom], Awaitable[None]]  # through a connected member


class OnDemand(PeerListener):
    def __init__(
        self, kernel: Kernel, overlay: Overlay, membership: Membership, status: JoinStatus, join: Join
    ) -> None:
        self._kernel = kernel
        self._overlay = overlay
        self._membership = membership
        self._status = status
        self._join = join
        self._may_join_by_use = kernel.is_client and not (kernel.options.contact_nodes or kernel.carrier.is_command)
        self._is_used = False
        self._joining: asyncio.Task[None] | None = None  # by use, until the client has the leases
        self._is_stopping = False
        self._stop_waits_until: float | None = None
        self._once = OnceLog(log)

    def stop(self) -> None:
        if self._joining is not None:
            self._joining.cancel()

    # --- the join of a client that has only connected -----------------------------------------------------------------

    def use(self) -> None:
        """The program uses a feature of the cluster. Any thread may call this."""
        if self._may_join_by_use and self._status.state is JoinState.STANDALONE:
            self._is_used = True
            if get_ident() == self._kernel.runtime.thread:
                self._join_if_connected()
            else:
                self._kernel.runtime.call_from_thread(self._join_if_connected)

    async def use_and_wait(self) -> None:
        """Like ``use``, and wait for the end of such a join."""
        self.use()
        if self._joining is not None:
            await asyncio.wait([self._joining])

    def require(self, consequence: str) -> None:
        """Like ``use``, but raise NotConnected if this node is a client that finds no cluster by that."""
        self.use()
        if self._status.is_standalone_client:
            raise self.no_cluster(consequence)

    async def require_and_wait(self, consequence: str) -> None:
        await self.use_and_wait()
        if self._status.is_standalone_client:
            await raise_next_turn(self.no_cluster(consequence))

    def no_cluster(self, consequence: str) -> NotConnected:
        text = f"{self._kernel.name} is a client in no cluster, so {consequence}"
        return NotConnected(f"{text}: give it contact_nodes, or await node.join(...) first")

    def peer_up(self, channel: Channel) -> None:
        self._join_if_connected()

    def _join_if_connected(self) -> None:
        status = self._status
        if not self._is_used or status.state is not JoinState.STANDALONE or status.is_stopped:
            return
        for member in self._membership.connected_members():
            if self._kernel.channels[member].is_python or not self._kernel.options.over_tcp:  # else it is stock Erlang
                self._set_joining(start_task(self._join_through(member), self._kernel.runtime.loop, context=Context()))
                return

    async def _join_through(self, member: Atom) -> None:
        try:
            await self._join(member)
            await self._status.wait(lambda: self._status.is_attached or not self._overlay.linked, FIRST_LEASES_S)
        except NotConnected as error:
            self._once.warning("%s can't join the cluster that it uses: %s", self._kernel.name, error)
        finally:
            self._set_joining(None)

    def _set_joining(self, task: asyncio.Task[None] | None) -> None:
        self._joining = task
        self._status.is_joining_by_use = task is not None
        self._status.review()

    # --- the join of a node that ends early ---------------------------------------------------------------------------

    def begin_stop(self) -> None:
        """From now on, all calls of ``join_late`` share one time limit."""
        self._is_stopping = True

    def late_join_time(self) -> float:
        """The seconds for which something that ends may still wait for the join."""
        now = self._kernel.now()
        if self._is_stopping and self._stop_waits_until is None:
            self._stop_waits_until = now + LATE_JOIN_S
        return LATE_JOIN_S if self._stop_waits_until is None else self._stop_waits_until - now

    async def join_late(self) -> bool:
        """Find a neighbour now, and return whether there is one. Another newcomer may take a neighbour away."""
        if self._status.awaits_cluster:
            with suppress(TimeoutError, NotConnected):
                async with self._kernel.timeout(self.late_join_time()):
                    await self.use_and_wait()
                    while self._status.awaits_cluster and not self._overlay.linked:
                        await self._overlay.join_contacts(LATE_JOIN_S)
        return bool(self._overlay.linked)
