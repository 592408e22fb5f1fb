"""Carries a pull through a third node, the *relay*, while the direct path is silent.

::

    {to, Node, Number, Count, Service, Message}      to the relay
    {from, Node, Number, Count, Service, Message}    from the relay

Such a route is a *relayed path*. ``Number`` tells relayed paths apart. ``Count`` counts the messages in each direction,
and a gap ends the path. So a relayed path loses nothing in silence, like a channel. A relay that can't reach the far
end makes such a gap, so that nobody waits in vain. It keeps no other state.

Replicas see a relayed path as a peer with a name of its own. So its messages never mix with those that are stuck on the
direct path.

The two ends have had no handshake. So the first message of a path goes to the service ``Feature.COLUMNS``, which tells
that its sender has that feature. A node without the feature ignores the message.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import EncodeError
from barrel_p2p.replication.pulls import SILENCE_S
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.tasks import Tasks
from barrel_p2p.term.node_name import is_node_name
from barrel_p2p.term.types import Atom

NAME: Final = Atom(Feature.RELAYED_PULLS.value)
COLUMNS: Final = Atom(Feature.COLUMNS.value)
MAX_PATHS: Final = 64  # that other nodes may have open here: a quarter of the send queues of a replica
GAP: Final = -1  # as a count
NUMBER_BITS: Final = 30
NAME_CHARACTERS: Final = 240  # of a node's name in that of its path, which is an atom too


class _Path(Struct):
    node: Atom
    relay: Atom
    number: int
    sent: int = 0
    received: int = 0
    takes_columns: bool = False


class RelayedPaths:
    """The relayed paths that begin or end at this node.

    Args:
        deliver: Gets the name of a relayed path, a service and a message.
        lost: Gets the name of a relayed path that has ended.
    """

    def __init__(
        self, context: ServiceContext, deliver: Callable[[Atom, Atom, Any], None], lost: Callable[[Atom], None]
    ) -> None:
        self._context = context
        self._deliver = deliver
        self._lost = lost
        self._paths: dict[Atom, _Path] = {}  # until the pull ends
        self._expiry = Timers(context)
        self._checks = Tasks(context.runtime.loop)  # whether this node, as a relay, reaches the far end of a path
        context.serve(NAME, self._received)

    def open(self, node: Atom, relay: Atom) -> Atom:
        """Return the name of a new relayed path. It ends by itself when nothing arrives."""
        path = _Path(node, relay, self._context.rng.getrandbits(NUMBER_BITS))
        name = _name_of(node, path.number)
        self._keep(name, path)
        self.send(name, COLUMNS, ())
        return name

    def send(self, peer: Atom, service: Atom, message: Any) -> None:
        """Send a message on a relayed path, or to a connected node. Raises EncodeError."""
        path = self._paths.get(peer)
        if path is None:
            self._context.send(peer, service, message)
            return
        self._context.send(path.relay, NAME, (Atom("to"), path.node, path.number, path.sent, service, message))
        path.sent += 1

    def channel(self, peer: Atom) -> Channel | None:
        """The channel that ``send`` takes."""
        path = self._paths.get(peer)
        return self._context.channel(peer if path is None else path.relay)

    def takes_columns(self, peer: Atom) -> bool:
        """Whether a connected node, or the far end of a relayed path, is known to have ``Feature.COLUMNS``."""
        if peer in self._paths:
            return self._paths[peer].takes_columns
        channel = self._context.channel(peer)
        return channel is not None and channel.understands(Feature.COLUMNS)

    def close(self, name: Atom) -> None:
        self._expiry.cancel(name)
        if self._paths.pop(name, None) is not None:
            self._lost(name)

    def relay_lost(self, relay: Atom) -> None:
        for name, path in list(self._paths.items()):
            if path.relay == relay:
                self.close(name)

    def stop(self) -> None:
        self._expiry.close()
        self._checks.cancel()

    def _received(self, channel: Channel, term: Any) -> None:
        match term:
            case (Atom() as way, Atom() as node, int() as number, int() as count, Atom() as service, message):
                if not is_node_name(node) or node == self._context.name or number >> NUMBER_BITS:
                    return
                if way == "to":
                    if (count == 0 or self._context.channel(node) is None) and len(self._checks) < MAX_PATHS:
                        self._checks.start(self._check(channel.name, node, number), Context())
                    self._relay(node, (Atom("from"), channel.name, number, count, service, message))
                elif way == "from":
                    self._take(_Path(node, channel.name, number), count, service, message)

    async def _check(self, sender: Atom, node: Atom, number: int) -> None:
        if not await self._context.ping(node, SILENCE_S):
            self._context.send(sender, NAME, (Atom("from"), node, number, GAP, NAME, ()))

    def _relay(self, node: Atom, term: tuple[Any, ...]) -> None:
        """A relayed path must not cost the relay its own channel. The receiver notices what is dropped here."""
        channel = self._context.channel(node)
        if channel is None or channel.connection.queued < self._context.options.send_hard_limit // 2:
            with suppress(EncodeError):
                self._context.send(node, NAME, term, dial=True)

    def _take(self, new: _Path, count: int, service: Atom, message: Any) -> None:
        name = _name_of(new.node, new.number)
        path = self._paths.get(name, new)
        if path is new and len(self._paths) >= MAX_PATHS:
            return
        if count != path.received:
            self.close(name)
            return
        path.received += 1
        self._keep(name, path)
        if service == COLUMNS:
            path.takes_columns = True
        else:
            self._deliver(name, service, message)

    def _keep(self, name: Atom, path: _Path) -> None:
        self._paths[name] = path
        self._expiry.start(name, SILENCE_S, self.close, name)


def _name_of(node: Atom, number: int) -> Atom:
    """No node has such a name. It begins like that of its node, because replicas treat clients differently."""
    return Atom(f"{node[:NAME_CHARACTERS]} {number}")
