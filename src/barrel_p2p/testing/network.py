"""The simulated network: latency, loss, failed connections and partitions.

A channel is a pair of ``End``. A message arrives after the latency of the channel and a jitter, in order, while both
ends are open. ``scenario.Network`` describes the modes.

A host notices after the detection time that its peer has died or is cut off. Messages that it sends until then are
lost. If a partition ends before somebody noticed it, the messages arrive after all.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from random import Random
from typing import Any

from barrel_p2p.overlay.hyparview.events import Kind
from barrel_p2p.term.types import Atom
from barrel_p2p.testing.clock import Clock
from barrel_p2p.testing.scenario import Network


class End:
    """One end of a channel.

    Attributes:
        last_ms: When the last message to this end arrives.
        held: Messages that a partition holds up.
    """

    __slots__ = ("held", "last_ms", "latency", "member", "open", "other", "peer")

    def __init__(self, member: Host, peer: Host, latency: float) -> None:
        self.member = member
        self.peer = peer
        self.latency = latency
        self.last_ms = 0
        self.open = True
        self.held: list[tuple[Atom, Any]] = []
        self.other: End = self


class Host:
    """A node as the network sees it. A node that restarts is another host of the same name.

    Attributes:
        number: Counts the hosts of a simulation.
        ends: The ends of its open channels, by peer.
        slow_ms: By how much later it gets its messages.
        up_ms: When it had its first neighbour, or -1.
    """

    def __init__(self, name: str, number: int, kind: Kind) -> None:
        self.name = Atom(name)
        self.number = number
        self.kind: Kind = kind
        self.alive = True
        self.ends: dict[str, End] = {}
        self.slow_ms = 0.0
        self.up_ms = -1

    def received(self, end: End, name: Atom, message: Any) -> None:
        """A message for a registered name has come to ``end``, which may be closed."""

    def connected(self, peer: Host) -> None:
        """There is a channel to ``peer``."""

    def connect_failed(self, peer: str) -> None:
        """No channel could be made."""

    def lost(self, peer: str) -> None:
        """The channel is gone."""

    def needs(self, peer: str) -> bool:
        """Whether the channel must stay open."""
        raise NotImplementedError


class SimulatedNetwork:
    """Moves messages between ``hosts``, which has the current host of each name."""

    def __init__(self, settings: Network, clock: Clock, rng: Random, hosts: Mapping[str, Host]) -> None:
        self._settings = settings
        self._clock = clock
        self._random = rng.random
        self._hosts = hosts
        self._uniform = rng.uniform
        self._plain = settings.plain
        self._cut: Callable[[Host, Host], bool] | None = None  # whether nothing gets from the first to the second

    # --- messages -----------------------------------------------------------------------------------------------------

    def send(self, end: End, name: Atom, message: Any) -> None:
        """Send a message to a registered name at the other end."""
        settings, clock, peer = self._settings, self._clock, end.peer
        ms = int(clock.ms + end.latency + self._random() * settings.jitter_ms) + int(peer.slow_ms)
        if self._cut is not None and self._cut(end.member, peer):
            if settings.mode == "channel":
                end.held.append((name, message))
        elif settings.mode == "channel":
            while not self._plain and self._random() < settings.loss:
                ms += int(settings.resend_ms)
            end.last_ms = max(ms, end.last_ms)
            clock.at(end.last_ms, peer.received, end.other, name, message)
        elif self._random() >= settings.loss:
            if self._random() < settings.reorder:
                ms += int(self._random() * settings.resend_ms)
            clock.at(ms, peer.received, end.other, name, message)
            if self._random() < settings.duplicate:
                clock.at(ms + int(self._random() * settings.resend_ms), peer.received, end.other, name, message)

    # --- channels -----------------------------------------------------------------------------------------------------

    def connect(self, host: Host, peer: str) -> None:
        """Try to make a channel. The handshakes take three times the latency. A failure takes a while."""
        end = host.ends.get(peer)
        if end is not None and end.open and end.other.open:
            self._clock.after(0, self._tell_again, end)
            return
        latency = self._uniform(*self._settings.latency_ms)
        target = self._hosts.get(peer)
        apart = target is not None and self._apart(host, target)
        reachable = target is not None and target.alive and not apart
        if reachable and self._random() >= self._settings.connect_failure:
            self._clock.after(3 * latency, self._connect_done, host, target, latency)
        else:
            refused = self._random() < self._settings.refused and not apart
            wait = 2 * latency if refused else self._settings.connect_timeout * 1000
            self._clock.after(wait, self._connect_failed, host, peer)

    def _connect_done(self, host: Host, target: Host, latency: float) -> None:
        if not host.alive:
            return
        if not target.alive or self._apart(host, target):
            self._connect_failed(host, target.name)
            return
        for near, far in ((host, target), (target, host)):
            old = near.ends.get(far.name)
            if old is not None:
                if old.open and old.other.open:
                    return  # both dialled, and the other connection is in use already
                self._break(old)
        end, other = End(host, target, latency), End(target, host, latency)
        end.other, other.other = other, end
        host.ends[target.name] = end
        target.ends[host.name] = other
        target.connected(host)
        host.connected(target)

    def _tell_again(self, end: End) -> None:
        if end.member.alive and end.open:
            end.member.connected(end.peer)

    def _connect_failed(self, host: Host, peer: str) -> None:
        if host.alive:
            host.connect_failed(peer)

    def close(self, end: End, *, politely: bool) -> None:
        """Close a channel after its last message. ``politely``: unless somebody needs it by then."""
        if politely:
            self._clock.after(self._settings.idle_close * 1000, self._close_unused, end)
        else:
            self._clock.at(max(end.last_ms, self._clock.ms) + int(end.latency), self._break, end.other)
            self._break(end)

    def _close_unused(self, end: End) -> None:
        other = end.other
        if end.open and other.open and not end.member.needs(end.peer.name) and not other.member.needs(other.peer.name):
            self._break(end)
            self._break(other)

    def _break(self, end: End) -> None:
        """The owner of ``end`` notices that the channel is gone."""
        if end.open:
            end.open = False
            host = end.member
            if host.ends.get(end.peer.name) is end:
                del host.ends[end.peer.name]
            if host.alive:
                host.lost(end.peer.name)

    def detach(self, host: Host) -> None:
        """``host`` has died. Its peers notice that after the detection time."""
        for end in list(host.ends.values()):
            end.open = False
            self._clock.after(self._detection(), self._break, end.other)
        host.ends.clear()

    def _detection(self) -> float:
        return 1000 * self._uniform(*self._settings.detection)

    # --- partitions ---------------------------------------------------------------------------------------------------

    def cut(self, cut: Callable[[Host, Host], bool]) -> None:
        """From now on nothing gets from ``a`` to ``b`` if ``cut(a, b)``."""
        self._cut = cut
        self._plain = False
        for host in self._hosts.values():
            for end in host.ends.values():
                if cut(end.member, end.peer):
                    self._clock.after(self._detection(), self._break_if_cut, end, cut)

    def _break_if_cut(self, end: End, cut: Callable[[Host, Host], bool]) -> None:
        """One direction is enough: the receiver hears nothing, and the sender gets no acknowledgement."""
        if self._cut is cut and cut(end.member, end.peer):
            self._break(end)
            self._break(end.other)

    def heal(self) -> None:
        """End the partition. The held messages arrive."""
        self._cut = None
        self._plain = self._settings.plain
        for host in self._hosts.values():
            for end in list(host.ends.values()):
                held, end.held = end.held, []
                for name, message in held:
                    self.send(end, name, message)

    def _apart(self, a: Host, b: Host) -> bool:
        return self._cut is not None and (self._cut(a, b) or self._cut(b, a))
