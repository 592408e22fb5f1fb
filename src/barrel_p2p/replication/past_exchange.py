"""Brings the past rows of a map's version vector to the nodes that lack them.

The vector has a row for each writer, with the *span* of its stamps that a copy has seen. A row is *past* when its
writer has long been silent, and *recent* until then. A *round* is one comparison of two copies.

Between nodes with ``Feature.PAST_ROWS``, a round carries ``{abridged, Checksum, Vector}``. The vector has only the
recent rows and the receiver's own row. The checksum stands for the past rows. If the copies are equal and the checksums
are not, each side asks::

    A  {past_wanted, A, Checksum, Sums}     these are the checksums of my past rows, for some periods
    B  {past, B, Checksum, Rows}            these are my rows of the periods that differ
    B  {past, B, Checksum, changed}         or: my past rows are no longer the ones that you ask for

A span may be merged only from an equal copy. Both messages therefore repeat the checksum that B has told in the round.
It proves that B had these very rows then. So they are true for A, whatever B has merged since.

A node asks one peer at a time. A new node would otherwise get the whole past from each neighbour. A replica that
closes can't wait for a question, so it sends all its past rows to each peer that may be about to ask.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.replication.digests import write_sparse
from barrel_p2p.replication.map_state import MapState
from barrel_p2p.replication.vector_wire import write_past
from barrel_p2p.support.bounded import put_newest
from barrel_p2p.term.types import Atom

ANSWER_S: Final = 10.0  # until the next peer is asked, as for a round. A later answer still counts
MAX_PEERS: Final = 256  # far more than the neighbours and partners of a node
CHANGED: Final = Atom("changed")


class _Offer(Struct):
    """The checksum that a peer has told when both copies were equal."""

    checksum: int
    asked_at: float = -inf


class _Peer(Struct):
    told: int = 0  # our checksum in the last vector for the peer
    may_ask_until: float = -inf
    has: int | None = None  # its own checksum, or ours after we have answered it
    answered_in: tuple[int, int, int] | None = None  # the ``_situation`` after its last answer
    is_down: bool = False


class PastExchange:
    """The questions and answers of one replica. ``send`` gets the peer, the kind, the checksum and the content."""

    def __init__(self, state: MapState, send: Callable[[Atom, str, int, Any], None]) -> None:
        self._state = state
        self._past = state.seen.past
        self._send = send
        # A node that stops leaves the view before it closes its replicas, so the first two outlast ``PeerDown``.
        self._peers: dict[Atom, _Peer] = {}  # until it is down and can't ask, or ``MAX_PEERS`` others have followed
        self._offers: dict[Atom, _Offer] = {}  # until the answer, or ``MAX_PEERS`` others have followed
        self._unasked: dict[Atom, _Offer] = {}  # those of the offers that wait, until their turn or ``peer_down``
        self._awaited: Atom | None = None

    def _peer(self, name: Atom) -> _Peer:
        peer = self._peers.get(name) or _Peer()
        put_newest(self._peers, name, peer, MAX_PEERS)
        return peer

    def peer_up(self, peer: Atom) -> None:
        """The peer may be a new incarnation, with another past."""
        self._peers.pop(peer, None)

    def peer_down(self, peer: Atom, now: float) -> None:
        """Nobody waits for the peer any more, but its rows still count if they come."""
        self._unasked.pop(peer, None)
        if peer in self._peers:
            self._peers[peer].is_down = True
        self._forget_departed(now)
        if self._awaited == peer:
            self._awaited = None
            self.ask(now)

    def _forget_departed(self, now: float) -> None:
        departed = [name for name, peer in self._peers.items() if peer.is_down and now >= peer.may_ask_until]
        for name in departed:
            del self._peers[name]

    # --- taking -------------------------------------------------------------------------------------------------------

    def offered(self, peer: Atom, checksum: int, now: float, wall_ms: int) -> None:
        """A peer with an equal copy has past rows with this checksum."""
        self._state.archive_past(wall_ms)
        known = self._peer(peer)
        known.has = checksum
        known.may_ask_until = -inf  # If this is its ``agreed``, its question has come first.
        if checksum in (0, self._past.checksum) or known.answered_in == self._situation(checksum):
            return
        if self._awaited == peer and self._offers[peer].checksum == checksum and self._is_awaiting(now):
            return
        offer = self._unasked[peer] = _Offer(checksum)
        for dropped in put_newest(self._offers, peer, offer, MAX_PEERS):
            self._unasked.pop(dropped, None)
            if self._awaited == dropped:
                self._awaited = None
        self.ask(now)

    def has_offer_of(self, peer: Atom) -> bool:
        """Whether rows of a peer are still to come. They may be lost, so the next round must ask again."""
        return peer in self._offers

    def _situation(self, checksum: int) -> tuple[int, int, int]:
        """Two checksums may differ for hours, as with different clocks. The same question then gets the same answer."""
        return checksum, self._past.checksum, self._state.seen.spans_forgotten

    def _is_awaiting(self, now: float) -> bool:
        return self._awaited is not None and now < self._offers[self._awaited].asked_at + ANSWER_S

    def ask(self, now: float) -> None:
        """Ask the next peer, unless an answer is under way. Even a needless question tells it that we lack nothing."""
        if self._unasked and not self._is_awaiting(now):
            peer = self._awaited = next(iter(self._unasked))
            offer = self._unasked.pop(peer)
            offer.asked_at = now
            self._send(peer, "past_wanted", offer.checksum, write_sparse(self._past.summary()))

    def answered(self, peer: Atom, checksum: Any, rows: Any, now: float, wall_ms: int) -> bool:
        """Take ``past``. Return whether the peer's rows have changed, so that only a new round can bring them."""
        offer = self._offers.get(peer)
        if offer is None or offer.checksum != checksum:
            return False
        del self._offers[peer]
        self._unasked.pop(peer, None)
        if self._awaited == peer:
            self._awaited = None
        has_changed = rows.__class__ is Atom and rows == CHANGED
        if not has_changed:
            self._state.merge_past_rows(rows, wall_ms)
            self._peer(peer).answered_in = self._situation(offer.checksum)
        self.ask(now)
        return has_changed

    def forget_offers(self) -> None:
        """Our copy has dropped entries, so it no longer has all that an equal copy had."""
        self._offers.clear()
        self._unasked.clear()
        self._awaited = None

    # --- giving -------------------------------------------------------------------------------------------------------

    def checksum_for(self, peer: Atom, now: float) -> int:
        """Return the checksum for a vector that the peer gets now."""
        known = self._peer(peer)
        known.told = self._past.checksum
        known.may_ask_until = now + ANSWER_S
        return known.told

    def answer(self, peer: Atom, checksum: int, summary: dict[int, int]) -> None:
        """Answer ``past_wanted``, which has the ``Archive.summary`` of the peer."""
        if checksum != self._past.checksum:
            self._send(peer, "past", checksum, CHANGED)
            return
        self._peer(peer).has = checksum
        self._send(peer, "past", checksum, self._rows_of(self._past.days_unlike(summary)))

    def close(self, now: float) -> None:
        """Answer the questions that may still come."""
        checksum = self._past.checksum
        may_ask = {name: peer for name, peer in self._peers.items() if now < peer.may_ask_until}
        lacking = [name for name, peer in may_ask.items() if peer.told == checksum != peer.has]
        if checksum and lacking:
            rows = self._rows_of(self._past.sums)
            for peer in lacking:
                self._send(peer, "past", checksum, rows)

    def _rows_of(self, days: Iterable[int]) -> bytes:
        return write_past(self._state.seen.rows(self._past.of_days(days)))
