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

``on_demand`` has the joins that a program causes, and ``locks`` says when a node may ask for a lock.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from enum import Enum, auto
from typing import Final

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.membership.joining.machine import GRACE, Joining
from barrel_p2p.membership.service import Membership, keeps_locks
from barrel_p2p.overlay.hyparview.events import Left, Notification, PeerDown, PeerUp
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.support.waiting import wait_until

SETTLE_S: Final = 2 * GRACE  # A node whose contacts answer has joined by then.


class JoinState(Enum):
    STANDALONE = auto()  # It has no cluster, and looks for none.
    JOINING = auto()  # It looks for its cluster.
    JOINED = auto()
    ISOLATED = auto()  # It is a client that has lost its last neighbour, and looks for another one.
    LEFT = auto()  # Its program has called ``leave``.


class JoinStatus(PeerListener):
    """The state of one node, with one wait and one watch. ``review`` alone changes the state.

    Attributes:
        is_attached: Whether the node knows a member, or has found that there is none. It may grant locks from then
            on, even while it is still ``JOINING`` its other contacts. A connected Erlang node counts as a member,
            because stock Erlang has no membership. A member stays attached.
        has_had_neighbour: Whether any node has been its neighbour in this incarnation.
        isolations: How often this client has lost its last neighbour.
        is_joining_by_use: Whether a client without contacts is joining. ``OnDemand`` sets it.
    """

    def __init__(self, kernel: Kernel, overlay: Overlay, membership: Membership, search: Joining) -> None:
        self._kernel = kernel
        self._overlay = overlay
        self._membership = membership
        self._table = membership.table
        self._search = search  # of a member for its contacts
        self.state = JoinState.JOINING if kernel.options.contact_nodes else JoinState.STANDALONE
        self.is_attached = False
        self.has_had_neighbour = False
        self.isolations = 0
        self.is_joining_by_use = False
        self.is_stopped = False
        self._has_left = False
        self._settles_at = kernel.now() + SETTLE_S  # after the start, or after the loss of a client's last neighbour
        self._changed = asyncio.Event()
        self._watchers: list[Callable[[], None]] = []

    def start(self) -> None:
        """It listens last, so its watchers find all services up to date."""
        self._kernel.listen(self)
        self._membership.watch(lambda change: self.review())
        self._overlay.listen(self._view_changed)
        self.review()

    def stop(self) -> None:
        self.is_stopped = True
        self._changed.set()

    # --- asking -------------------------------------------------------------------------------------------------------

    @property
    def awaits_cluster(self) -> bool:
        """Whether the node has yet to find its cluster, and so can't know what the cluster has."""
        return self.state in (JoinState.JOINING, JoinState.ISOLATED)

    @property
    def is_standalone_client(self) -> bool:
        """Whether the node is a client that has no cluster, and looks for none."""
        return self._kernel.is_client and self.state is JoinState.STANDALONE

    def wait_reason(self) -> str:
        """For an error of a node that ``awaits_cluster``."""
        if self.state is JoinState.ISOLATED:
            return "this client has lost its cluster"
        failures = "" if self._overlay.linked else f": {self._overlay.failures()}"
        return f"this node has not joined its cluster{failures}"

    def watch(self, watcher: Callable[[], None]) -> None:
        """Call ``watcher`` after each change of ``state`` or ``is_attached``, and at the node's first neighbour."""
        self._watchers.append(watcher)

    async def wait(self, condition: Callable[[], object], timeout: float | None = None) -> None:
        """Wait until a condition on the state, the members or the connections holds, or the node has stopped."""
        await wait_until(lambda: self.is_stopped or condition(), self._changed, timeout)

    async def settled(self, *, with_any_member: bool = False) -> None:
        """Wait while the node looks for its cluster, before you take a missing name or lock for absent.

        If the node still looks afterwards, it is cut off.

        Args:
            with_any_member: Wait for no further contact once a member is known.
        """
        if self.awaits_cluster:
            timeout = self._settles_at - self._kernel.now()
            await self.wait(
                lambda: not self.awaits_cluster or (with_any_member and self._table.has_other_members), timeout
            )

    # --- events -------------------------------------------------------------------------------------------------------

    def peer_up(self, channel: Channel) -> None:
        self.review()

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
        if self.is_joining_by_use:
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
