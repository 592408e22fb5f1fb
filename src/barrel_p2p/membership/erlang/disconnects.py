"""Makes nodes of the Erlang library drop their channels to a Python node that was killed, or whose machine has failed.

They ignore a closed port and the tick time. So their monitors would stay silent, and their calls would time out, for
five minutes. That also holds if the node has restarted, unless the new incarnation dials them.

A node becomes a *suspect* when this node loses its channel or its lease. Each connected Erlang node then drops its own
channel to the suspect only if all of this holds:

1. A call on that channel gets no answer.
2. The incarnation has ended: its port is closed, its machine has failed, or the present incarnation says that it lacks
   the channel.
3. The channel is still the one that was tried.

The end of a lease alone is no proof. That node may only be busy, and it would not notice the disconnect for a minute.
"""

from __future__ import annotations

import asyncio
import logging
from contextvars import Context
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.arbiter_events import DownReason
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.context import NodeService, ServiceContext
from barrel_p2p.errors import BarrelError
from barrel_p2p.membership.lease_table import NodeDead
from barrel_p2p.membership.peer import PeerChanged, State
from barrel_p2p.membership.service import Membership
from barrel_p2p.support.bounded import put_newest
from barrel_p2p.support.tasks import Tasks, cancel_and_wait
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.membership")

PROBE_MS: Final = 2000  # several round trips around the world
TIMEOUT_S: Final = 10.0  # for the answer of a suspect: the default lease
SUSPECT_S: Final = 300.0  # After this time, the Erlang library drops a silent channel by itself.
MAX_SUSPECTS: Final = 256


class _Suspect(Struct):
    """``has_failed``: The last known incarnation has ended at a closed port, or has lost its machine."""

    since: float
    has_failed: bool


