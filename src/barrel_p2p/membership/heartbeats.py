"""Carries heartbeats between Python neighbours, each in the form that the neighbour understands."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.channel import Channel, Urgency
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.membership.lease_table import MAX_NODES
from barrel_p2p.membership.node_leases import Heartbeat, NodeLeases
from barrel_p2p.membership.packing import HeartbeatTable, Malformed
from barrel_p2p.membership.table import MembershipTable
from barrel_p2p.term.types import Atom

HEARTBEATS: Final = Atom(Feature.HEARTBEATS.value)
PACKED: Final = Atom(Feature.PACKED_HEARTBEATS.value)


class HeartbeatExchange:
    """``received(channel, heartbeats)`` gets each message in its plain form, which it must check."""

    def __init__(
        self,
        context: ServiceContext,
        leases: NodeLeases,
        table: MembershipTable,
        received: Callable[[Channel, object], None],
    ) -> None:
        self._context = context
        self._leases = leases
        self._table = table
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
        if not self._in_step:  # Else the next neighbour would get the names of past nodes.
            self._outgoing = HeartbeatTable()

    def _news(self, channels: list[Channel]) -> dict[Atom, Heartbeat]:
        """Members hear of clients from each other, so a client between members doesn't pass those heartbeats on."""
        heartbeats = self._leases.heartbeats()
        if not self._context.is_client or any(channel.is_client for channel in channels):
            return heartbeats
        own = self._context.name
        return {node: beat for node, beat in heartbeats.items() if node == own or not self._table[node].is_client}

    def _send_packed(self, heartbeats: dict[Atom, Heartbeat], channels: list[Channel]) -> None:
        if len(self._outgoing) > 2 * min(self._table.count, MAX_NODES):  # Most slots belong to past nodes.
            self._outgoing = HeartbeatTable()
            self._in_step.clear()
        for channel in channels:
            if channel not in self._in_step:
                self._context.send(channel.name, PACKED, self._outgoing.snapshot(), urgency=Urgency.ALWAYS)
        self._in_step = set(channels)
        message = self._outgoing.pack(heartbeats)
        for channel in channels:
            self._context.send(channel.name, PACKED, message, urgency=Urgency.ALWAYS)

    def _take_plain(self, channel: Channel, message: object) -> None:
        if isinstance(message, dict) and not message:
            self._withholding.add(channel)
        else:
            self._received(channel, message)

    def _unpack(self, channel: Channel, message: object) -> None:
        if channel not in self._incoming:
            self._incoming[channel] = HeartbeatTable()
        try:
            heartbeats = self._incoming[channel].unpack(message)
        except Malformed as error:
            self.forget(channel)
            channel.break_off(f"malformed heartbeats: {error}")
        else:
            if channel.name in heartbeats:
                self._withholding.discard(channel)
            self._received(channel, heartbeats)
