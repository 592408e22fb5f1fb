"""The replicated states of a node. A ``Replica`` for each runs over the broadcast and the channels to neighbours.

A copy goes at the pace of its receiver, so that other messages never wait behind much of it. The sender puts a mark
behind each few parts, the receiver returns the mark when it has merged them, and ``WINDOW`` marks may be under way.
These messages go to the name ``barrel_p2p_copies``, because they need an answer even if the replica is closed::

    {mark, Replica}  {marked, Replica}  {pull, Replica, Number, Sums}
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any, Final

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.arbiter_events import DownReason
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.context import NodeService, ServiceContext
from barrel_p2p.distribution.peer_driver import PeerDriver
from barrel_p2p.errors import ConfigError, EncodeError
from barrel_p2p.overlay.broadcast import BroadcastDriver
from barrel_p2p.overlay.hyparview.events import Left, Notification, PeerDown, PeerUp
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.replication import replica_events as events
from barrel_p2p.replication.crdt import Replicated
from barrel_p2p.replication.hlc import Clock
from barrel_p2p.replication.replica import Replica
from barrel_p2p.replication.wire import delta_slices
from barrel_p2p.support.futures import set_result, waiting_in
from barrel_p2p.support.slices import in_slices
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.replica")

REPLICA = Atom("$barrel_p2p_replica")
COPIES: Final = Atom(Feature.COPIES.value)
WINDOW: Final = 4  # marks, which are 400 entries. Merging them takes some ten milliseconds
_WITH_DELTA: Final = ("delta", "full_sync")

Slices = Callable[[Any], Iterator[Any] | None]


class Replication(PeerListener, NodeService):
    """Opens and closes the replicas of one node.

    It must be made before the overlay starts, because it keeps a list of the neighbours.

    Attributes:
        clock: Stamps the writes of this node to all its replicas.
    """

    def __init__(self, context: ServiceContext, overlay: Overlay, clock: Clock) -> None:
        self._context = context
        self._broadcasts = overlay.broadcasts
        overlay.listen(self._membership_changed)
        self._replicas: dict[Atom, ReplicaDriver] = {}
        self._neighbours: dict[Atom, bool] = {}  # whether it is a Python node
        self._has_left = False  # its lease lasts a while longer, so other nodes may still ask for copies
        self.clock = clock
        context.serve(COPIES, self._received)
        context.listen(self)

    def open(self, name: Atom, state: Replicated, **options: Any) -> ReplicaDriver:
        """Replicate ``state`` with the replicas of the same name on other nodes. See ``ReplicaDriver`` for options."""
        assert name not in self._replicas, name
        replica = ReplicaDriver(self._context, self._broadcasts, name, state, **options)
        self._replicas[name] = replica
        self._broadcasts.handle(name, replica.broadcast_received)
        replica.tell(events.Started())
        for peer, python in self._neighbours.items():
            replica.tell(self._peer_up(peer, python))
        return replica

    def close(self, name: Atom) -> None:
        """Stop replicating here. Other nodes go on."""
        replica = self._replicas.pop(name, None)
        if replica is not None:
            self._broadcasts.handle(name, None)
            replica.stop()

    def stop(self) -> None:
        for replica in self._replicas.values():
            replica.stop()

    @property
    def names(self) -> list[Atom]:
        return list(self._replicas)

    @property
    def neighbours(self) -> list[Atom]:
        return list(self._neighbours)

    @property
    def mixed(self) -> bool:
        """Whether one of the neighbours is an Erlang node."""
        return not all(self._neighbours.values())

    @property
    def python_neighbours(self) -> list[Atom]:
        return [peer for peer, python in self._neighbours.items() if python]

    @property
    def sizes(self) -> dict[str, int]:
        """About how many entries each replica has, if its type can tell."""
        sizes = {name: replica.machine.size for name, replica in self._replicas.items()}
        return {name: size for name, size in sizes.items() if size is not None}

    @property
    def refused(self) -> dict[str, int]:
        """How many parts of messages were refused, by replica and reason."""
        return {
            f"{name}: {reason}": count
            for name, replica in self._replicas.items()
            for reason, count in replica.machine.refused.items()
        }

    def _membership_changed(self, what: Notification) -> None:
        match what:
            case PeerUp(peer, kind):
                self._has_left = False
                self._neighbours[Atom(peer)] = kind == "python"
                self._tell_all(self._peer_up(Atom(peer), kind == "python"))
            case PeerDown(peer):
                self._neighbours.pop(Atom(peer), None)
                self._tell_all(events.PeerDown(Atom(peer)))
            case Left():
                self._has_left = True
                neighbours, self._neighbours = self._neighbours, {}
                for peer in neighbours:
                    self._tell_all(events.PeerDown(peer))

    def _peer_up(self, peer: Atom, python: bool) -> events.PeerUp:
        channel = self._context.channel(peer)
        return events.PeerUp(peer, python, channel is not None and channel.understands(Feature.COPIES))

    def peer_up(self, channel: Channel) -> None:
        for replica in list(self._replicas.values()):
            if channel.name in replica.machine.partners:
                replica.tell(self._peer_up(channel.name, channel.is_python))

    def peer_down(self, channel: Channel, reason: DownReason, *, lost: bool) -> None:
        for replica in list(self._replicas.values()):
            replica.channel_lost(channel.name)

    def _received(self, channel: Channel, term: Any) -> None:
        match term:
            case ("mark", Atom() as name):
                self._context.send(channel.name, COPIES, (Atom("marked"), name))
            case ("marked", Atom() as name) if name in self._replicas:
                self._replicas[name].marked(channel.name)
            case ("pull", Atom() as name, int() as number, sums) if name in self._replicas and not self._has_left:
                pull = (Atom("pull"), channel.name, number, sums)
                knows_holders = channel.understands(Feature.HOLDERS)
                self._replicas[name].tell(events.DirectReceived(channel.name, pull, knows_holders))
            case ("pull", Atom() as name, int() as number, _):
                answer = (Atom("pulled"), self._context.name, number, Atom("absent"))
                self._context.send(channel.name, name, (REPLICA, answer))

    async def filled(self, name: Atom) -> None:
        """Wait while a new replica pulls its first copy."""
        await self._replicas[name].filled.wait()

    def _tell_all(self, event: events.Event) -> None:
        for replica in list(self._replicas.values()):
            replica.tell(event)


class ReplicaDriver(PeerDriver):
    """Drives the replica of one state.

    Args:
        name: The tag of its broadcasts, and the registered name that other nodes send to.
        notify: Gets the changes that the user sees, in order.
        persist: Brings parts of the state up to date on disk. It gets their keys, before any node is told.
        slices: Cuts a delta into smaller ones, each of which merges quickly. It returns None for a short one.
            Without it, each delta is merged whole.
        options: Those of ``Replica``.
    """

    def __init__(
        self,
        context: ServiceContext,
        broadcasts: BroadcastDriver,
        name: Atom,
        state: Replicated,
        *,
        notify: Callable[[Sequence[Any]], None],
        persist: Callable[[Iterable[Any]], None] | None = None,
        slices: Slices | None = None,
        **options: Any,
    ) -> None:
        self.machine = Replica(context.name, state, rng=context.rng, **options)
        super().__init__(self.machine, context, name)
        self._name = name
        self._broadcasts = broadcasts
        self._notify = notify
        self._persist = persist
        self._slices = slices
        self._marks: dict[Atom, int] = {}  # under way to each peer
        self._tickets: dict[asyncio.Future[events.Outcome], None] = {}
        self.filled = asyncio.Event()  # clear while ``Replica.is_filling``

    @property
    def is_closed(self) -> bool:
        return self._stopped

    def stop(self) -> None:
        super().stop()
        self.filled.set()
        for ticket in self._tickets:
            self._perform(events.Pulled(ticket, "failed"))

    async def pull(self, peer: Atom) -> events.Outcome:
        """Merge what a connected node with ``Feature.COPIES`` has."""
        if self._stopped:
            return "failed"
        with waiting_in(self._tickets) as ticket:
            self.tell(events.PullAsked(peer, ticket))
            return await ticket

    def write(self, operation: Any) -> None:
        """Apply a write of the user. If the state raises an exception, the caller gets it and nothing has changed.

        Raises:
            RuntimeError: The caller is itself called by a write or a merge, as a validator is.
        """
        self.check_idle()
        self.tell(events.WriteAsked(operation))

    def send(self, peers: Sequence[Atom], deltas: Iterable[Any]) -> None:
        """Send parts of the state to some connected nodes."""
        for delta in deltas:
            for peer in peers:
                self._send_what_fits(peer, (Atom("full_sync"), self._context.name, delta))

    async def send_in_steps(self, peers: Sequence[Atom], deltas: Iterable[Any]) -> None:
        """Do the same as ``send``, and let the event loop turn after each delta."""
        async for step in in_slices(deltas, 1):
            self.send(peers, step)

    def check_idle(self) -> None:
        """Raise RuntimeError where ``write`` would."""
        if self._busy:
            raise RuntimeError(f"{self._name}: a write from within a write or a merge, such as one by a validator")

    def received(self, channel: Channel, term: Any) -> None:
        """Take ``{'$barrel_p2p_replica', Message}`` of the replica on a peer."""
        match term:
            case (Atom() as tag, message) if tag == REPLICA:
                self._arrived(channel, message, partial(events.DirectReceived, channel.name))

    def broadcast_received(self, payload: Any, peer: str | None) -> None:
        if peer is not None:  # else it is ours
            self._arrived(self._context.channel(Atom(peer)), payload, events.BroadcastReceived)

    def _arrived(self, channel: Channel | None, message: Any, event: Callable[[Any], events.Event]) -> None:
        slices = self._slices_of(message)
        if channel is None or slices is None:
            self.tell(event(message))
        else:
            channel.steps = self._tell_each(map(event, slices))

    def _tell_each(self, slices: Iterator[events.Event]) -> Iterator[None]:
        try:
            for one in slices:
                self.tell(one)
                yield
        except Exception:  # a bug of ours costs one message, not the channel
            self._failed(self._name)

    def _slices_of(self, message: Any) -> Iterator[Any] | None:
        """A message with a large delta as messages with small ones. None: the message is short."""
        if self._slices is None or message.__class__ is not tuple or len(message) != 3:
            return None
        kind, node, delta = message
        parts = self._slices(delta) if kind.__class__ is Atom and kind in _WITH_DELTA else None
        return None if parts is None else ((kind, node, part) for part in parts)

    def _handle(self, event: Any) -> Sequence[Any]:
        actions = self.machine.handle(event, now=self._context.now(), wall_ms=self._context.wall_ms())
        if self.machine.is_filling:
            self.filled.clear()
        else:
            self.filled.set()
        return actions

    def _perform(self, action: Any) -> None:
        match action:
            case events.Persist(keys):
                if self._persist is not None:
                    self._persist(keys)
            case events.Broadcast(payload):
                self._broadcasts.publish(self._name, payload)
            case events.SendTo(peer, message):
                self._send_what_fits(peer, message)
            case events.AwaitDrain(peer):
                self._await_drain(peer)
            case events.Notify(changes):
                self._notify(changes)
            case events.Dial(peer) if self._context.channel(peer) is None:
                self._context.dial(peer, COPIES)
            case events.Dial(peer):
                self.tell(events.PeerUp(peer, python=True, answers_pulls=True))
            case events.Pull(peer, number, sums):
                self._context.send(peer, COPIES, (Atom("pull"), self._name, number, sums))
            case events.Pulled(ticket, outcome):
                set_result(ticket, outcome)

    def _send_what_fits(self, peer: Atom, message: tuple[Any, ...]) -> None:
        """An entry that a peer can't take must not hold back the others. It may be older than that peer's limits."""
        try:
            self._send(peer, (REPLICA, message))
        except EncodeError as error:
            has_entries = self._slices is not None and message[0] == "full_sync"
            entries = delta_slices(message[2], 1) if has_entries else None
            if entries is None:
                text = "%s misses a part of %s: %s"
                log.warning(text, peer, self._name, error, extra={"peer": peer})
            for entry in entries or ():
                self._send_what_fits(peer, (*message[:2], entry))

    def _await_drain(self, peer: Atom) -> None:
        channel = self._context.channel(peer)
        drained = partial(self.tell, events.Drained(peer))
        if channel is None:
            self.tell(events.PeerDown(peer))
            return
        if channel.understands(Feature.COPIES):
            self._context.send(peer, COPIES, (Atom("mark"), self._name))
            self._marks[peer] = self._marks.get(peer, 0) + 1
            if self._marks[peer] >= WINDOW:
                return
        if channel.gate.closed:
            channel.gate.future().add_done_callback(lambda _: self._context.defer(drained))
        else:
            self._context.defer(drained)

    def marked(self, peer: Atom) -> None:
        """``peer`` has merged all parts before a mark."""
        marks = self._marks.pop(peer, 0)
        if marks > 1:
            self._marks[peer] = marks - 1
        if marks >= WINDOW:
            self._context.defer(partial(self.tell, events.Drained(peer)))

    def channel_lost(self, peer: Atom) -> None:
        self._marks.pop(peer, None)
        self.tell(events.PeerDown(peer))


def check_name(what: str, name: Any, prefix: str) -> Atom:
    """Return a user's name for a replica as an atom. ``prefix`` comes before it on the wire."""
    if not isinstance(name, str) or not 0 < len(name) <= 255 - len(prefix):
        raise ConfigError(f"the name of a {what} is a text of 1 to {255 - len(prefix)} characters, not {name!r:.300}")
    return Atom(name)


def check_anti_entropy(ms: Any) -> None:
    if ms.__class__ is not int or ms < 0:
        raise ConfigError(f"anti_entropy_ms must be a whole number, 0 for never, not {ms!r}", "anti_entropy_ms")
