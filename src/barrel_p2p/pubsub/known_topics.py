"""Follows the topics of other nodes, from their interests.

An *interest* is a node's versioned list of the *keys*, or hashes, of the topics that it subscribes to. With many topics
it has only the change since the version before. A node that lacks the topics, or has missed a change, asks a neighbour
for them, and after that the node itself. It gets the missing changes, or else all topics in pieces. Until then the
other node counts as subscribing to all topics, so nothing is lost.

A client passes changes on, but asks for topics only once it publishes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec import Struct, field

from barrel_p2p.pubsub.interests import Changed, Forgotten, Repeated
from barrel_p2p.pubsub.messages import KEY_BYTES, MAX_TOPICS, Ask, Change, Incarnation, Interest, Piece
from barrel_p2p.pubsub.topic_set import TopicSet, keys_in
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.machine import StartTimer, StopTimer, TableMachine, TimerFired
from barrel_p2p.term.types import Atom

MAX_KEYS: Final = 1 << 24  # of all nodes, 64 MiB. A node whose topics don't fit gets all messages
WAIT: Final = Backoff(0.5, 60.0)  # for an answer. Publishers keep all messages for four times the first wait
ALL_TOPICS: Final = None  # in place of the keys of a node
ANY_ADDED: Final = None  # in place of its new keys


class Topics(Struct, frozen=True):
    """What a node subscribes to, by a version of its ``Interest``. ``keys`` may have later changes."""

    incarnation: Incarnation
    version: int
    taken_at: float
    keys: TopicSet | None  # or ``ALL_TOPICS``

    def wants(self, key: int) -> bool:
        return self.keys is ALL_TOPICS or key in self.keys


class Publishing(Struct, frozen=True):
    """This node needs the topics of others from now on."""


class PieceReceived(Struct, frozen=True):
    peer: Atom
    piece: Piece


class Wanted(Struct, frozen=True):
    """The topics of a node are new, or the node has come or gone. ``added`` are its new keys, or ``ANY_ADDED``."""

    topics: Topics
    present: bool
    added: tuple[int, ...] | None


class Request(Struct, frozen=True):
    peer: Atom
    ask: Ask


Event = Changed | Repeated | Forgotten | Publishing | PieceReceived | TimerFired
Action = Wanted | Forgotten | Request | StartTimer | StopTimer


class _Node(Struct):
    latest: Interest
    topics: Topics
    present: bool = False
    asked: Atom | None = None
    wait_s: float = 0.0
    has_progress: bool = False  # since the timer was started
    pieces: bytearray = field(default_factory=bytearray)
    pieces_version: int = -1

    @property
    def is_behind(self) -> bool:
        if self.topics.keys is ALL_TOPICS:
            return isinstance(self.latest.keys, Change)
        return self.topics.version < self.latest.version


class KnownTopics(TableMachine[Event, Action]):
    """The topics of the other nodes.

    Args:
        is_needed: Whether this node asks for topics before it publishes.
        helper: Returns a neighbour that may know the topics of a node, or else that node.
    """

    def __init__(self, *, is_needed: bool, helper: Callable[[Atom], Atom]) -> None:
        super().__init__()
        self._is_needed = is_needed
        self._helper = helper
        self._nodes: dict[Incarnation, _Node] = {}  # until ``Forgotten``

    def all(self) -> list[Wanted]:
        return [Wanted(node.topics, node.present, ANY_ADDED) for node in self._nodes.values()]

    def of(self, incarnation: Incarnation) -> Topics | None:
        node = self._nodes.get(incarnation)
        return None if node is None else node.topics

    def _on_changed(self, event: Changed) -> None:
        interest = event.interest
        node = self._nodes.get(interest.incarnation)
        if node is None:
            node = self._nodes[interest.incarnation] = _Node(interest, Topics(interest.incarnation, 0, 0.0, TopicSet()))
        node.latest, node.present = interest, event.present
        if not self._take(node, interest):
            self._out.append(Wanted(node.topics, node.present, ()))
        self._check(node)

    def _on_repeated(self, event: Repeated) -> None:
        node = self._nodes.get(event.interest.incarnation)
        if node is not None and self._take(node, event.interest):
            self._check(node)

    def _take(self, node: _Node, interest: Interest) -> bool:
        """Return whether the topics have got a new version."""
        old = node.topics
        if interest.version <= old.version:
            return False
        if not isinstance(interest.keys, Change):  # It has all the topics.
            self._replace(node, interest.version, interest.taken_at, interest.keys)
            return True
        is_next_change = interest.keys.is_known and interest.version == old.version + 1
        if is_next_change and old.keys is not ALL_TOPICS:
            self._apply(node, old.keys, interest, interest.keys)
            return True
        can_catch_up = self._is_needed and old.version > 0 and old.keys is not ALL_TOPICS
        if can_catch_up:
            return False  # The former topics serve until the missing changes have come.
        self._replace(node, interest.version, interest.taken_at, ALL_TOPICS)
        return True

    def _apply(self, node: _Node, keys: TopicSet, interest: Interest, change: Change) -> None:
        if change.added and self._room() <= 0:
            self._replace(node, interest.version, interest.taken_at, ALL_TOPICS)
            return
        keys.apply(interest, change)
        node.topics = Topics(node.topics.incarnation, interest.version, interest.taken_at, keys)
        node.has_progress = True
        self._out.append(Wanted(node.topics, node.present, keys_in(change.added)))

    def _replace(self, node: _Node, version: int, taken_at: float, data: bytes | None) -> None:
        keys = ALL_TOPICS if data is ALL_TOPICS else keys_in(data)
        added = _added(node.topics.keys, keys)
        node.topics = Topics(
            node.topics.incarnation, version, taken_at, ALL_TOPICS if keys is ALL_TOPICS else TopicSet(keys)
        )
        self._out.append(Wanted(node.topics, node.present, added))

    def _room(self) -> int:
        return MAX_KEYS - sum(
            len(node.topics.keys or ()) + len(node.pieces) // KEY_BYTES for node in self._nodes.values()
        )

    def _on_forgotten(self, event: Forgotten) -> None:
        if self._nodes.pop(event.incarnation, None) is not None:
            self._out += [StopTimer(event.incarnation), event]

    # --- asking -------------------------------------------------------------------------------------------------------

    def _on_publishing(self, event: Publishing) -> None:
        self._is_needed = True
        for node in self._nodes.values():
            self._check(node)

    def _check(self, node: _Node) -> None:
        incarnation = node.topics.incarnation
        if self._is_needed and node.present and node.is_behind:
            if node.asked is None:
                node.wait_s = WAIT.first
                self._ask(node, self._helper(incarnation[0]))
        elif node.asked is not None:
            node.asked = None
            node.pieces.clear()
            self._out.append(StopTimer(incarnation))

    def _ask(self, node: _Node, peer: Atom) -> None:
        topics = node.topics
        node.asked, node.has_progress = peer, False
        self._out.append(Request(peer, Ask(topics.incarnation, 0 if topics.keys is ALL_TOPICS else topics.version)))
        self._out.append(StartTimer(topics.incarnation, self._now + node.wait_s))

    def _on_timer_fired(self, event: TimerFired) -> None:
        node = self._nodes.get(event.timer)
        if node is None or node.asked is None:
            return
        if not node.has_progress:
            node.wait_s = WAIT.after(node.wait_s)
            node.pieces.clear()
            if node.topics.keys is not ALL_TOPICS:
                self._replace(node, node.latest.version, node.latest.taken_at, ALL_TOPICS)
        if node.pieces:
            node.has_progress = False
            self._out.append(StartTimer(event.timer, self._now + node.wait_s))
        else:
            name = node.topics.incarnation[0]
            self._ask(node, self._helper(name) if node.asked == name else name)

    def _on_piece_received(self, event: PieceReceived) -> None:
        piece = event.piece
        node = self._nodes.get(piece.incarnation)
        if node is None or node.asked != event.peer:
            return
        if not piece.offset:
            node.pieces.clear()
            node.pieces_version = piece.version
        if (piece.version, piece.offset) != (node.pieces_version, len(node.pieces)):
            return
        if len(piece.keys) // KEY_BYTES > self._room():
            node.pieces.clear()
            node.has_progress = False
            return
        node.pieces += piece.keys
        node.has_progress = True
        if piece.is_last:
            data, node.pieces = bytes(node.pieces), bytearray()
            if node.topics.keys is ALL_TOPICS or piece.version > node.topics.version:
                self._replace(node, piece.version, piece.taken_at, data)
                node.asked = None  # changes may have passed the pieces
                self._out.append(StopTimer(piece.incarnation))
                self._check(node)


def _added(old: TopicSet | None, new: tuple[int, ...] | None) -> tuple[int, ...] | None:
    if old is ALL_TOPICS:
        return ()
    if new is ALL_TOPICS or len(new) > MAX_TOPICS:
        return ANY_ADDED
    return tuple(key for key in new if key not in old)
