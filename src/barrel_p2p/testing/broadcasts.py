"""Records who got each broadcast, how often and over how many hops. The messages themselves don't count their hops."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from barrel_p2p.term.types import Atom
from barrel_p2p.testing.clock import Clock
from barrel_p2p.testing.network import Host


@dataclass(slots=True)
class Entry:
    """A broadcast that is under way."""

    id: bytes
    number: int
    at_ms: int
    quiet: bool
    born: int  # the number of members at its start
    label: str = ""
    hops: bytearray = field(default_factory=bytearray)  # by number of the member: hops + 1, or 0 if it got nothing
    payloads: int = 0
    last_hop: int = 0
    last_ms: int = 0


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of one broadcast."""

    label: str
    """The label of the broadcast's group in the scenario."""
    at: float
    """When the broadcast was sent, in simulated seconds."""
    quiet: bool
    """Whether no fault happened around the broadcast."""
    expected: int
    """The number of nodes that lived from the start of the broadcast to its end."""
    reached: int
    """How many of the expected nodes got the broadcast."""
    redundancy: float
    """The paper's relative message redundancy: payloads per node, less the one that it needs."""
    last_hop: int
    """The number of hops to the last node."""
    seconds: float
    """The time until the last node got the broadcast."""

    @property
    def reliability(self) -> float:
        """The share of the expected nodes that got the broadcast, from 0 to 1."""
        return self.reached / self.expected if self.expected else 1.0


class Ledger:
    """The broadcasts of a simulation.

    Attributes:
        outcomes: The broadcasts that are over.
        twice: Broken promises: broadcasts that were delivered to a member again.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._open: dict[bytes, Entry] = {}
        self._count = 0
        self.outcomes: list[Outcome] = []
        self.twice: list[str] = []

    def open(self, id: bytes, label: str, born: int, *, quiet: bool) -> Entry:
        """Start a broadcast. ``quiet``: nothing has gone wrong for some time."""
        entry = Entry(id, self._count, self._clock.ms, quiet, born, label, bytearray(born))
        self._count += 1
        self._open[id] = entry
        return entry

    def count_payload(self, id: bytes) -> None:
        entry = self._open.get(id)
        if entry is not None:
            entry.payloads += 1

    def delivered(self, id: bytes, member: Host, sender: Host | None) -> None:
        entry = self._open.get(id)
        if entry is None:
            return
        hops = entry.hops
        number = member.number
        if number >= len(hops):
            hops.extend(bytes(number + 1 - len(hops)))
        if hops[number]:
            self.twice.append(f"broadcast {entry.number} was delivered twice to {member.name}")
            return
        hop = hops[sender.number] if sender is not None and sender.number < len(hops) else 0
        hops[number] = min(hop + 1, 255)
        if number < entry.born:  # members that came later may get it, too
            entry.last_hop = max(hop, entry.last_hop)
            entry.last_ms = self._clock.ms

    def close(self, entry: Entry, members: Iterable[Host], *, disturbed_ms: int) -> tuple[Outcome, list[Atom]]:
        """End a broadcast. Returns its outcome, and the names of the members that should have it but don't."""
        del self._open[entry.id]
        hops = entry.hops
        expected = [m for m in members if m.alive and m.number < entry.born and 0 <= m.up_ms < entry.at_ms]
        missed = [m.name for m in expected if not hops[m.number]]
        got = sum(1 for hop in hops if hop)
        outcome = Outcome(
            label=entry.label,
            at=entry.at_ms / 1000,
            quiet=entry.quiet and disturbed_ms <= entry.at_ms,
            expected=len(expected),
            reached=len(expected) - len(missed),
            redundancy=entry.payloads / (got - 1) - 1 if got > 1 else 0.0,
            last_hop=entry.last_hop,
            seconds=(entry.last_ms - entry.at_ms) / 1000,
        )
        self.outcomes.append(outcome)
        return outcome, missed
