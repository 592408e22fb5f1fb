"""The process of a scope, which drives ``Pg``."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Final

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.arbiter_events import DownReason
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.distribution.limits import ServiceMessage
from barrel_p2p.distribution.remote import own_answers
from barrel_p2p.errors import BarrelError, EncodeError
from barrel_p2p.groups import pg_events as events
from barrel_p2p.groups.memberships import MAX_NAME, MAX_TIMES
from barrel_p2p.groups.pg import MAX_BYTES, MAX_CHANGES, GroupList, Pg
from barrel_p2p.groups.pg_wire import encode, version_of
from barrel_p2p.process.api import receive
from barrel_p2p.process.bounded import BoundedProcess
from barrel_p2p.process.signals import Monitor
from barrel_p2p.support.machine import Driver, TimerFired
from barrel_p2p.term.types import Atom, Pid

log = logging.getLogger("barrel_p2p.groups")

#: Why members are missing, for each reason of ``Pg.refused``.
REFUSALS: Final = {
    "share_full": f"they would take more than {MAX_BYTES >> 20} MiB here. Use fewer groups, or spread them over scopes",
    "bad_group": f"the name of a group has more than {MAX_NAME} bytes, or can't be sent to every node",
    "too_often": f"a process has joined one group more than {MAX_TIMES} times",
    "too_many": f"one message had more than {MAX_CHANGES} joins and leaves. Connect again to get the present members",
    "unknown_message": "it has sent a message that is not of the protocol of pg, as this release knows it",
}

Shown = Callable[[Atom, list[tuple[Any, Pid, int]]], None]


class Scope(Driver, PeerListener):
    """Takes part in one scope of ``pg``.

    Args:
        name: The name of the scope. Its process is registered under that name.
        local: Returns the groups with members on this node.
        show: Gets the members on other nodes that have changed.

    Raises:
        NameTaken: A process of this node has the name.
    """

    def __init__(self, context: ServiceContext, name: Atom, local: Callable[[Atom], GroupList], show: Shown) -> None:
        self.name: Final = name
        self._runtime = runtime = context.runtime
        self._context = context
        self._mesh = context.options.over_tcp and bool(context.options.published)
        self._show = show
        self._monitors: dict[Pid, Monitor] = {}
        # An entry stays until the node is down.
        self._warned: dict[Atom, set[str]] = {}  # the refusals that were logged, for each connected node
        process = runtime.spawn(self._serve, name=name, max_mailbox=own_answers.MAX_WAITING)
        process.trap_exit = True
        assert isinstance(process, BoundedProcess)
        process.admit = self._admit
        runtime.protected[process.pid] = None
        self._process = process
        self.machine = Pg(process.pid, lambda: local(name))
        super().__init__(self.machine, context)
        for channel in self._context.channels.values():
            self.peer_up(channel)
        self._context.listen(self)

    def peer_up(self, channel: Channel) -> None:
        if self._takes_part(channel):
            self._process.put(events.NodeUp(channel.name))  # behind the end of an earlier channel

    def peer_down(self, channel: Channel, reason: DownReason, *, lost: bool) -> None:
        self._process.put(events.NodeDown(channel.name))

    def _takes_part(self, channel: Channel) -> bool:
        """Erlang nodes take part, and the Python nodes of a mesh. All others share the replicated memberships."""
        return (self._mesh and channel.is_published) if channel.is_python else not channel.is_c_node

    def _admit(self, source: Atom, message: Any) -> Any:
        channel = self._context.channel(source)
        return events.Received(source, message) if channel is not None and self._takes_part(channel) else None

    def _timer_fired(self, name: Any) -> None:
        self.tell_or_log(TimerFired(name))

    async def _serve(self) -> None:
        while True:
            match await receive():
                case ("EXIT", _, _) as message if self._runtime.is_exit_by_node(self._process, message):
                    self.stop()
                    return
                case ("DOWN", _, _, Pid() as peer, _):
                    self._monitors.pop(peer, None)
                    self.tell_or_log(events.ScopeDown(peer))
                case events.Received() as event:
                    self._take_message(event)
                case events.NodeDown() as event:
                    self._warned.pop(event.node, None)
                    self.tell_or_log(event)
                case events.NodeUp() | events.ScopeDown() as event:
                    self.tell_or_log(event)

    def _take_message(self, event: events.Received) -> None:
        """Handle a message of a peer. Log each kind of refusal once for a connection."""
        before, node = self.machine.refused.copy(), event.source
        self.tell_or_log(event)
        for reason, count in self.machine.refused.items():
            if count != before.get(reason) and reason not in self._warned.setdefault(node, set()):
                self._warned[node].add(reason)
                text = "the groups of the scope %s may be incomplete or out of date for the processes of %s: %s"
                log.warning(text, self.name, node, REFUSALS[reason], extra={"peer": node, "reason": reason})

    def _perform(self, action: events.Action) -> None:
        match action:
            case events.Send(to, message):
                self._send(to, message)
            case events.Watch(peer):
                self._watch(peer)
            case events.Unwatch(peer):
                monitor = self._monitors.pop(peer, None)
                if monitor is not None:
                    self._runtime.end_monitor(monitor)
            case events.Show(members):
                self._show(self.name, members)

    def _watch(self, peer: Pid) -> None:
        if not self._context.is_connected(peer.node):  # a monitor would dial
            self._process.put(events.ScopeDown(peer))
            return
        ref = self._runtime.reference()
        self._monitors[peer] = self._runtime.monitor(self._process.pid, self._process, peer, ref)

    def _send(self, to: Pid | Atom, message: events.Message) -> None:
        """Send to a connected node. No process is the sender, so a busy channel never makes the scope wait."""
        node = to.node if isinstance(to, Pid) else to
        if self._context.is_connected(node):
            channel = self._context.channel(node)  # None while two Python nodes agree to close it
            try:
                term = ServiceMessage(encode(message, 0 if channel is None else version_of(channel.flags)))
                self._runtime.send(None, to if isinstance(to, Pid) else (self.name, to), term)
            except EncodeError as error:
                log.warning("%s misses members of the scope %s: %s", node, self.name, error, extra={"peer": node})
            except BarrelError as error:  # the channel is overrun and closes, which is reported
                log.debug("nothing is sent to %s: %s", node, error, extra={"peer": node})
