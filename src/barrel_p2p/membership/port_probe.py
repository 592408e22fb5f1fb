"""Finds out whether other machines can dial this member.

A stateful firewall lets a node's own dials out, and their answers in. So a node behind it joins, gets ready and takes
work, and only the callers that dial it fail. A new member therefore asks one neighbour on another host to dial its
port, once. The neighbour answers only if that fails::

    probe  {closed, Port}

No probe is needed once a node on another host has dialled this one.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Any, Final

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.carrier import Carrier
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.context import NodeService, ServiceContext
from barrel_p2p.membership.path_checks import PROBE_S
from barrel_p2p.net.host_watch import has_address
from barrel_p2p.overlay.hyparview.events import Notification, PeerUp
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.tasks import cancel_and_wait, start_task
from barrel_p2p.term.node_name import host_of
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.membership")

NAME: Final = Atom(Feature.PORT_PROBES.value)
PROBE: Final = Atom("probe")
CLOSED: Final = Atom("closed")
SETTLE_S: Final = 2.0  # After this time, the neighbours have this node's address, and some of them may have dialled it.


class PortProbe(PeerListener, NodeService):
    """Has this member's port probed, and probes those of its neighbours.

    Attributes:
        fault: What the probe has found, until a node on another host dials this one after all.
    """

    def __init__(self, context: ServiceContext, carrier: Carrier, overlay: Overlay) -> None:
        self.fault: str | None = None
        self._context = context
        self._carrier = carrier
        self._overlay = overlay
        self._timers = Timers(context)
        self._needs_probe = True
        self._prober: Atom | None = None  # the neighbour whose answer counts
        self._probes: dict[Atom, asyncio.Task[None]] = {}  # until the probe ends
        context.serve(NAME, self._received)
        context.listen(self)
        overlay.listen(self._view_changed)

    async def stop(self) -> None:
        self._timers.close()
        self._context.serve(NAME, None)
        await cancel_and_wait(*self._probes.values())

    # --- the port of this node ----------------------------------------------------------------------------------------

    def peer_up(self, channel: Channel) -> None:
        is_in_doubt = self._needs_probe or self._prober is not None or self.fault is not None
        if is_in_doubt and self._came_from_outside(channel):
            self._needs_probe = False
            self._prober = None
            self.fault = None

    def _came_from_outside(self, channel: Channel) -> bool:
        """The name tells the containers of this machine, and the address its programs with other names."""
        ip, _ = channel.connection.peer_address
        return not channel.connection.is_dialer and self._is_on_other_host(channel) and not has_address(ip)

    def _view_changed(self, what: Notification) -> None:
        if self._needs_probe and isinstance(what, PeerUp):
            self._timers.ensure("ask", SETTLE_S, self._ask)

    def _ask(self) -> None:
        channels = filter(None, map(self._context.channel, self._overlay.active))
        able = [each for each in channels if self._is_on_other_host(each) and each.understands(Feature.PORT_PROBES)]
        if able and self._needs_probe:
            self._needs_probe = False
            self._prober = able[0].name
            self._context.send(self._prober, NAME, PROBE)

    def _is_on_other_host(self, channel: Channel) -> bool:
        return host_of(channel.name) != host_of(self._context.name)

    def _found_closed(self, prober: Atom, port: int) -> None:
        self._prober = None
        self.fault = f"{prober} can't dial its UDP port {port}: open that port in the firewall, or set listen_port"
        log.warning("calls to %s may time out, because %s", self._context.name, self.fault, extra={"peer": prober})

    # --- the ports of neighbours --------------------------------------------------------------------------------------

    def _received(self, channel: Channel, term: Any) -> None:
        peer = channel.name
        match term:
            case ("closed", int(port)) if peer == self._prober and 0 < port <= 0xFFFF:
                self._found_closed(peer, port)
            case "probe" if peer not in self._probes and not channel.is_client:
                self._probes[peer] = start_task(self._probe(peer))
                self._probes[peer].add_done_callback(lambda _: self._probes.pop(peer))

    async def _probe(self, peer: Atom) -> None:
        """A program may block its event loop at its start. So a silent port counts only if the node itself answers."""
        answers, port = await asyncio.gather(self._context.ping(peer, PROBE_S), self._carrier.closed_port_of(peer))
        if answers and port is not None:
            self._context.send(peer, NAME, (CLOSED, port))
