"""The links between simulated hosts: latency, bandwidth, loss, and cuts."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from random import Random
from typing import Any

from msgspec import Struct

from barrel_p2p.testing.clock import Clock
from barrel_p2p.testing.scenario import Network


class Port:
    """A host as the network sees it.

    Attributes:
        powered: The operating system runs. It refuses packets if no node listens.
        plugged_in: The host can send and receive.
        frozen: The node's process is stopped, so it answers nothing.
        slow_ms: By how much later the host gets its packets.
        listener: The carrier of the node, while it lets peers in.
        watchers: Each connection of the host has a function here, which is called after a fault.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.powered = True
        self.plugged_in = True
        self.frozen = False
        self.slow_ms = 0.0
        self.listener: Any = None
        self.watchers: dict[Hashable, Callable[[], None]] = {}

    def disturb(self) -> None:
        """Let the connections of this host find out what a fault means for them."""
        for watch in list(self.watchers.values()):
            watch()


class Link(Struct, eq=False):
    """One direction between two hosts. All connections between them share it.

    Attributes:
        latency_ms: The time that a packet travels.
        bandwidth: Bytes per second. None: no limit.
        cut: Nothing passes. ``World.cut`` sets this.
    """

    source: Port
    target: Port
    latency_ms: float
    bandwidth: float | None = None
    cut: bool = False
    _free_ms: float = 0.0

    @property
    def works(self) -> bool:
        return not self.cut and self.source.plugged_in and self.target.plugged_in and self.target.powered

    def transmit(self, size: int, now_ms: int) -> float:
        """Return the time at which ``size`` more bytes have arrived."""
        if self.bandwidth is None:
            return now_ms + self.latency_ms + self.target.slow_ms
        self._free_ms = max(self._free_ms, now_ms) + 1000 * size / self.bandwidth
        return self._free_ms + self.latency_ms + self.target.slow_ms


class Links:
    """The network of a world.

    Attributes:
        ports: The hosts, by the names of their nodes.
        tap: Gets the sender, the receiver and the bytes of each message that is sent after a handshake.
    """

    def __init__(self, settings: Network, clock: Clock, rng: Random) -> None:
        self.clock = clock
        self.rng = rng
        self.ports: dict[str, Port] = {}
        self.tap: Callable[[str, str, bytes], None] | None = None
        self.settings = settings
        self._links: dict[tuple[Port, Port], Link] = {}

    def between(self, source: Port, target: Port) -> Link:
        if (source, target) not in self._links:
            latency_ms = self.rng.uniform(*self.settings.latency_ms)
            self._links[source, target] = Link(source, target, latency_ms)
            self._links[target, source] = Link(target, source, latency_ms)
        return self._links[source, target]

    def delay_ms(self) -> float:
        """Draw the jitter of a packet, with the time for retransmissions."""
        settings = self.settings
        delay = self.rng.random() * settings.jitter_ms
        while settings.loss and self.rng.random() < settings.loss:
            delay += settings.resend_ms
        return delay

    def heal(self) -> None:
        for link in self._links.values():
            link.cut = False
