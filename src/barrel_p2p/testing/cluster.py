"""The members of a simulated cluster. They drive the state machines of real nodes.

A ``Member`` runs only the overlay: HyParView keeps its neighbours, and Plumtree spreads its broadcasts. The cluster's
*ledger* records which members each broadcast has reached.
"""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Callable, Collection
from random import Random
from typing import Any, ClassVar, Generic, TypeVar

from barrel_p2p.overlay.hyparview import events as view
from barrel_p2p.overlay.hyparview import wire as hyparview_wire
from barrel_p2p.overlay.hyparview.machine import HyParView
from barrel_p2p.overlay.hyparview.wire import HyParViewWire
from barrel_p2p.overlay.plumtree import events as tree
from barrel_p2p.overlay.plumtree import wire as plumtree_wire
from barrel_p2p.overlay.plumtree.machine import Plumtree, new_id
from barrel_p2p.overlay.plumtree.wire import PlumtreeWire
from barrel_p2p.support.machine import Driver, Machine
from barrel_p2p.term.types import Atom
from barrel_p2p.testing.broadcasts import Entry, Ledger
from barrel_p2p.testing.clock import Clock, MemberClock
from barrel_p2p.testing.network import End, Host, SimulatedNetwork
from barrel_p2p.testing.scenario import Scenario

JOIN_AGAIN_MS = 1000  # after a join failed
JOINING_MS = 10_000  # a member that is alone so soon, and again after this time, lost its contact and knows nobody else


class MemberDriver(Driver):
    """Drives one machine of a member."""

    _relaxes = False

    def __init__(self, machine: Machine, member: Any) -> None:
        super().__init__(machine, member.clock)
        self._member = member

    def _perform(self, action: Any) -> None:
        self._member.performers[type(action)](self._member, action)

    def _failed(self, what: Any) -> None:
        raise  # a simulation must not hide a bug


