"""Plain data about a node and its peers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.flags import Flags
from barrel_p2p.metrics.telemetry import Metric
from barrel_p2p.overlay.api import Gossip
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.term.types import Atom


@dataclass(frozen=True, slots=True)
class PeerInfo:
    """A connected peer, as it presented itself in the handshake."""

    name: Atom
    """The peer's node name."""
    address: tuple[str, int]
    """The peer's IP address and port."""
    public_key: bytes | None
    """The Ed25519 key whose possession the peer proved. None over TCP, or if the peer skipped the exchange."""
    first_contact: bool
    """Whether the peer's key was not pinned before this connection."""
    clock_offset_ms: int | None
    """How far the peer's clock is ahead of ours, including the time that the message took. None if the peer sent no
    time."""
    flags: Flags
    """The distribution flags that the peer offered."""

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
    """The traffic with a connected peer since its channel came up."""

    sent_messages: int
    """Messages sent to the peer, including those of the library."""
    received_messages: int
    """Messages received from the peer, including those of the library."""
    queued_bytes: int
    """Bytes that wait to be sent."""
    busy: bool
    """Whether senders have to wait at the moment."""
    sent_bytes: int
    """Bytes sent to the peer, as the transport counts them."""
    received_bytes: int
    """Bytes received from the peer, as the transport counts them."""
    round_trip_ms: float | None
    """The smoothed round trip. None over TCP, which doesn't tell."""
    busy_seconds: float
    """How long senders had to wait in total."""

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
    """The overlay as this node sees it."""

    active: int
    """The size of the active view, which holds the node's neighbours."""
    passive: int
    """The size of the passive view, which holds replacements for neighbours."""
    eager: int
    """The number of neighbours that get broadcasts in full."""
    lazy: int
    """The number of neighbours that get only announcements of broadcasts."""
    dropped: dict[str, int]
    """Malformed or forged messages of peers, by reason."""
    closed_idle: int
    """Channels that were closed because nobody used them."""
    refused: dict[str, int]
    """Refused entries of replicated states, and refused requests to services, as ``"instance: reason"``."""

    @classmethod
    def of(cls, overlay: Overlay, gossip: Gossip, refused: dict[str, int]) -> OverlayStatistics:
        """For the library. Programs call ``Node.statistics``."""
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
    """A node at one moment."""

    processes: int
    """The number of the node's processes."""
    peers: dict[Atom, PeerStatistics]
    """The connected peers, by node name."""
    overlay: OverlayStatistics
    """The node's neighbours, and the messages that it has dropped or refused."""
    metrics: Mapping[str, Metric]
    """All metrics by name, such as ``barrel_p2p.channel.count``. ``docs/reference/metrics.md`` lists them."""
