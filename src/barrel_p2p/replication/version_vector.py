"""The version vector of a replica. With it a removed value stays removed after its tombstone is collected.

A tombstone can't be kept for ever. After it is gone, a replica that was away since before the removal offers the old
value, and a last-write-wins map can't tell that from a new one. So each replica keeps a vector. It holds a span of
stamps for each writer N, which promises

    every write of N stamped within the span has reached my map: it is there, or was replaced, or was removed.

If a value (N, s) is offered, the map has no such key, and s is within the span of N, then the value was removed. It is
refused, and the sender gets a tombstone. This is the version vector of the optimised OR-set (Bieniusa et al., "An
Optimized Conflict-free Replicated Set", INRIA RR-8083, 2012), with stamps instead of counters. Stamps have gaps, so the
arrival of s doesn't prove that nothing before s is missing. There are two proofs:

- A writer has seen all its own writes since it started, or since its first start if it keeps them on disk.
- If two replicas are equal, each has seen what the other has seen. Each then takes the union of both spans of a writer.
  If there is a gap between the two spans, the later one is kept: a node may not know what it wrote before it lost its
  memory.

The stamps of two incarnations of a node can overlap: the first incarnation has followed a clock that is ahead, or its
own clock was set back. The second run then writes into the end of the first one's span, and lacks the writes at the
start of its own. So only the *core* of a span is a proof, which is the span without a margin at each end.

A tombstone is *stable* when the core of every known writer has passed it. Every value that it could remove has then
been seen, so it may be collected. Some writers hold this up: one that fell silent, one that started a short while ago,
and an Erlang node, which doesn't tell what it has seen. So there is a second, hard horizon. Tombstones behind it are
collected in any case, and nobody waits for a writer that was last heard of behind it. There the
margins count too, because nothing else is left to keep a removed value away.

Clients come and go all day, and most never write. ``MapState`` therefore lets a client into the vector only with its
first value. It takes the client out again when its last value is gone and the hard horizon has passed.
The tables whose entries end with their node treat members likewise, but wait only for an hour.

A map keeps the rows of its past members, because a node may return with their values after any time. Such rows no
longer change, so they are *archived* (``past_writers``). Only the *recent* rows are sent, written and scanned
regularly. A row that changes is recent again.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from barrel_p2p.replication.archive import Archive
from barrel_p2p.term.types import Atom

MAX_WRITERS: Final = 4096  # well above the nodes of a cluster; then those that were silent longest are forgotten
FORGOTTEN: Final = MAX_WRITERS // 8  # at once: with a search for each, a message of many names would take minutes

Span = tuple[int, int]  # from and to, both included
NOTHING: Final[Span] = (0, -1)
Row = tuple[Atom, Span, int]  # a writer with its span, which may be ``NOTHING``, and its last sign of life


class VersionVector:
    """What a copy has seen of each writer.

    ``margin`` is the difference of stamps by which two incarnations of a node may overlap.

    A row ends with ``discard``, or when ``MAX_WRITERS`` is reached. Until then its writer is in one of three places.

    Attributes:
        recent: The rows that aren't archived.
        past: The archived rows that equal copies share.
        unshared: The archived rows that only this node needs.
        spans_forgotten: Counts the effects of ``forget``. Other nodes may still have those spans.
        keeps_spans: False after ``give_up_spans``.
    """

    def __init__(self, margin: int = 0) -> None:
        self._margin = margin
        self._spans: dict[Atom, Span] = {}
        self._heard: dict[Atom, int] = {}  # of the same writers: the latest stamp at which each was alive
        self.recent: dict[Atom, None] = {}
        self.past = Archive()
        self.unshared = Archive()
        self.spans_forgotten = 0
        self.keeps_spans = True

    def covers(self, node: Atom, stamp: int, hard: int = 0) -> bool:
        """Whether the write has reached the map. ``hard`` is the hard horizon."""
        since, until = self._spans.get(node, NOTHING)
        if not since <= stamp <= until:
            return False
        return stamp < hard or since + self._margin <= stamp <= until - self._margin

    def meet(self, node: Atom, stamp: int) -> None:
        """Record that a writer was alive at ``stamp``. That says nothing about its writes."""
        if node not in self._spans:
            self.advance(node, *NOTHING)
        if stamp > self._heard[node]:
            if node not in self.recent:
                self.unarchive(node)
            self._heard[node] = stamp

    def advance(self, node: Atom, since: int, until: int) -> None:
        """Record that every write of ``node`` stamped from ``since`` to ``until`` has reached the map."""
        if not self.keeps_spans and (since, until) != NOTHING:
            return self.meet(node, until)
        mine = self._spans.get(node)
        if mine is None:
            if len(self._spans) >= MAX_WRITERS:
                for oldest in sorted(self._heard, key=lambda name: (self._heard[name], name))[:FORGOTTEN]:
                    self.discard(oldest)
            self.recent[node] = None
        elif since + self._margin <= mine[1] and mine[0] + self._margin <= until:
            since, until = min(since, mine[0]), max(until, mine[1])
        elif until <= mine[1]:
            return
        if node not in self.recent and (since, until) != mine:
            self.unarchive(node)
        self._spans[node] = (since, until)
        self._heard[node] = max(until, self._heard.get(node, 0))

    def forget(self, node: Atom) -> None:
        """Let the writes of ``node`` in again, because entries were dropped without a tombstone."""
        if node in self._spans:
            self.unarchive(node)
            self._spans[node] = NOTHING
            self.spans_forgotten += 1

    def give_up_spans(self) -> None:
        """Keep only signs of life from now on, because values will go although nobody has removed them."""
        self.keeps_spans = False
        for node in self._spans:
            self.forget(node)

    def discard(self, node: Atom) -> None:
        """Forget a writer."""
        if node in self._spans:
            self.unarchive(node)
            del self._spans[node], self._heard[node], self.recent[node]

    def archive(self, node: Atom, archive: Archive) -> None:
        """Move a recent row to ``past`` or ``unshared``."""
        del self.recent[node]
        archive.add(node, self._spans[node], self._heard[node])

    def unarchive(self, node: Atom) -> None:
        """Make the row of a known writer recent. This comes before each change of the row."""
        self.past.discard(node, self._heard[node])
        self.unshared.discard(node, self._heard[node])
        self.recent[node] = None

    def stable(self, hard: int) -> int:
        """The stamp up to which all writes since ``hard`` have been seen. Writers silent since ``hard`` don't count."""
        return min((self.until(node, hard) for node in self.heard_since(hard)), default=0)

    def heard_since(self, stamp: int) -> Iterator[Atom]:
        """The writers that were alive at ``stamp`` or later. This looks at no archived row of an earlier day."""
        candidates = chain(self.past.from_day_of(stamp), self.unshared.from_day_of(stamp), self.recent)
        return (node for node in candidates if self._heard[node] >= stamp)

    def until(self, node: Atom, hard: int) -> int:
        """As ``stable``, for one writer, even a silent one."""
        since, until = self._spans.get(node, NOTHING)
        return until - self._margin if since + self._margin <= hard else -1

    def heard(self, node: Atom) -> int:
        """The latest stamp at which a known writer was alive."""
        return self._heard[node]

    def span(self, node: Atom) -> Span:
        """The span of a known writer."""
        return self._spans[node]

    def rows(self, nodes: Iterable[Atom]) -> Iterator[Row]:
        """The rows of known writers."""
        return ((node, self._spans[node], self._heard[node]) for node in nodes)

    def items(self) -> Iterator[Row]:
        """All rows."""
        return self.rows(self._spans)

    def __contains__(self, node: object) -> bool:
        return node in self._spans
