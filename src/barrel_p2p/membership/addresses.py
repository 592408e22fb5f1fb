"""Each node states where it listens, and its heartbeats carry that. So only a contact needs a known port.

An address belongs to one incarnation of a node. It counts once that incarnation has the lease, and ends with a stop
notice or the next incarnation. After a death it stays for as long as the node is remembered or redialled, because the
node may only be cut off.

Only the packed heartbeats between neighbours have addresses (``packing.py``). A lease may also come without one: in a
copy, in a broadcast, or through an Erlang node. So addresses have an order of their own, and the greatest one counts.
A node that hears a false address of its own refutes it with a greater one, as in SWIM and memberlist. A version counts
only up to the number of the node's heartbeat, so a greater one always exists.

Over TCP, epmd knows the ports, and nodes state nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from ipaddress import ip_address
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.membership.node_leases import NodeLeases
from barrel_p2p.membership.peer import State
from barrel_p2p.membership.table import MembershipTable
from barrel_p2p.net.discovery.locator import Cluster, Lease
from barrel_p2p.net.discovery.lookup import is_ip, is_loopback
from barrel_p2p.net.discovery.stated import Stated, statable
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.support.waiting import wait_until
from barrel_p2p.term.node_name import LOCALHOST, host_of
from barrel_p2p.term.types import Atom

#: A name or a pid may overtake the first heartbeat of its node, which waits for up to 50 ms at each hop.
OVERTAKEN_S: Final = 0.5


class _Entry(Struct, frozen=True, gc=False):
    creation: int
    stated: Stated


class Addresses(Cluster):
    """The stated addresses that one node knows. ``changed(node)`` hears of each new one, also of this node's."""

    def __init__(
        self,
        kernel: Kernel,
        overlay: Overlay,
        table: MembershipTable,
        leases: NodeLeases,
        changed: Callable[[Atom], None],
    ) -> None:
        self._kernel = kernel
        self._overlay = overlay
        self._table = table
        self._leases = leases
        self._changed = changed
        self._entries: dict[Atom, _Entry] = {}  # until the incarnation ends, or ``sweep`` finds the node forgotten
        self._news = asyncio.Event()
        self._has_far_neighbour = False  # One of the latest neighbours is beyond loopback.
        if not kernel.options.over_tcp:
            kernel.carrier.locator.cluster = self
            kernel.migration.on_host_change.append(self.review_own)

    def of(self, node: Atom) -> Stated | None:
        """The address of the node's latest incarnation."""
        entry = self._entries.get(node)
        if entry is None or self._leases.has_stopped(node) or self._leases.creation(node) not in (None, entry.creation):
            return None
        return entry.stated

    # --- addresses of other nodes -------------------------------------------------------------------------------------

    def offer(self, node: Atom, creation: int, stated: Stated) -> bool:
        """Merge an address that a neighbour has sent. Return False if it has to wait for a heartbeat."""
        if self._leases.creation(node) != creation or stated.version > self._leases.heartbeat(node):
            return False
        known = self.of(node)
        if known is not None and stated <= known:
            return True
        if node != self._kernel.name:
            self._put(node, creation, stated)
        elif known is not None:
            self._restate(known)
        return True

    def lease_changed(self) -> None:
        self._news.set()

    def sweep(self) -> None:
        for node in list(self._entries):
            is_remembered = self._leases.knows(node) or self._overlay.redials(node)
            if node != self._kernel.name and (self.of(node) is None or not is_remembered):
                del self._entries[node]

    def _put(self, node: Atom, creation: int, stated: Stated) -> None:
        self._entries[node] = _Entry(creation, stated)
        self._news.set()
        self._changed(node)

    # --- what a dial asks ---------------------------------------------------------------------------------------------

    def lease_of(self, node: Atom) -> Lease:
        stated = self.of(node)
        if stated is not None and self._has_far_neighbour and is_loopback(stated.ip):
            stated = replace(stated, ip="")  # It may belong to another machine.
        peer = self._table[node]
        has_failed = peer.dial_failure is not None and not peer.has_closed_port
        is_alive = self._leases.alive(node) or peer.is_alive
        return Lease(self._leases.creation(node), stated, is_alive, is_doubtful=has_failed or not is_alive)

    async def await_address(self, node: Atom) -> None:
        peer = self._table[node]
        is_unknown = peer.state is State.UNKNOWN and peer.dial_failure is None
        if is_unknown and self._overlay.linked and not self._overlay.is_contact(node):
            await wait_until(lambda: self._leases.knows(node), self._news, OVERTAKEN_S)

    # --- the address of this node -------------------------------------------------------------------------------------

    def review_own(self) -> None:
        """State the address of this node if it is new. That depends on the neighbours, and on the host's routes."""
        if self._kernel.options.over_tcp:
            return
        channels = filter(None, map(self._kernel.channel, self._overlay.linked))
        neighbours = [channel.connection.peer_address[0] for channel in channels]
        if not neighbours:
            return
        far = [ip for ip in neighbours if not is_loopback(ip)]
        self._has_far_neighbour = bool(far)
        before = self.of(self._kernel.name)
        own = self._own(far, "" if before is None else before.ip)
        if before is None:
            self._put(self._kernel.name, self._kernel.creation, own)
        elif own != replace(before, version=0):
            self._restate(own)

    def _own(self, far: list[str], last_ip: str) -> Stated:
        options, host = self._kernel.options, host_of(self._kernel.name)
        ip, port = self._kernel.listen_address
        if options.advertise_port:  # Its own IP address is one of the inside.
            return Stated(port=options.advertise_port)
        if far and is_loopback(ip):
            return Stated(port=0)
        if is_ip(ip) and ip_address(ip).is_unspecified:
            ip = self._source_towards(far, last_ip)
        is_in_name = ip == host or (host.lower() == LOCALHOST and is_loopback(ip))
        ip = statable(ip_address(ip)) if is_ip(ip) and not is_in_name else ""
        return Stated(port=port, ip=ip, may_be_mapped=bool(options.listen_port))

    def _source_towards(self, neighbours: list[str], last_ip: str) -> str:
        """Choose one address of a host that listens on all. It stays the same for as long as it is in use."""
        sources = [self._kernel.carrier.source_towards(ip) for ip in neighbours]
        for preferred in (host_of(self._kernel.name), last_ip):
            if preferred in sources:
                return preferred
        return next(filter(None, sources), last_ip)

    def _restate(self, own: Stated) -> None:
        name = self._kernel.name
        last_version = max(self._leases.heartbeat(name), self._entries[name].stated.version)
        self._put(name, self._kernel.creation, replace(own, version=last_version + 1))
