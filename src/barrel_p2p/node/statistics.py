"""Plain data about a node and its peers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.flags import Flags
from barrel_p2p.metrics.telemetry import Metric
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.term.types import Atom


@dataclass(frozen=True, slots=True)
class PeerInfo:
    """A connected peer, as it presented itself in the handshake.

    Attributes:
        name: Its node name.
        address: Its IP address and port.
        public_key: Its Ed25519 key, whose possession it proved. None over TCP, or if it skipped the exchange.
        first_contact: Whether its key was not pinned before this connection.
        clock_offset_ms: How far its clock is ahead of ours, including the time that the message took. None if it told
            no time.
        flags: The distribution flags that it offered.
    """

    name: Atom
    address: tuple[str, int]
    public_key: bytes | None
    first_contact: bool
    clock_offset_ms: int | None
    flags: Flags

    @classmethod
    def of(cls, channel: Channel) -> PeerInfo:
        """For the library. Programs call ``Node.peer_info``."""
        proven = channel.proven
        return cls(
            channel.name,
            channel.connection.peer_address,
            channel.public_key,
            proven is not None and proven.first_contact,
            None if proven is None else proven.clock_offset_ms,
            Flags(channel.flags),
        )


@dataclass(frozen=True, slots=True)
class PeerStatistics:
    """The traffic with a connected peer since its channel came up.

    Attributes:
        queued_bytes: Bytes that wait to be sent.
        busy: Whether senders have to wait at the moment.
        round_trip_ms: The smoothed round trip. None over TCP, which doesn't tell.
        busy_seconds: How long senders had to wait in total.
    """

    sent_messages: int
    received_messages: int
    queued_bytes: int
    busy: bool
    sent_bytes: int
    received_bytes: int
    round_trip_ms: float | None
    busy_seconds: float

    @classmethod
    def of(cls, channel: Channel) -> PeerStatistics:
        """For the library. Programs call ``Node.statistics``."""
        transport = channel.connection.stats()
        round_trip = transport.get("rtt_us")
        return cls(
            channel.sent_messages,
            channel.received_messages,
            channel.connection.queued,
            channel.gate.closed,
            transport.get("bytes_sent", 0),
            transport.get("bytes_received", 0),
            None if round_trip is None else round_trip / 1000,
            channel.busy_time,
        )


@dataclass(frozen=True, slots=True)
class OverlayStatistics:
    """The overlay as this node sees it.

    Attributes:
        active, passive: Sizes of the views.
        eager, lazy: Neighbours that get broadcasts in full, and neighbours that get only announcements.
        dropped: Malformed or forged messages of peers, by reason.
        closed_idle: Channels that were closed because nobody used them.
        refused: Refused entries of replicated states, and refused requests to services, as ``"instance: reason"``.
    """

    active: int
    passive: int
    eager: int
    lazy: int
    dropped: dict[str, int]
    closed_idle: int
    refused: dict[str, int]

    @classmethod
    def of(cls, overlay: Overlay, refused: dict[str, int]) -> OverlayStatistics:
        """For the library. Programs call ``Node.statistics``."""
        gossip = overlay.gossip
        return cls(
            active=len(overlay.active),
            passive=len(overlay.passive),
            eager=len(gossip.eager),
            lazy=len(gossip.lazy),
            dropped=dict(Counter(overlay.dropped) + Counter(gossip.dropped)),
            closed_idle=overlay.idle.closed,
            refused=refused,
        )


@dataclass(frozen=True, slots=True)
class Statistics:
    """A node at one moment.

    Attributes:
        processes: The number of its processes.
        peers: The connected peers, by node name.
        metrics: All metrics by name, such as ``barrel_p2p.channel.count``. ``docs/reference/metrics.md`` lists them.
    """

    processes: int
    peers: dict[Atom, PeerStatistics]
    overlay: OverlayStatistics
    metrics: Mapping[str, Metric]