class Member(Host):
    """A simulated node.

    Attributes:
        membership: Drives ``hyparview``.
        broadcast: Drives ``plumtree``.
        readers: Functions that take the messages of peers, by the registered name that they are sent to.
        performers: Functions that perform the actions of the machines, by type.
        malicious: Whether nobody cares what it does and believes.
    """

    cluster: Cluster[Any]
    clock: MemberClock
    membership: Driver
    broadcast: Driver

    def __init__(self, name: str, number: int, hyparview: Any, plumtree: Any, kind: view.Kind = "python") -> None:
        super().__init__(name, number, kind)
        self.hyparview = hyparview
        self.plumtree = plumtree
        self.hyparview_wire: HyParViewWire | None = None
        self.plumtree_wire: PlumtreeWire | None = None
        self.malicious = False
        self.died_ms = -1

    def start(self, cluster: Cluster[Any], contact: str | None) -> None:
        """Start the machines, and join through ``contact``."""
        self.cluster = cluster
        self.clock = cluster.member_clock()
        self.membership = MemberDriver(self.hyparview, self)
        self.broadcast = MemberDriver(self.plumtree, self)
        if cluster.scenario.wire:
            self.hyparview_wire = self.hyparview_wire or HyParViewWire(self.name)
            self.plumtree_wire = self.plumtree_wire or PlumtreeWire(self.name)
        else:
            self.hyparview_wire = self.plumtree_wire = None
        self.membership.tell(view.Started())
        if contact is not None and not cluster.scenario.join.configured:
            self.membership.tell(view.JoinRequested(contact))

    def stop(self) -> None:
        """End at once, without a word."""
        self.alive = False
        self.membership.stop()
        self.broadcast.stop()
        self.cluster.network.detach(self)

    def tell(self, driver: Any, event: Any) -> None:
        """Give an event of the scenario to ``membership`` or ``broadcast``."""
        driver.tell(event)

    def hijack(self, reader: Callable[[Any, str, Any], None]) -> None:
        """Stop both machines. ``reader`` gets the messages of the membership."""
        self.membership.stop()
        self.broadcast.stop()
        self.readers = {hyparview_wire.PROCESS: reader, plumtree_wire.PROCESS: lambda *_: None}  # type: ignore[misc]

    # --- the network --------------------------------------------------------------------------------------------------

    def dial(self, peer: str) -> None:
        self.cluster.network.connect(self, peer)

    def post(self, peer: str, name: Atom, message: Any) -> None:
        """Send a message to a registered name of a peer, if there is a channel."""
        end = self.ends.get(peer)
        if end is not None:
            self.cluster.network.send(end, name, message)

    def received(self, end: End, name: Atom, message: Any) -> None:
        if end.open:
            self.readers[name](self, end.peer.name, message)

    def connected(self, peer: Host) -> None:
        self.membership.tell(view.PeerConnected(peer.name, peer.kind))

    def connect_failed(self, peer: str) -> None:
        self.membership.tell(view.ConnectFailed(peer))

    def lost(self, peer: str) -> None:
        self.membership.tell(view.PeerLost(peer))
        self.broadcast.tell(view.PeerLost(peer))

    def needs(self, peer: str) -> bool:
        return bool(self.hyparview.needs(peer))

    def _membership_received(self, peer: str, message: Any) -> None:
        if self.hyparview_wire is not None:
            message = self.hyparview_wire.decode(message, peer)
        if message is not None:
            self.membership.tell(view.MessageReceived(peer, message))

    def _broadcast_received(self, peer: str, message: Any) -> None:
        if self.plumtree_wire is not None:
            message = self.plumtree_wire.decode(message, peer)
        if message is not None:
            self.broadcast.tell(tree.MessageReceived(peer, message))

    # --- actions ------------------------------------------------------------------------------------------------------

    def _send(self, action: view.Send | tree.Send, name: Atom, wire: Any) -> None:
        if action.peer in self.ends:
            self._count(action.message)
            self.post(action.peer, name, action.message if wire is None else wire.encode(action.message))

    def _count(self, message: Any) -> None:
        self.cluster.sent[type(message)] += 1
        if isinstance(message, tree.Gossip):
            self.cluster.ledger.count_payload(message.id)

    def _deliver(self, action: tree.Deliver) -> None:
        end = self.ends.get(action.peer) if action.peer is not None else None
        self.cluster.ledger.delivered(action.id, self, end.peer if end is not None else None)

    def _release(self, action: view.Release) -> None:
        end = self.ends.get(action.peer)
        if end is not None:
            self.cluster.network.close(end, politely=not action.close)

    def _notify(self, action: view.Notify) -> None:
        self._watch_join(action.event)
        self.broadcast.tell(action.event)

    def _watch_join(self, event: view.Notification) -> None:
        clock = self.cluster.clock
        if type(event) is view.PeerUp:
            if self.up_ms < 0:
                self.up_ms = clock.ms
        elif self.cluster.scenario.join.configured:
            return
        elif type(event) is view.JoinFailed:
            clock.after(JOIN_AGAIN_MS, self._join_again, False)
        elif clock.ms - self.up_ms < JOINING_MS and type(event) is view.PeerDown and not self.hyparview.active:
            clock.after(JOINING_MS, self._join_again, True)

    def _join_again(self, if_alone: bool) -> None:
        """Join through another node, as a user would."""
        live = [other for other in self.cluster.live if other is not self]
        if self.alive and live and not (if_alone and self.hyparview.active):
            contact = live[int(self.cluster.rng.random() * len(live))]
            self.tell(self.membership, view.JoinRequested(contact.name))

    # One table for all members: thousands of them would not fit into the cache of the processor.
    readers: ClassVar[dict[Atom, Callable[[Any, str, Any], None]]] = {
        hyparview_wire.PROCESS: _membership_received,
        plumtree_wire.PROCESS: _broadcast_received,
    }
    performers: ClassVar[dict[type, Callable[[Any, Any], None]]] = {
        view.Send: lambda self, action: self._send(action, hyparview_wire.PROCESS, self.hyparview_wire),
        view.Notify: _notify,
        view.Connect: lambda self, action: self.dial(action.peer),
        view.Release: _release,
        tree.Send: lambda self, action: self._send(action, plumtree_wire.PROCESS, self.plumtree_wire),
        tree.Deliver: _deliver,
        tree.Missed: lambda self, action: None,  # the ledger finds each broadcast that a node lacks
        tree.Hint: lambda self, action: self.membership.tell(view.TrafficSeen(action.peer)),
    }


MakeMember = Callable[[str, int, Random], Member]
MemberT = TypeVar("MemberT", bound=Member)


