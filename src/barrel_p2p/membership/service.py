"""Feeds the ``MembershipTable`` with heartbeats and the fate of connections, and tells watchers what changes.

Nodes of this library have ``NodeLeases``, and Erlang nodes have ``ErlangLeases``. Both own partitions, so Erlang nodes
must hear of ours as well. Each node with an Erlang neighbour therefore tells them of all living nodes of this library.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from barrel_p2p.distribution.channel import Channel, Urgency
from barrel_p2p.distribution.connect.arbiter_events import DownReason
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.context import NodeService
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.distribution.routine import routine_level
from barrel_p2p.membership.arrivals import Arrivals
from barrel_p2p.membership.clock_watch import ClockWatch
from barrel_p2p.membership.erlang_leases import HEARTBEAT_MS, ErlangLeases, Heartbeat
from barrel_p2p.membership.lease_table import NodeAlive, NodeDead, NodeRestarted
from barrel_p2p.membership.node_leases import Goodbye, Heard, NodeLeases, Tick, Vouched
from barrel_p2p.membership.owned_map import EntryChanged, OwnedMap, PythonTable
from barrel_p2p.membership.table import MembershipTable
from barrel_p2p.overlay.hyparview.events import ClientEnded, Notification, PeerUp
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.replication.service import ReplicaDriver, Replication
from barrel_p2p.replication.wire import delta_slices
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.deprecated import DeprecatedLogger
from barrel_p2p.support.machine import next_beat
from barrel_p2p.term.node_name import is_visitor
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.leases")
OLD_LOG: Final = DeprecatedLogger("barrel_p2p.lives", log)

NODE_LEASES: Final = Atom("barrel_p2p_leases")  # the replicated instances
ERLANG_LEASES: Final = Atom("barrel_p2p_members_replica")
HEARTBEATS: Final = Atom("barrel_p2p_news")  # the name that Python neighbours send heartbeats to
TICKS: Final = 10  # The ticks per lease. Every second tick sends a heartbeat, so a lease spans five of them.
NEIGHBOUR_DELAY_S: Final = 0.05  # The delay of the heartbeat that greets the nodes behind a new neighbour.
URGENT_PAUSE_S: Final = 0.05  # The interval between urgent heartbeats, so that joins share one; not measured.
GOODBYE_PAUSE_S: Final = 0.01  # The poll interval while the goodbye is being sent.
GOODBYE_LOOKS: Final = 20
SWEEP_S: Final = 30.0  # The interval between searches for past clients.

Watcher = Callable[[NodeAlive | NodeDead], None]
NodeWatcher = Callable[[Atom], None]


class Membership(PeerListener, NodeService):
    """Knows which nodes are alive. Other services ask ``table``, and keep no evidence of their own."""

    def __init__(self, context: Kernel, overlay: Overlay, replication: Replication) -> None:
        OLD_LOG.warn_if_configured()
        lease_ms = context.options.lease_ms
        self._context = context
        self._tick_s = lease_ms / 1000 / TICKS
        self._overlay = overlay
        self._replication = replication
        self._watchers: list[Watcher] = []
        self._creation_watchers: list[NodeWatcher] = []
        self._port_watchers: list[NodeWatcher] = []
        self._heartbeat_watchers: list[Callable[[], None]] = []
        self._loss_watchers: dict[NodeWatcher, Callable[[Atom], bool]] = {}
        self._changes: deque[NodeAlive | NodeDead | NodeRestarted] = deque()  # to be reported
        self._reporting = False
        self._node_leases = NodeLeases(
            context.name, lease_ms=lease_ms, creation=context.creation, since_tick_ms=self._since_tick_ms
        )
        self._erlang_leases = erlang_leases = ErlangLeases(
            context.name, clock=replication.clock, speaks_for=self._owners
        )
        self.table: Final = MembershipTable(
            context.name, self._node_leases, erlang_leases, context.now(), self._channel_creation
        )
        self._clock_watch = ClockWatch(context.name, replication.clock)
        self._instance = replication.open(NODE_LEASES, self._node_leases, notify=self._changed)
        self._erlang_instance = replication.open(ERLANG_LEASES, erlang_leases, notify=self._changed)
        self._arrivals = Arrivals(patience_s=context.options.net_ticktime_ms / 1000)
        self._urgent_tags = overlay.broadcasts.urgent_tags
        self._urgent_tags.update((NODE_LEASES, ERLANG_LEASES))
        context.serve(HEARTBEATS, self._received)
        context.listen(self)
        overlay.listen(self._view_changed)
        self._next_urgent = self._next_sweep = context.now()
        self._timers = Timers(context)
        self._each("tick", self._tick_s, self._tick)

    def mark_as_command(self) -> None:
        """Keep this node from becoming a member, whatever its name is. Call it before the node joins."""
        if not is_visitor(self._context.name):
            self._node_leases.mark_as_command()

    def open_table(
        self, name: Atom, notify: Callable[[Sequence[EntryChanged]], None], **options: Any
    ) -> tuple[OwnedMap, ReplicaDriver]:
        """Replicate an ``OwnedMap`` with these options among the Python nodes. Its entries follow the leases."""
        context, replication = self._context, self._replication
        entries = OwnedMap(context.name, context.wall_ms(), alive=self.table.alive, clock=replication.clock, **options)
        replica = replication.open(name, PythonTable(entries), notify=notify, slices=delta_slices)
        self.watch(replica.write)
        return entries, replica

    def watch(self, watcher: Watcher) -> None:
        """Call ``watcher`` for each node whose lease begins or ends from now on."""
        self._watchers.append(watcher)

    def unwatch(self, watcher: Watcher) -> None:
        """Stop calling ``watcher``. A watcher may do this while it is called."""
        self._watchers = [other for other in self._watchers if other != watcher]

    def watch_creations(self, watcher: NodeWatcher) -> None:
        """Call ``watcher`` with each node whose ``table.creation`` may have changed."""
        self._creation_watchers.append(watcher)

    def watch_heartbeats(self, watcher: Callable[[], None]) -> None:
        """Call ``watcher`` after each message with heartbeats."""
        self._heartbeat_watchers.append(watcher)

    def watch_closed_ports(self, watcher: NodeWatcher) -> None:
        """Call ``watcher`` with each node whose ``table.has_closed_port`` has changed.

        Services that listen to peers already hear of the peer first, so that the watcher finds them up to date.
        """
        if not self._port_watchers:
            self._context.listen(_ClosedPorts(self._context, self.table, self._port_watchers))
        self._port_watchers.append(watcher)

    def watch_losses(self, watcher: NodeWatcher, matters: Callable[[Atom], bool]) -> None:
        """Call ``watcher`` with each node whose ``table.lost_at`` has changed.

        Peers can make us dial any name. So a loss is recorded only if the node ``matters`` at that time.
        """
        self._loss_watchers[watcher] = matters

    async def stop(self) -> None:
        """Tell the others that this node stops. Wait until that has left, because a closed channel drops it."""
        self._timers.close()
        self._changes.clear()
        neighbours = self._replication.neighbours
        if not neighbours:
            return
        # The goodbye follows the last messages of the other services.
        self._urgent_tags.discard(NODE_LEASES)
        self._instance.write(Goodbye())
        self._send_heartbeats(Urgency.NONE)
        for _ in range(GOODBYE_LOOKS):
            await self._context.sleep(GOODBYE_PAUSE_S)
            channels = [self._context.channel(peer) for peer in neighbours]
            if not any(channel is not None and channel.connection.queued for channel in channels):
                break

    # --- connections --------------------------------------------------------------------------------------------------

    def peer_up(self, channel: Channel) -> None:
        self._clear_loss(channel.name)
        self._check_creation(channel.name)

    def peer_down(self, channel: Channel, reason: DownReason, *, lost: bool) -> None:
        if lost:
            self.peer_unreachable(channel.name)
        self._check_creation(channel.name)

    def peer_unreachable(self, peer: Atom) -> None:
        if any(matters(peer) for matters in self._loss_watchers.values()):
            for node in self.table.record_loss(peer, self._context.now()):
                _call_all(self._loss_watchers, node)

    def _clear_loss(self, node: Atom) -> None:
        if self.table.clear_loss(node):
            _call_all(self._loss_watchers, node)

    def _check_creation(self, node: Atom) -> None:
        if self.table.record_creation(node):
            _call_all(self._creation_watchers, node)

    def _channel_creation(self, node: Atom) -> int | None:
        channel = self._context.channel(node)
        return None if channel is None else channel.creation

    # --- heartbeats ---------------------------------------------------------------------------------------------------

    def _each(self, timer: str, seconds: float, callback: Callable[[], None]) -> None:
        self._timers.start_at(timer, next_beat(self._context.now() + seconds / 2, seconds), callback)

    def _tick(self) -> None:
        beat = round(self._context.now() / self._tick_s) % 2 == 0
        if self._is_close:
            # The nodes of a host renew their leases at the same time, and do nothing in between.
            idle = beat and not self.table.mixed and not self._node_leases.awaits_heartbeats
            self._each("tick", self._tick_s * (2 if idle else 1), self._tick)
        else:
            # Nodes that tick at the same time would pass on news a whole tick later, not half a tick on average.
            self._timers.start("tick", self._tick_s, self._tick)
        self._clock_watch.look(monotonic_s=self._context.now(), wall_ms=self._context.wall_ms())
        self._vouch()
        for node in self.table.review_closed_dials():
            _call_all(self._port_watchers, node)
        self._write_tick(beat=beat, broadcast=self._replication.mixed)
        if self._context.now() >= self._next_sweep:
            self._next_sweep = self._context.now() + SWEEP_S
            self.table.forget_clients()

    def _vouch(self) -> None:
        """Renew the leases of neighbours whose heartbeats are stuck behind other messages."""
        wall_ms = self._context.wall_ms()
        late = {
            peer: channel.connection
            for peer in self._replication.neighbours
            if self.table.is_late(peer, wall_ms) and (channel := self._context.channel(peer)) is not None
        }
        for peer in self._arrivals.look(late, self._context.now()):
            if self._node_leases.knows(peer):
                self._instance.write(Vouched(peer))
            else:
                self._erlang_leases.vouch(peer, wall_ms)
        if late:
            self._bypass(wall_ms)

    def _bypass(self, wall_ms: int) -> None:
        """Heartbeats of a connected member may have come through a neighbour that is silent now. Get them directly.

        In a young cluster one node can be the only neighbour of all others. Its loss must not end their leases.
        """
        active = self._overlay.active
        if len(active) < self._context.options.active_size:
            known = [peer for peer in self._context.channels if peer not in active and not is_visitor(peer)]
            if late := [peer for peer in known if self._node_leases.knows(peer) and self.table.is_late(peer, wall_ms)]:
                self._overlay.link(self._context.rng.choice(late))

    def _view_changed(self, what: Notification) -> None:
        """Behind a new neighbour may be many nodes that haven't heard of us for long."""
        if isinstance(what, PeerUp):
            self._timers.ensure("greet", NEIGHBOUR_DELAY_S, self._greet_neighbour)

    def _greet_neighbour(self) -> None:
        self._write_tick(beat=True, broadcast=self._replication.mixed or self.table.mixed)
        self._tell_erlang()

    def _tell_erlang(self) -> None:
        """Renew the leases that Erlang nodes know of, now and for as long as one of them is a neighbour."""
        self._timers.cancel("erlang")
        if self._replication.mixed:
            self._each("erlang", HEARTBEAT_MS / 1000, self._tell_erlang)
            self._erlang_instance.write(Heartbeat())

    def _owners(self) -> list[Atom]:
        """The nodes that Erlang nodes may choose as owners of partitions. Only their neighbours tell them."""
        if not self._replication.mixed:
            return []
        return [node for node in self._node_leases.nodes() if not self.table.is_client(node)]

    def _since_tick_ms(self) -> int:
        return self.table.since_tick_ms(self._context.now())

    def _write_tick(self, *, beat: bool, broadcast: bool) -> None:
        elapsed_ms = self._since_tick_ms()
        self.table.record_tick(self._context.now(), self._tick_s)
        self._instance.write(Tick(elapsed_ms, beat and bool(self._replication.neighbours), broadcast))
        if beat or not self._is_close:
            self._send_heartbeats()
        self._changed([NodeDead(node) for node in self.table.expired()])

    @property
    def _is_close(self) -> bool:
        """Whether what we heard can wait for our next heartbeat, because no node is more than two hops away.

        Two nodes have a common neighbour if each has half of the others as neighbours. Views are about equally large.
        """
        return self.table.count - 1 <= 2 * len(self._replication.neighbours)

    def _send_heartbeats(self, urgency: Urgency = Urgency.ALWAYS) -> None:
        heartbeats = self._node_leases.heartbeats()
        if not heartbeats:
            return
        for peer in self._replication.python_neighbours:
            news = self._node_leases.news_for(peer, heartbeats)
            if news and self._context.channel(peer) is not None:
                self._context.send(peer, HEARTBEATS, news, urgency=urgency)

    def _received(self, channel: Channel, heartbeats: Any) -> None:
        self._instance.write(Heard(heartbeats, channel.name))
        self._pass_on_urgent()
        for watcher in self._heartbeat_watchers:
            watcher()

    def _pass_on_urgent(self) -> None:
        if self._node_leases.urgent and "urgent" not in self._timers:
            self._timers.start_at("urgent", self._next_urgent, self._send_urgent)

    def _send_urgent(self) -> None:
        if self._node_leases.urgent:  # else a tick came first
            self._next_urgent = self._context.now() + URGENT_PAUSE_S
            self._send_heartbeats()

    # --- changes ------------------------------------------------------------------------------------------------------

    def _changed(self, changes: Sequence[NodeAlive | NodeDead | NodeRestarted]) -> None:
        """Report changes in order. One message can have thousands, so the event loop turns in between."""
        self._pass_on_urgent()
        self._changes.extend(changes)
        if self._reporting or not self._changes:
            return
        self._reporting = True
        if len(self._changes) > 1 or self._report_next():
            self._context.defer(self._report_next)

    def _report_next(self) -> bool:
        """Report one change. Return whether there are more."""
        if self._changes:  # else the node stops
            self._report(self._changes.popleft())
        self._reporting = bool(self._changes)
        return self._reporting

    def _report(self, change: NodeAlive | NodeDead | NodeRestarted) -> None:
        node = change.node
        if isinstance(change, NodeRestarted):
            self._check_creation(node)
        elif isinstance(change, NodeAlive) and self.table.record_lease(node):
            log.debug("%s has a lease", node, extra={"peer": node})
            self._tell(change)
        elif isinstance(change, NodeDead) and self.table.record_lease_end(node, self._context.now()):
            self._log_lease_end(node)
            if is_visitor(node):
                self._overlay.tell(ClientEnded(node))
            self._tell(change)

    def _log_lease_end(self, node: Atom) -> None:
        if self._node_leases.has_stopped(node):
            log.log(routine_level(node), "%s has stopped", node, extra={"peer": node})
        else:
            level = logging.INFO if is_visitor(node) else logging.WARNING
            log.log(level, "%s counts as dead: its lease has ended without a goodbye", node, extra={"peer": node})

    def _tell(self, change: NodeAlive | NodeDead) -> None:
        self._clear_loss(change.node)
        _call_all(self._watchers, change)


class _ClosedPorts(PeerListener):
    def __init__(self, context: Kernel, table: MembershipTable, watchers: list[NodeWatcher]) -> None:
        self._context = context
        self._table = table
        self._watchers = watchers

    def peer_up(self, channel: Channel) -> None:
        if self._table.clear_closed_port(channel.name):
            _call_all(self._watchers, channel.name)

    def peer_down(self, channel: Channel, reason: DownReason, *, lost: bool) -> None:
        if channel.close_kind == "unreachable":
            self._table.record_closed_port(channel.name, channel.creation)
            _call_all(self._watchers, channel.name)

    def peer_unreachable(self, peer: Atom) -> None:
        """Over TCP the other nodes wait for the lease, so this one would gain nothing."""
        is_closed = self._context.connections.failure(peer) == "unreachable" and not self._context.options.over_tcp
        if is_closed and not is_visitor(peer) and self._table.record_closed_dial(peer):
            _call_all(self._watchers, peer)


def _call_all(watchers: Iterable[Callable[[Any], None]], change: Any) -> None:
    for watcher in watchers:
        try:
            watcher(change)
        except Exception:  # the others must hear of it
            log.exception("internal error: a watcher failed on %r", change)
