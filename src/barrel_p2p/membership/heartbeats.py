"""Carries heartbeats between Python neighbours."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.channel import Channel, Urgency
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.membership.addresses import Addresses
from barrel_p2p.membership.lease_table import MAX_NODES
from barrel_p2p.membership.node_leases import Heartbeat, NodeLeases
from barrel_p2p.membership.packing import HeartbeatTable, Malformed, Message
from barrel_p2p.membership.table import MembershipTable
from barrel_p2p.term.types import Atom

HEARTBEATS: Final = Atom(Feature.HEARTBEATS.value)
PACKED: Final = Atom(Feature.PACKED_HEARTBEATS.value)


class HeartbeatExchange:
    """Sends heartbeats to the neighbours, and receives theirs.

    ``received(channel, heartbeats)`` gets each message in its plain form, which it must check.
    """

    def __init__(
        self,
        context: ServiceContext,
        leases: NodeLeases,
        table: MembershipTable,
        addresses: Addresses,
        received: Callable[[Channel, object], None],
    ) -> None:
        self._context = context
        self._leases = leases
        self._table = table
        self._addresses = addresses
        self._received = received
        self._outgoing = HeartbeatTable()
        # An entry stays until the channel closes, or misses a message.
        self._in_step: set[Channel] = set()  # These have got the last packed message.
        self._incoming: dict[Channel, HeartbeatTable] = {}  # until the channel closes
        # An entry stays until the heartbeat is sent again, or the channel closes.
        self._warned: set[Channel] = set()  # These know that this node withholds its heartbeat.
        # An entry stays until the peer sends its heartbeat again, or the channel closes.
        self._withholding: set[Channel] = set()  # These withhold theirs.
        context.serve(HEARTBEATS, self._take_plain)
        context.serve(PACKED, self._unpack)

    def send(self, neighbours: list[Atom], urgency: Urgency) -> None:
        """Send the heartbeats that are new. Packed messages need one order, so only urgent ones are packed."""
        channels = list(filter(None, map(self._context.channel, neighbours)))
        heartbeats = self._news(channels)
        if not heartbeats:
            return
        if self._context.name in heartbeats:
            self._warned.clear()
        packing: list[Channel] = []
        for channel in channels:
            if urgency is Urgency.ALWAYS:
                packing.append(channel)
            elif news := self._leases.news_for(channel.name, heartbeats):
                self._context.send(channel.name, HEARTBEATS, news, urgency=urgency)
        if packing:
            self._send_packed(heartbeats, packing)

    def greet(self, channel: Channel) -> None:
        """Send a new neighbour the table at once, so that it has the addresses before its copy of the leases."""
        if not self._in_step:
            self._outgoing = HeartbeatTable()
            self._outgoing.pack(self._leases.living(), self._addresses.of)
        if channel not in self._in_step:
            self._in_step.add(channel)
            self._send_to(channel, self._outgoing.snapshot())

    def find_address(self, node: Atom) -> None:
        """Look in the neighbours' tables for the address of an incarnation whose lease has just arrived."""
        for incoming in self._incoming.values():
            self._read_address(incoming, node)

    def _read_address(self, incoming: HeartbeatTable, node: Atom) -> None:
        found = incoming.address_of(node)
        if found is None or self._addresses.offer(node, *found):
            incoming.unread.pop(node, None)

    def withhold(self) -> None:
        """Send one empty message in place of our heartbeats, so that nobody takes them for stuck.

        All peers get it, because a node that hears nothing doesn't know who has accepted it as a neighbour.
        """
        for channel in self._context.channels.values():
            if channel.is_python and channel not in self._warned:
                self._warned.add(channel)
                self._context.send(channel.name, HEARTBEATS, {}, urgency=Urgency.ALWAYS)

    def is_withholding(self, peer: Atom) -> bool:
        return self._context.channel(peer) in self._withholding

    def forget(self, channel: Channel) -> None:
        self._warned.discard(channel)
        self._withholding.discard(channel)
        self._in_step.discard(channel)
        self._incoming.pop(channel, None)

    def _news(self, channels: list[Channel]) -> dict[Atom, Heartbeat]:
        """Members hear of clients from each other, so a client between members doesn't pass those heartbeats on."""
        heartbeats = self._leases.heartbeats()
        if not self._context.is_client or any(channel.is_client for channel in channels):
            return heartbeats
        own = self._context.name
        return {node: beat for node, beat in heartbeats.items() if node == own or not self._table[node].is_client}

    def _send_packed(self, heartbeats: dict[Atom, Heartbeat], channels: list[Channel]) -> None:
        if len(self._outgoing) > 2 * min(self._table.count, MAX_NODES):  # Most slots belong to past nodes.
            self._in_step.clear()
        for channel in channels:
            self.greet(channel)
        self._in_step = set(channels)
        message = self._outgoing.pack(heartbeats, self._addresses.of)
        for channel in channels:
            self._send_to(channel, message)

    def _send_to(self, channel: Channel, message: Message) -> None:
        self._context.send(channel.name, PACKED, message, urgency=Urgency.ALWAYS)

    def _take_plain(self, channel: Channel, message: object) -> None:
        if isinstance(message, dict) and not message:
            self._withholding.add(channel)
        else:
            self._received(channel, message)

    def _unpack(self, channel: Channel, message: object) -> None:
        if channel not in self._incoming:
            self._incoming[channel] = HeartbeatTable()
        incoming = self._incoming[channel]
        try:
            heartbeats = incoming.unpack(message)
        except Malformed as error:
            self.forget(channel)
            channel.break_off(f"malformed heartbeats: {error}")
            return
        if channel.name in heartbeats:
            self._withholding.discard(channel)
        self._received(channel, heartbeats)
        if incoming.unread:  # A table has no heartbeats, but its addresses may be new.
            for node in [node for node in heartbeats or incoming.unread if node in incoming.unread]:
                self._read_address(incoming, node)