class Cluster(Generic[MemberT]):
    """The nodes of one simulation.

    Args:
        seed: The seed of all randomness.
        make: Makes a member, for tests with nodes of another kind.

    Attributes:
        members: The latest member of each name.
        sent: The number of messages of each type.
        made: The number of members so far.
        disturbed_ms: When the last fault happened, or the last member came or went.
        config: The membership options of every node.
    """

    def __init__(
        self, scenario: Scenario, seed: int, make: MakeMember | None = None, clock: Clock | None = None
    ) -> None:
        self.scenario = scenario
        self.clock = clock or Clock()
        self.rng = Random(seed)
        self.members: dict[str, MemberT] = {}
        self.network = SimulatedNetwork(scenario.network, self.clock, self.rng, self.members)
        self.ledger = Ledger(self.clock)
        self.sent: Counter[type] = Counter()
        self.made = 0
        self.disturbed_ms = 0
        self.config = scenario.membership
        if scenario.join.configured:
            contacts = tuple(f"n{number}@sim" for number in range(min(scenario.join.contacts, scenario.nodes)))
            self.config = dataclasses.replace(self.config, contact_nodes=contacts)
        self._make: Any = make or self._make_python

    # --- members come and go ------------------------------------------------------------------------------------------

    def start(self, name: str, contact: str | None = None) -> MemberT:
        """Start a node, which joins through ``contact``."""
        name = Atom(name)
        member: MemberT = self._make(name, self.made, self.rng)
        self.members[name] = member
        self.made += 1
        member.start(self, contact)
        self.disturbed_ms = self.clock.ms
        return member

    def _make_python(self, name: str, number: int, rng: Random) -> Member:
        plumtree = Plumtree(name, self.scenario.broadcast, has_lossy_links=self.scenario.network.mode == "datagram")
        return Member(name, number, HyParView(name, self.config, rng=rng), plumtree)

    def member_clock(self) -> MemberClock:
        clocks, random = self.scenario.clocks, self.rng.random
        if not clocks.offset and not clocks.drift_ppm:
            return MemberClock(self.clock, 1.0, 0.0)
        offset = (random() * 2 - 1) * clocks.offset
        return MemberClock(self.clock, 1 + (random() * 2 - 1) * clocks.drift_ppm / 1e6, offset)

    def crash(self, member: Member) -> None:
        """Stop a member at once, without a word."""
        member.stop()
        member.died_ms = self.disturbed_ms = self.clock.ms

    def leave(self, member: Member) -> None:
        """Let a member leave, and stop it once its peers know."""
        member.tell(member.membership, view.LeaveRequested())
        self.disturbed_ms = self.clock.ms
        self.clock.after(1000, self._stop, member)

    def _stop(self, member: MemberT) -> None:
        if member.alive:
            self.crash(member)

    def cut(self, names: Collection[str], *, one_way: bool) -> None:
        """Cut some names off from all others. With ``one_way``, they still reach the others."""
        side = frozenset(names)
        if one_way:
            self.network.cut(lambda source, target: source.name not in side and target.name in side)
        else:
            self.network.cut(lambda source, target: (source.name in side) != (target.name in side))
        self.disturbed_ms = self.clock.ms

    def heal(self) -> None:
        """End the partition."""
        self.network.heal()
        self.disturbed_ms = self.clock.ms

    def delay(self, members: list[Any], delay_ms: float) -> None:
        """Let some members get their messages later."""
        for member in members:
            member.slow_ms = delay_ms
        self.disturbed_ms = self.clock.ms

    @property
    def live(self) -> list[MemberT]:
        """The running members, in the order in which their names first started."""
        return [member for member in self.members.values() if member.alive]

    @property
    def honest(self) -> list[MemberT]:
        """The running members that are not malicious."""
        return [member for member in self.live if not member.malicious]

    def send_out(self, member: Member, label: str = "") -> Entry:
        """Let a member broadcast something."""
        quiet = self.clock.ms - self.disturbed_ms >= self.scenario.quiet * 1000
        entry = self.ledger.open(new_id(self.rng), label, self.made, quiet=quiet)
        member.tell(member.broadcast, tree.Gossip(entry.id, Atom("sim"), entry.number, 64))
        return entry
