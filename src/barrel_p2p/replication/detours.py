"""Carries a pull through a third node, the *relay*, while the direct path is silent.

::

    {to, Node, Number, Count, Service, Message}      to the relay
    {from, Node, Number, Count, Service, Message}    from the relay

``Number`` tells detours apart. ``Count`` counts the messages in each direction, and a gap ends the detour. So a detour
loses nothing in silence, like a channel, and the relay keeps no state. Replicas see it as a peer with a name of its
own, so its messages never mix with those that are stuck on the direct path.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import EncodeError
from barrel_p2p.replication.pulls import SILENCE_S
from barrel_p2p.support.clock import Timers
from barrel_p2p.term.node_name import is_node_name
from barrel_p2p.term.types import Atom

NAME: Final = Atom(Feature.DETOURS.value)
MAX_DETOURS: Final = 64  # that other nodes may have open here: a quarter of the send queues of a replica
NUMBER_BITS: Final = 30
NAME_CHARACTERS: Final = 240  # of a node's name in that of its detour, which is an atom too


class _Detour(Struct):
    node: Atom
    relay: Atom
    number: int
    sent: int = 0
    received: int = 0


class Detours:
    """The detours that begin or end at this node.

    Args:
        deliver: Gets the name of a detour, a service and a message.
        lost: Gets the name of a detour that has ended.
    """

    def __init__(
        self, context: ServiceContext, deliver: Callable[[Atom, Atom, Any], None], lost: Callable[[Atom], None]
    ) -> None:
        self._context = context
        self._deliver = deliver
        self._lost = lost
        self._detours: dict[Atom, _Detour] = {}  # until the pull ends
        self._expiry = Timers(context)
        context.serve(NAME, self._received)

    def open(self, node: Atom, relay: Atom) -> Atom:
        """Return the name of a new detour. It ends by itself when nothing arrives."""
        detour = _Detour(node, relay, self._context.rng.getrandbits(NUMBER_BITS))
        name = _name_of(node, detour.number)
        self._keep(name, detour)
        return name

    def send(self, peer: Atom, service: Atom, message: Any) -> None:
        """Send a message on a detour, or to a connected node. Raises EncodeError."""
        detour = self._detours.get(peer)
        if detour is None:
            self._context.send(peer, service, message)
            return
        self._context.send(detour.relay, NAME, (Atom("to"), detour.node, detour.number, detour.sent, service, message))
        detour.sent += 1

    def channel(self, peer: Atom) -> Channel | None:
        """The channel that ``send`` takes."""
        detour = self._detours.get(peer)
        return self._context.channel(peer if detour is None else detour.relay)

    def close(self, name: Atom) -> None:
        self._expiry.cancel(name)
        if self._detours.pop(name, None) is not None:
            self._lost(name)

    def relay_lost(self, relay: Atom) -> None:
        for name, detour in list(self._detours.items()):
            if detour.relay == relay:
                self.close(name)

    def stop(self) -> None:
        self._expiry.close()

    def _received(self, channel: Channel, term: Any) -> None:
        match term:
            case (Atom() as way, Atom() as node, int() as number, int() as count, Atom() as service, message):
                if not is_node_name(node) or node == self._context.name or number >> NUMBER_BITS:
                    return
                if way == "to":
                    self._relay(node, (Atom("from"), channel.name, number, count, service, message))
                elif way == "from":
                    self._take(_Detour(node, channel.name, number), count, service, message)

    def _relay(self, node: Atom, term: tuple[Any, ...]) -> None:
        """A detour must not cost the relay its own channel. The receiver notices what is dropped here."""
        channel = self._context.channel(node)
        if channel is None or channel.connection.queued < self._context.options.send_hard_limit // 2:
            with suppress(EncodeError):
                self._context.send(node, NAME, term, dial=True)

    def _take(self, new: _Detour, count: int, service: Atom, message: Any) -> None:
        name = _name_of(new.node, new.number)
        detour = self._detours.get(name, new)
        if detour is new and len(self._detours) >= MAX_DETOURS:
            return
        if count != detour.received:
            self.close(name)
            return
        detour.received += 1
        self._keep(name, detour)
        self._deliver(name, service, message)

    def _keep(self, name: Atom, detour: _Detour) -> None:
        self._detours[name] = detour
        self._expiry.start(name, SILENCE_S, self.close, name)


def _name_of(node: Atom, number: int) -> Atom:
    """No node has such a name. It begins like that of its node, because replicas treat clients differently."""
    return Atom(f"{node[:NAME_CHARACTERS]} {number}")
