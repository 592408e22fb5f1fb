"""Drives the ``Inbox``: gives messages to the subscribers, and returns acknowledgements to their publishers.

An acknowledgement waits while a subscriber's queue is full, and so the publisher waits too.

An acknowledgement goes back the way that the last frame came (reverse path forwarding). So a publisher needs no
working connection to each of its readers. Each node on the way collects acknowledgements for a moment.
"""

from __future__ import annotations

import logging
from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.membership.lease_table import MAX_NODES
from barrel_p2p.metrics.instruments import PUBSUB_DROPPED
from barrel_p2p.process.process import Process
from barrel_p2p.pubsub import wire
from barrel_p2p.pubsub.chunks import last_time_of, unpack
from barrel_p2p.pubsub.inbox import Answer, Deliver, Inbox
from barrel_p2p.pubsub.messages import Ack, Incarnation
from barrel_p2p.pubsub.subscribers import Subscribers
from barrel_p2p.support.bounded import put_newest
from barrel_p2p.support.machine import Driver
from barrel_p2p.support.slices import batched
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.pubsub")

COLLECT_S: Final = 0.01  # for which acknowledgements wait for others that go the same way
MAX_HOPS: Final = 64  # ends a circle, which ways of different broadcasts can form for a moment
ACKS_AT_ONCE: Final = 100  # fit the lowest ``max_message``


class Receiver(Driver):
    """The receiving side of publish/subscribe.

    ``outdated(publisher, version)`` gives our interest to a publisher that lacks it.
    """

    def __init__(
        self, context: ServiceContext, subscribers: Subscribers, outdated: Callable[[Atom, int], None]
    ) -> None:
        super().__init__(Inbox(), context)
        self._context = context
        self._subscribers = subscribers
        self._outdated = outdated
        # An entry stays until ``MAX_NODES`` others have followed.
        self._ways: OrderedDict[Atom, Atom] = OrderedDict()  # the peer that a publisher's last frame came from
        self._collected: dict[tuple[Incarnation, Incarnation], Ack] = {}  # until ``COLLECT_S`` have passed
        self._full: dict[Process, dict[Incarnation, Answer | None]] = {}  # with the publishers that wait for it

    def came_by(self, publisher: Atom, peer: Atom) -> None:
        put_newest(self._ways, publisher, peer, MAX_NODES)

    def pass_on(self, ack: Ack) -> None:
        """Send an acknowledgement towards its publisher. If it is lost, the publisher asks again."""
        key = (ack.publisher, ack.reader)
        known = self._collected.get(key)
        if ack.hops < MAX_HOPS and (known is not None or len(self._collected) < wire.MAX_ITEMS):
            again = ack.again or (known is not None and known.again and known.round == ack.round)
            self._collected[key] = replace(ack, again=again, hops=ack.hops + 1)
            self._timers.ensure("collect", COLLECT_S, self._send_collected)

    def _send_collected(self) -> None:
        by_peer: dict[Atom, list[Ack]] = {}
        for ack in self._collected.values():
            if (peer := self._way_to(ack.publisher[0])) is not None:
                by_peer.setdefault(peer, []).append(ack)
        self._collected.clear()
        for peer, acks in by_peer.items():
            for batch in batched(acks, ACKS_AT_ONCE):
                self._context.send(peer, wire.NAME, wire.of_acks(batch), dial=True)

    def _way_to(self, publisher: Atom) -> Atom | None:
        peer = self._ways.get(publisher)
        channel = None if peer is None else self._context.channel(peer)
        if channel is None:
            return publisher if self._context.is_connected(publisher) else None
        return peer if channel.is_python else publisher

    def _perform(self, action: Any) -> None:
        if type(action) is Deliver:
            self._deliver(action)
        else:
            self._answer(action)

    def _deliver(self, action: Deliver) -> None:
        chunk, publisher = action.chunk, action.publisher
        if not self._subscribers.has_subscriber(chunk.topic, last_time_of(chunk) + action.offset):
            return
        if not chunk.data:
            self._dropped(publisher[0], 1, "late", "it learned of the subscription too late")
            return
        times, messages = unpack(chunk, self._context.codec)
        if len(messages) < chunk.count:
            self._dropped(publisher[0], chunk.count - len(messages), "unreadable", "this node can't decode them")
        size = len(chunk.data)
        full = self._subscribers.deliver_since(chunk.topic, messages, times, action.offset, publisher[0], size)
        for process, on_room in full.items():
            if process not in self._full:
                on_room.append(partial(self._has_room, process))
            waiting = self._full.setdefault(process, {})
            if len(waiting) < MAX_NODES:
                waiting.setdefault(publisher, None)

    def _answer(self, answer: Answer) -> None:
        publisher = answer.ack.publisher
        blocking = [waiting for waiting in self._full.values() if publisher in waiting]
        for waiting in blocking:
            waiting[publisher] = answer
        if blocking:
            return
        if self._way_to(publisher[0]) == publisher[0] and self._context.is_connected(publisher[0]):
            if answer.outdated is not None:
                self._outdated(publisher[0], answer.outdated)
            self._context.send(publisher[0], wire.NAME, wire.of_acks([answer.ack]))
        else:
            self.pass_on(answer.ack)

    def release(self, process: Process) -> None:
        """Let no publisher wait for a process, until its full mailbox gets another message."""
        if process in self._full:
            waiting, self._full[process] = self._full[process], {}
            for answer in waiting.values():
                if answer is not None and not self._stopped:
                    self._answer(answer)

    def _has_room(self, process: Process) -> None:
        self.release(process)
        del self._full[process]

    def _dropped(self, peer: Atom, count: int, reason: str, why: str) -> None:
        self._context.telemetry.count(PUBSUB_DROPPED, peer, reason, by=count)
        log.warning("subscribers here miss messages of %s: %s", peer, why, extra={"peer": peer, "reason": reason})
