"""Whether a node is in its cluster. Every feature asks here, and none keeps an answer of its own.

A *send* is a message whose receivers only the cluster knows: a publish, a broadcast, or a cast to a service. A *write*
changes replicated state. A *lock* also stands for a global name and a leadership.

==============  ======================  ==========================  ================================================
state           a send                  a write                     a lock
==============  ======================  ==========================  ================================================
``STANDALONE``  A member delivers it    A member's copy is the      A member grants it. A client raises
                locally. A client       only one. A client's end    ``NotConnected``.
                raises.                 raises.
``JOINING``     It is kept for ten      It stays in the copy, and   It waits until the node knows a member.
                seconds.                spreads after the join.
``JOINED``      It leaves at once.      It spreads at once.         The members are asked.
``ISOLATED``    It waits for the        As in ``JOINING``.          It waits for a member.
                receivers that it
                knew when it was cut
                off.
``LEFT``        It stays on this node.  It stays in the copy.       The connected members are asked.
==============  ======================  ==========================  ================================================

A node with contacts begins as ``JOINING``, and any other as ``STANDALONE``. A member that is one of its own contacts
may be the first of its cluster, so it becomes ``STANDALONE`` if no other contact runs. A client that has only connected
to a member begins to join at its first use of the cluster. Only a client can be ``ISOLATED``: a member that loses all
others stays ``JOINED``, because the last survivor must go on with its work.

A feature calls one of these when its program needs the cluster:

==============================  ======================================================================================
``use``                         if the operation also makes sense alone. It lets such a client begin its join.
``require``                     if it doesn't. It raises for a client that has nobody to join through.
``use_and_wait`` and            in a coroutine, which then also waits for that join.
``require_and_wait``
``settled``                     before it takes a missing name or lock for absent. It waits while the node searches.
``wait_to_ask``                 before it takes a lock. Otherwise a node that only fails to join would grant itself
                                what its cluster has granted to another node.
==============================  ======================================================================================
"""

from __future__ import annotations

import asyncio
import logging
from _thread import get_ident
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import Context
from enum import Enum, auto
from typing import Final

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.errors import NotConnected
from barrel_p2p.membership.joining.machine import GRACE, Joining
from barrel_p2p.membership.service import Membership
from barrel_p2p.overlay.hyparview.events import Left, Notification, PeerDown, PeerUp
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.support.repeat_log import OnceLog
from barrel_p2p.support.tasks import start_task
from barrel_p2p.support.waiting import raise_next_turn, wait_until
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.membership")

SETTLE_S: Final = 2 * GRACE  # A node whose contacts answer has joined by then.
FIRST_LEASES_S: Final = 5.0  # A new neighbour that answers sends the leases of all members well within this time.
LATE_JOIN_S: Final = 3.0  # A copy or a node that ends waits this long for the join.
NO_EXCLUSION: Final = "nothing would keep others from the same lock, name or leadership"


class JoinState(Enum):
    STANDALONE = auto()  # It has no cluster, and looks for none.
    JOINING = auto()  # It looks for its cluster.
    JOINED = auto()
    ISOLATED = auto()  # It is a client that has lost its last neighbour, and looks for another one.
    LEFT = auto()  # Its program has called ``leave``.


