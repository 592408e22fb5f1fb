"""Drives ``KnownTopics``, and answers the nodes that ask for topics."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.pubsub import wire
from barrel_p2p.pubsub.interests import Interests, tellings
from barrel_p2p.pubsub.known_topics import KnownTopics, Request, Topics
from barrel_p2p.pubsub.messages import Ask, Piece
from barrel_p2p.support.machine import Driver
from barrel_p2p.term.types import Atom


class TopicsDriver(Driver):
    """Drives ``KnownTopics``.

    ``changed`` gets the events for the ``SendWindow``.
    """

    def __init__(
        self, context: ServiceContext, overlay: Overlay, interests: Interests, changed: Callable[[Any], None]
    ) -> None:
        self.machine = KnownTopics(is_needed=not context.is_client, helper=self._helper)
        super().__init__(self.machine, context)
        self._context = context
        self._overlay = overlay
        self._interests = interests
        self._changed = changed

    def answer(self, channel: Channel, ask: Ask) -> None:
        """Send the changes that the peer lacks, or else all topics. A peer that gets nothing asks another node."""
        own = self._interests.own
        topics = self.machine.of(ask.incarnation)
        if ask.incarnation == own.incarnation:
            topics = Topics(own.incarnation, own.version, own.taken_at, self._interests.topics)
        if topics is None or topics.keys is None or topics.version <= ask.version or channel.gate.closed:
            return
        changes = topics.keys.changes_after(ask.version) if ask.version else None
        for told in tellings(channel.name, changes or []):
            self._context.send(channel.name, wire.NAME, wire.of_interests(told.interests, changes=True))
        pieces, offset = [] if changes else topics.keys.pieces(), 0
        for number, keys in enumerate(pieces, 1):
            piece = Piece(ask.incarnation, topics.version, topics.taken_at, offset, keys, number == len(pieces))
            self._context.send(channel.name, wire.NAME, wire.of_piece(piece))
            offset += len(keys)

    def _helper(self, node: Atom) -> Atom:
        """Members know the topics of all nodes, so a node seldom needs another connection."""
        members = self._overlay.active
        is_direct = self._context.is_connected(node) and not self._overlay.is_silent(node)
        return node if is_direct or not members else self._context.rng.choice(members)

    def _perform(self, action: Any) -> None:
        if not isinstance(action, Request):
            self._changed(action)
        elif (channel := self._context.channel(action.peer)) is None:
            if action.peer == action.ask.incarnation[0]:  # only a node that knows changes has them in its interest
                self._context.send(action.peer, wire.NAME, wire.of_ask(action.ask), dial=True)
        elif channel.is_python:
            self._context.send(action.peer, wire.NAME, wire.of_ask(action.ask))
