"""The address hints of 0.13.0, which knows no stated addresses. A cluster without such a node has no hints.

A hint says where a member with a DNS name listens that has just started, because name servers may still have its old
address. Its neighbours make the hint. Each node passes it on once, and gives a new neighbour all that it has::

    [{Node, Creation, Ip, Port, SecondsLeft}]

Neighbours of 0.13.0 also get each stated IP address in this form.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.channel import Channel, Urgency
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.membership.node_leases import NodeLeases
from barrel_p2p.membership.peer import State
from barrel_p2p.membership.table import MembershipTable
from barrel_p2p.net.discovery.lookup import is_ip, is_loopback
from barrel_p2p.net.discovery.stated import Stated
from barrel_p2p.options import Address
from barrel_p2p.overlay.hyparview.events import Notification, PeerUp
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.support.clock import Timers
from barrel_p2p.term.node_name import has_ephemeral_name, host_of, is_node_name
from barrel_p2p.term.types import Atom

NAME: Final = Atom(Feature.ADDRESS_HINTS.value)
#: A hint's life, from the start of its node. Kubernetes' name servers cache for 30 s, and caches may be chained.
LIFE_S: Final = 120
MAX_HINTS: Final = 256  # Further nodes that start within that time are found by DNS alone.
MAX_IP_LENGTH: Final = 64  # characters. The zone of an IPv6 address may be any text.
MAX_CREATION: Final = 0xFFFF_FFFF


class _Incarnation(Struct, frozen=True):
    node: Atom
    creation: int


class _Hint(Struct, frozen=True):
    address: Address
    expires_at: float


class AddressHints:
    def __init__(
        self,
        kernel: Kernel,
        overlay: Overlay,
        table: MembershipTable,
        leases: NodeLeases,
        stated_by: Callable[[Atom], Stated | None],
    ) -> None:
        self._kernel = kernel
        self._overlay = overlay
        self._table = table
        self._leases = leases
        self._stated_by = stated_by
        self._hints: dict[_Incarnation, _Hint] = {}  # the latest last, until each expires
        self._expiries = Timers(kernel)  # by incarnation
        if not kernel.options.over_tcp:
            kernel.serve(NAME, self._received)
            overlay.listen(self._view_changed)

    def stop(self) -> None:
        self._expiries.close()

    def address_of(self, node: Atom) -> Stated | None:
        """The address of the node's latest incarnation, unless that incarnation is gone."""
        for incarnation, hint in reversed(self._hints.items()):
            if incarnation.node == node:
                is_gone = self._table[node].of_incarnation(incarnation.creation).state in (State.DEAD, State.ENDED)
                ip, port = hint.address
                return None if is_gone else Stated(port=port, ip=ip, may_be_mapped=True)
        return None

    def stated(self, node: Atom) -> None:
        """A node has stated a new address."""
        for neighbour in self._overlay.linked:
            self._translate([node], neighbour)

    def _translate(self, nodes: Iterable[Atom], neighbour: Atom) -> None:
        if not self._needs_hints(neighbour) or self._kernel.is_client:
            return
        entries = []
        for node in nodes:
            stated, creation = self._stated_by(node), self._leases.creation(node)
            if stated is not None and stated.ip and not has_ephemeral_name(node):
                entries.append((node, creation, stated.ip, stated.port, LIFE_S))
        if entries:
            self._kernel.send(neighbour, NAME, entries[:MAX_HINTS], urgency=Urgency.ALWAYS)

    def _needs_hints(self, peer: Atom) -> bool:
        channel = self._kernel.channel(peer)
        return channel is not None and channel.is_python and not channel.understands(Feature.STATED_ADDRESSES)

    def _view_changed(self, what: Notification) -> None:
        if not isinstance(what, PeerUp):
            return
        neighbour = Atom(what.peer)
        self._send(list(self._hints), [neighbour])
        if not self._needs_hints(neighbour):
            return
        self._translate(self._leases.nodes(), neighbour)
        channel, address = self._kernel.channel(neighbour), self._overlay.address_of(neighbour)
        if channel is None or channel.is_client or channel.started_by is None or address is None:
            return
        incarnation = _Incarnation(neighbour, channel.creation)
        if self._add(incarnation, address, channel.started_by + LIFE_S - self._kernel.now()):
            self._pass_on([incarnation], source=neighbour)

    def _received(self, channel: Channel, message: Any) -> None:
        if not isinstance(message, list):
            return
        is_from_this_machine = is_loopback(channel.connection.peer_address[0])
        news = []
        for entry in message[:MAX_HINTS]:
            match entry:
                case (Atom() as node, int(creation), str(ip), int(port), int(left_s)):
                    incarnation, address = _Incarnation(node, creation), (ip, port)
                    is_usable = _is_valid(incarnation, address) and (is_from_this_machine or not is_loopback(ip))
                    if is_usable and self._add(incarnation, address, min(left_s, LIFE_S)):
                        news.append(incarnation)
        self._pass_on(news, source=channel.name)

    def _add(self, incarnation: _Incarnation, address: Address, left_s: float) -> bool:
        """Keep a hint. Return whether it is news."""
        needs_dns = incarnation.node != self._kernel.name and not is_ip(host_of(incarnation.node))
        has_stated = (
            self._stated_by(incarnation.node) is not None
            and self._leases.creation(incarnation.node) == incarnation.creation
        )
        if not needs_dns or has_stated or left_s <= 0 or incarnation in self._hints or len(self._hints) >= MAX_HINTS:
            return False
        self._hints[incarnation] = _Hint(address, self._kernel.now() + left_s)
        self._expiries.start(incarnation, left_s, self._hints.pop, incarnation)
        self._kernel.carrier.check_address(incarnation.node)
        return True

    def _pass_on(self, incarnations: list[_Incarnation], *, source: Atom) -> None:
        self._send(incarnations, [neighbour for neighbour in self._overlay.linked if neighbour != source])

    def _send(self, incarnations: list[_Incarnation], neighbours: list[Atom]) -> None:
        if not incarnations or self._kernel.is_client:
            return
        message = [self._entry(incarnation) for incarnation in incarnations]
        for neighbour in neighbours:
            # A hint must not come after the heartbeat that makes others dial its node.
            self._kernel.send(neighbour, NAME, message, urgency=Urgency.ALWAYS)

    def _entry(self, incarnation: _Incarnation) -> tuple[Atom, int, str, int, int]:
        """Each hop costs a second, so that no hint circulates for ever."""
        hint = self._hints[incarnation]
        left_s = int(hint.expires_at - self._kernel.now()) - 1
        return incarnation.node, incarnation.creation, *hint.address, left_s


def _is_valid(incarnation: _Incarnation, address: Address) -> bool:
    ip, port = address
    is_address = len(ip) <= MAX_IP_LENGTH and is_ip(ip) and 0 < port <= 0xFFFF
    return is_address and is_node_name(incarnation.node) and 0 <= incarnation.creation <= MAX_CREATION