class JoinStatus(PeerListener):
    """The state of one node, with one wait and one list of watchers.

    Args:
        search: The search of a member for its contacts.
        join: Joins a cluster through a connected member.

    Attributes:
        is_attached: Whether the node knows a member, or has found that there is none. It may grant locks from then
            on, even while it is still ``JOINING`` its other contacts. A connected Erlang node counts as a member,
            because stock Erlang has no membership. A member stays attached.
        has_contacts: Whether ``contact_nodes`` names another node.
        has_had_neighbour: Whether any node has been its neighbour in this incarnation.
        isolations: How often this client has lost its last neighbour.
    """

    def __init__(
        self,
        kernel: Kernel,
        overlay: Overlay,
        membership: Membership,
        search: Joining,
        join: Callable[[Atom], Awaitable[None]],
    ) -> None:
        self._kernel = kernel
        self._overlay = overlay
        self._membership = membership
        self._table = membership.table
        self._search = search
        self._join = join
        self.state = JoinState.JOINING if kernel.options.contact_nodes else JoinState.STANDALONE
        self.is_attached = False
        self.has_contacts: Final = any(contact != kernel.name for contact in kernel.options.contact_nodes)
        self.has_had_neighbour = False
        self.isolations = 0
        self.is_stopped = False
        self._has_left = False
        self._may_join_by_use = kernel.is_client and not (kernel.options.contact_nodes or kernel.carrier.is_command)
        self._is_used = False
        self._joining: asyncio.Task[None] | None = None  # of a client without contacts, until it has the leases
        self._settles_at = kernel.now() + SETTLE_S  # after the start, or after the loss of a client's last neighbour
        self._is_stopping = False
        self._stop_waits_until: float | None = None
        self._changed = asyncio.Event()
        self._watchers: list[Callable[[], None]] = []
        self._once = OnceLog(log)

    def start(self) -> None:
        """It listens last, so its watchers find all services up to date."""
        self._kernel.listen(self)
        self._membership.watch(lambda change: self.review())
        self._overlay.listen(self._view_changed)
        self.review()

    def stop(self) -> None:
        self.is_stopped = True
        self._changed.set()
        if self._joining is not None:
            self._joining.cancel()

    # --- asking -------------------------------------------------------------------------------------------------------

    @property
    def awaits_cluster(self) -> bool:
        """Whether the node has yet to find its cluster, and so can't know what the cluster has."""
        return self.state in (JoinState.JOINING, JoinState.ISOLATED)

    @property
    def is_standalone_client(self) -> bool:
        """Whether the node is a client that has no cluster, and looks for none."""
        return self._kernel.is_client and self.state is JoinState.STANDALONE

    @property
    def reaches_member(self) -> bool:
        """Whether a neighbour is a member, or passes messages on to one."""
        return any(self._table.has_other_members or not self._table[peer].is_client for peer in self._overlay.linked)

    @property
    def is_only_member(self) -> bool:
        """Whether this member has no contact but itself, and neither knows nor remembers another member."""
        is_known = self._overlay.active or self._table.has_other_members
        return self._search.ready and not (self._kernel.is_client or is_known or self._search.expects_members)

    @property
    def may_be_first(self) -> bool:
        """Whether the node is one of its own contacts, and so may begin its cluster."""
        return self._kernel.name in self._kernel.options.contact_nodes

    def wait_reason(self) -> str:
        """For an error of a node that ``awaits_cluster``."""
        if self.state is JoinState.ISOLATED:
            return "this client has lost its cluster"
        failures = "" if self._overlay.linked else f": {self._overlay.failures()}"
        return f"this node has not joined its cluster{failures}"

    def connected_members(self) -> list[Atom]:
        channels = filter(keeps_locks, self._kernel.channels.values())
        return [channel.name for channel in channels if not self._table.is_gone(self._table[channel.name])]

    def watch(self, watcher: Callable[[], None]) -> None:
        """Call ``watcher`` after each change of ``state`` or ``is_attached``, and at the node's first neighbour."""
        self._watchers.append(watcher)

    # --- waiting ------------------------------------------------------------------------------------------------------

    async def wait(self, condition: Callable[[], object], timeout: float | None = None) -> None:
        """Wait until a condition on the state, the members or the connections holds, or the node has stopped."""
        await wait_until(lambda: self.is_stopped or condition(), self._changed, timeout)

    async def settled(self, *, with_any_member: bool = False) -> None:
        """Wait while the node looks for its cluster. If it still does afterwards, it is cut off.

        Args:
            with_any_member: Wait for no further contact once a member is known.
        """
        if self.awaits_cluster:
            timeout = self._settles_at - self._kernel.now()
            await self.wait(
                lambda: not self.awaits_cluster or (with_any_member and self._table.has_other_members), timeout
            )

    # --- locks --------------------------------------------------------------------------------------------------------

    @property
    def can_ask(self) -> bool:
        """Whether a request for a lock reaches a cluster. A client needs a connection to a member."""
        return bool(self.connected_members()) if self._kernel.is_client else self.is_attached

    @property
    def is_seeking(self) -> bool:
        """Whether the node can't ask a cluster yet, but looks for one."""
        has_left_for_good = self._kernel.is_client and self._has_left and not self._kernel.options.contact_nodes
        return not (self.can_ask or self.is_stopped or self.is_standalone_client or has_left_for_good)

    async def wait_to_ask(self) -> None:
        """Wait until ``can_ask``. Raises NotConnected if the node stops, or is a client that looks for no cluster.

        A client that has only connected joins first. Otherwise it would ask only the members that it happens to know.
        """
        await self.use_and_wait()
        await self.wait(lambda: not self.is_seeking)
        if self.can_ask:
            return
        if self.is_stopped:
            await raise_next_turn(NotConnected(f"{self._kernel.name} has stopped before it has found its cluster"))
        await raise_next_turn(self.no_cluster(NO_EXCLUSION))

    def prepare_candidacy(self) -> None:
        """Let a client that has only connected join, because no member would hear of its candidate.

        Raises:
            NotConnected: This node is a client without contacts or connections.
        """
        if not (self.is_attached or self.is_stopped):
            self.require(NO_EXCLUSION)

    def reasons_not_to_ask(self) -> list[str]:
        """For the text of a timeout. A member's readiness has its own reasons."""
        return ["this client reaches no member of its cluster"] if self._kernel.is_client and not self.can_ask else []

    # --- the join of a client that has only connected -----------------------------------------------------------------

    def use(self) -> None:
        """The program uses a feature of the cluster. Any thread may call this."""
        if self._may_join_by_use and self.state is JoinState.STANDALONE:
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
        if self.is_standalone_client:
            raise self.no_cluster(consequence)

    async def require_and_wait(self, consequence: str) -> None:
        await self.use_and_wait()
        if self.is_standalone_client:
            await raise_next_turn(self.no_cluster(consequence))

    def no_cluster(self, consequence: str) -> NotConnected:
        return NotConnected(
            f"{self._kernel.name} is a client in no cluster, so {consequence}: give it contact_nodes, or await "
            "node.join(...) first"
        )

    def _join_if_connected(self) -> None:
        if not self._is_used or self.state is not JoinState.STANDALONE or self._joining is not None or self.is_stopped:
            return
        for member in self.connected_members():
            if self._kernel.channels[member].is_python or not self._kernel.options.over_tcp:  # else it is stock Erlang
                self._joining = start_task(self._join_through(member), self._kernel.runtime.loop, context=Context())
                self.review()
                return

    async def _join_through(self, member: Atom) -> None:
        try:
            await self._join(member)
            await self.wait(lambda: self.is_attached or not self._overlay.linked, FIRST_LEASES_S)
        except NotConnected as error:
            self._once.warning("%s can't join the cluster that it uses: %s", self._kernel.name, error)
        finally:
            self._joining = None
            self.review()

    # --- the join of a node that ends early ---------------------------------------------------------------------------

    def begin_stop(self) -> None:
        """From now on, all calls of ``join_late`` share one time limit."""
        self._is_stopping = True

    @property
    def is_joining_by_use(self) -> bool:
        return self._joining is not None

    def late_join_time(self) -> float:
        """The seconds for which something that ends may still wait for the join."""
        now = self._kernel.now()
        if self._is_stopping and self._stop_waits_until is None:
            self._stop_waits_until = now + LATE_JOIN_S
        return LATE_JOIN_S if self._stop_waits_until is None else self._stop_waits_until - now

    async def join_late(self) -> bool:
        """A short program may end before its node has a neighbour. Find one now, and return whether there is one."""
        if not self.awaits_cluster:
            return bool(self._overlay.linked)
        with suppress(TimeoutError, NotConnected):
            async with self._kernel.timeout(self.late_join_time()):
                await self.use_and_wait()
                while self.awaits_cluster and not self._overlay.linked:  # Another newcomer may take a neighbour away.
                    await self._overlay.join_contacts(LATE_JOIN_S)
        return bool(self._overlay.linked)

    # --- events -------------------------------------------------------------------------------------------------------

    def peer_up(self, channel: Channel) -> None:
        self.review()
        self._join_if_connected()

    def peer_down(self, channel: Channel, reason: object, *, lost: bool) -> None:
        self.review()

    def _view_changed(self, what: Notification) -> None:
        is_first = isinstance(what, PeerUp) and not self.has_had_neighbour
        if isinstance(what, PeerUp):
            self.has_had_neighbour = True
            self._has_left = False
        elif isinstance(what, Left):
            self._has_left = True
        elif isinstance(what, PeerDown) and self._kernel.is_client and not self._overlay.linked:
            self.isolations += 1
            self._settles_at = self._kernel.now() + SETTLE_S
        self.review(is_news=is_first)

    def review(self, *, is_news: bool = False) -> None:
        if self.is_stopped:
            return
        self._changed.set()
        before = self.state, self.is_attached
        self.state, self.is_attached = self._present_state(), self._is_attached_now()
        if is_news or before != (self.state, self.is_attached):
            for watcher in self._watchers:
                watcher()

    def _present_state(self) -> JoinState:
        if self._has_left:
            return JoinState.LEFT
        if self._kernel.is_client:
            return self._state_of_client()
        if not self._search.ready:
            return JoinState.JOINING
        return JoinState.JOINED if self.has_had_neighbour else JoinState.STANDALONE

    def _state_of_client(self) -> JoinState:
        if self._joining is not None:
            return JoinState.JOINING
        if self._overlay.linked:
            return JoinState.JOINED
        if self._kernel.options.contact_nodes or self._table.has_other_members:
            return JoinState.ISOLATED if self.has_had_neighbour else JoinState.JOINING
        return JoinState.STANDALONE

    def _is_attached_now(self) -> bool:
        if not self._kernel.is_client and (self.is_attached or self._search.ready):
            return True
        channels = self._kernel.channels.values()
        return self._table.has_other_members or any(keeps_locks(each) and not each.is_python for each in channels)


def keeps_locks(channel: Channel) -> bool:
    """Whether a peer has a say in ``global``. Clients, hidden Erlang nodes and C nodes have none."""
    return (channel.is_published or channel.is_python) and not (channel.is_client or channel.is_c_node)