class ErlangDisconnects(PeerListener, NodeService):
    def __init__(self, context: ServiceContext, membership: Membership) -> None:
        self._context = context
        self._membership = membership
        self._erlang_has_ticks = context.options.over_tcp
        #: For Erlang nodes that connect later. An entry ends after ``SUSPECT_S``, or as the oldest of too many.
        self._suspects: dict[Atom, _Suspect] = {}
        #: By the Erlang node and the suspect. An entry ends with its task, which ends with that node's channel.
        self._checks: dict[tuple[Atom, Atom], asyncio.Task[None]] = {}
        self._tasks = Tasks(context.runtime.loop)
        self._is_stopped = False
        context.listen(self)
        membership.watch(self._peer_changed)

    async def stop(self) -> None:
        self._is_stopped = True
        await cancel_and_wait(*self._tasks)

    # --- suspects -----------------------------------------------------------------------------------------------------

    def peer_up(self, channel: Channel) -> None:
        self._has_returned(channel.name)
        if not _is_erlang(channel):
            return
        oldest = self._context.now() - SUSPECT_S
        self._suspects = {node: suspect for node, suspect in self._suspects.items() if suspect.since > oldest}
        for node, suspect in self._suspects.items():
            self._start_check(channel.name, node, suspect)
        if channel.name in self._suspects and not self._erlang_has_ticks:  # It can now say which channels it has.
            self._start_checks(channel.name, self._suspects[channel.name])

    def peer_down(self, channel: Channel, reason: DownReason, *, lost: bool) -> None:
        if self._has_failed(channel):
            self._suspect(channel.name, has_failed=True)
        elif self._may_have_restarted(channel, reason):
            self._suspect(channel.name, has_failed=False)

    def _has_failed(self, channel: Channel) -> bool:
        if channel.close_kind == "timeout":  # An Erlang node that was only paused would never dial again.
            return channel.is_python and not self._erlang_has_ticks
        return channel.close_kind == "unreachable"

    def _may_have_restarted(self, channel: Channel, reason: DownReason) -> bool:
        """A new incarnation resets or replaces the channel. Only a Python node closes its channels in good order."""
        if self._erlang_has_ticks or reason == "disconnect":
            return False
        return channel.close_kind == "reset" or _is_erlang(channel)

    def _peer_changed(self, change: PeerChanged) -> None:
        """This node may have had no channel to a killed member. Clients leave that case to members."""
        peer = change.after
        if change.has_arrived:
            self._has_returned(peer.name)
        if self._erlang_has_ticks or self._context.is_client or peer.is_client or peer.is_connected:
            return
        has_lost_lease = isinstance(change.lease, NodeDead) and peer.state is State.DEAD
        has_closed_port = peer.is_alive and peer.is_not_listening and not change.before.is_not_listening
        if (has_lost_lease or has_closed_port) and not peer.was_killed:
            self._suspect(peer.name, has_failed=False)

    def _has_returned(self, node: Atom) -> None:
        """The new incarnation may be busy, so its silence proves nothing."""
        if node in self._suspects:
            self._suspects[node].has_failed = False

    def _suspect(self, node: Atom, *, has_failed: bool) -> None:
        suspect = self._suspects.get(node) or _Suspect(self._context.now(), has_failed)
        suspect.since = self._context.now()
        suspect.has_failed |= has_failed
        put_newest(self._suspects, node, suspect, MAX_SUSPECTS)
        self._start_checks(node, suspect)

    # --- checks -------------------------------------------------------------------------------------------------------

    def _start_checks(self, node: Atom, suspect: _Suspect) -> None:
        for channel in filter(_is_erlang, self._context.channels.values()):
            self._start_check(channel.name, node, suspect)

    def _start_check(self, erlang: Atom, node: Atom, suspect: _Suspect) -> None:
        """A check that is under way may have tried the channel before the kill, so it begins again."""
        if self._is_stopped or erlang == node:
            return
        pair = (erlang, node)
        if pair in self._checks:
            self._checks[pair].cancel()
        self._checks[pair] = self._tasks.start(self._check(erlang, node, suspect), Context())

    async def _check(self, erlang: Atom, node: Atom, suspect: _Suspect) -> None:
        try:
            await self._drop_if_dead(erlang, node, suspect)
        except BarrelError as error:
            log.debug("%s may still wait for %s: %s", erlang, node, error, extra={"peer": erlang})
        finally:
            if self._checks.get((erlang, node)) is asyncio.current_task():
                del self._checks[erlang, node]

    async def _drop_if_dead(self, erlang: Atom, node: Atom, suspect: _Suspect) -> None:
        """The calls have no timeout, because the Erlang node may be frozen, and needs the check when it wakes."""
        controller = await self._controller(erlang, node)
        if controller is None:
            return  # The probe would dial.
        probe = [node, Atom("erlang"), Atom("node"), [], PROBE_MS]
        if await self._context.rpc(erlang, "rpc", "call", probe, None) != ("badrpc", "timeout"):
            return
        if not (suspect.has_failed or await self._lacks_channel(node, erlang)):
            return
        if await self._controller(erlang, node) != controller:
            return
        await self._context.rpc(erlang, "erlang", "disconnect_node", [node], None)
        for callback in self._membership.on_erlang_disconnect:
            callback(erlang, node)

    async def _controller(self, erlang: Atom, node: Atom) -> Any:
        """The process or the port that runs an Erlang node's channel to a node. Each channel has a new one."""
        channels = await self._context.rpc(erlang, "erlang", "system_info", [Atom("dist_ctrl")], None)
        for channel in channels if isinstance(channels, list) else ():
            match channel:
                case (name, controller) if name == node:
                    return controller
        return None

    async def _lacks_channel(self, node: Atom, erlang: Atom) -> bool:
        """Ask the present incarnation, and dial it if necessary. A node that is only silent may have the channel."""
        try:
            # A call that waited for a failed dial would be logged as a lost message of the program.
            if self._context.channel(node) is None and not await self._context.ping(node, TIMEOUT_S):
                return self._membership.table[node].is_not_listening
            connected = await self._context.rpc(node, "erlang", "nodes", [], TIMEOUT_S)
        except BarrelError:
            return self._membership.table[node].is_not_listening
        return isinstance(connected, list) and erlang not in connected


def _is_erlang(channel: Channel) -> bool:
    """A hidden node is left alone. ``erlang:nodes/0`` never lists it, so its channels would all seem dead."""
    return channel.is_published and not channel.is_python and not channel.is_c_node
