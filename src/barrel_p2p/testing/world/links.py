"""The links between simulated hosts: latency, bandwidth, loss, and cuts."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from random import Random
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.term.node_name import host_of
from barrel_p2p.testing.clock import Clock
from barrel_p2p.testing.scenario import Network

# Linux limits the reports of closed ports that it sends to one address: ``icmp_ratelimit`` in icmp(7).
REPORT_INTERVAL_MS: Final = 1000
REPORT_BURST: Final = 6
FIRST_PORT: Final = 20_000  # of those that hosts get by default
NOTICE_LIFE_MS: Final = 2000  # the least for which a notice counts, as in ``rust/src/platform/linux/notices.rs``


class Machine:
    """What the hosts with one address share: the kernel's budget for reports of closed ports, and their notices."""

    def __init__(self, clock: Clock) -> None:
        self.ports: list[Port] = []
        self._clock = clock
        self._full_at_ms: dict[Machine, int] = {}  # when the budget for each receiver is whole again
        self._notices: dict[Hashable, int] = {}  # when each was posted, by the incarnation that it is about

    def reports_to(self, receiver: Machine) -> bool:
        """Whether a packet to a closed port gets a report now, which uses up some of the budget."""
        if receiver is self:
            return True
        now = self._clock.ms
        full_at = max(now, self._full_at_ms.get(receiver, now)) + REPORT_INTERVAL_MS
        if full_at - now > REPORT_BURST * REPORT_INTERVAL_MS:
            return False
        self._full_at_ms[receiver] = full_at
        return True

    def post_notice(self, run: Hashable) -> None:
        self._notices[run] = self._clock.ms

    def has_notice(self, run: Hashable) -> bool:
        return run in self._notices and self._clock.ms - self._notices[run] < NOTICE_LIFE_MS


class Port:
    """A host as the network sees it.

    Attributes:
        machine: It is the same for hosts whose nodes have the same address in their names.
        free_number: The UDP port of its node, unless that has a ``listen_port``. No other host has it.
        number: The UDP port of its latest node.
        contacts: The ``contact_nodes`` of that node.
        powered: The operating system runs. It refuses packets if no node listens.
        plugged_in: The host can send and receive.
        frozen: The node's process is stopped, so it answers nothing.
        slow_ms: By how much later the host gets its packets.
        listener: The carrier of the node, while it lets peers in.
        watchers: Each connection of the host has a function here, which is called after a fault.
    """

    def __init__(self, name: str, machine: Machine, free_number: int) -> None:
        self.name = name
        self.machine = machine
        self.free_number = self.number = free_number
        self.contacts: Sequence[str] = ()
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
        self._machines: dict[str, Machine] = {}

    def add_port(self, name: str) -> Port:
        machine = self._machines.setdefault(host_of(name), Machine(self.clock))
        port = self.ports[name] = Port(name, machine, FIRST_PORT + len(self.ports) % FIRST_PORT)
        machine.ports.append(port)
        return port

    def share_contacts(self, one: Port, other: Port) -> bool:
        """Whether the contacts of two hosts, and those of their contacts, lead them into one cluster."""
        return not self._led_to(one).isdisjoint(self._led_to(other))

    def _led_to(self, port: Port) -> set[str]:
        found, unseen = {port.name}, [port]
        while unseen:
            contacts = set(unseen.pop().contacts) - found
            found |= contacts
            unseen += [self.ports[name] for name in contacts if name in self.ports]
        return found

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
