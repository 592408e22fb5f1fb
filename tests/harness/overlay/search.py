"""Explores every order of the messages among a few nodes, on the product's own HyParView and Plumtree.

A state has each node's two machines and timers, and the messages on each connection. A step delivers the first message
of a connection, completes a dial, or performs one of the scenario's acts. Each act happens once, at any moment.

Timers fire when no message is under way, the earliest first, until ``HORIZON``. So the first shuffle never comes, and
can't repair what the messages have left. Random choices aren't explored: a scenario fixes them.

Whenever no message is under way, the active views must be symmetric. If no node waits for an announced payload either,
two neighbours must have the same broadcasts. No node may ever get a broadcast twice.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from copy import deepcopy
from dataclasses import dataclass, field
from functools import cache
from random import Random
from typing import Any, NamedTuple

from msgspec import Struct
from msgspec.structs import astuple

from barrel_p2p.options import MembershipOptions
from barrel_p2p.overlay.hyparview import events as view
from barrel_p2p.overlay.hyparview.machine import HyParView
from barrel_p2p.overlay.plumtree import events as tree
from barrel_p2p.overlay.plumtree.machine import Plumtree, PlumtreeConfig
from barrel_p2p.support.machine import StartTimer, StopTimer, TimerFired

HORIZON = 8.0  # seconds
UP, DOWN = "up", "down"  # the first and the last item of a connection, in each direction

#: ``("join", node, contact)``, ``("broadcast", node)``, ``("leave", node)``, ``("break", node, other)`` for a lost
#: connection, and ``("cut", node, other)`` for one that can't be made again.
Act = tuple[str, ...]


@dataclass(frozen=True)
class Scenario:
    """``setup`` happens first, in one order. ``lot`` is each random number, from 0 to below 1."""

    nodes: str
    setup: tuple[Act, ...]
    acts: tuple[Act, ...]
    active_size: int = 2
    lot: float = 0.0
    membership: type[HyParView] = HyParView
    broadcast: type[Plumtree] = Plumtree


class Violation(AssertionError):
    """Its text has the shortest way to the wrong state."""


class Lot(Random):
    def __init__(self, lot: float = 0.0) -> None:
        super().__init__()
        self.lot = lot

    def random(self) -> float:
        return self.lot

    def __deepcopy__(self, memo: Any) -> Lot:
        return self


@dataclass(eq=False)
class Node:
    """One state of a node. It changes only while ``after`` makes it, and equal states are one object."""

    membership: HyParView
    broadcast: Plumtree
    peers: set[str] = field(default_factory=set)  # the connected ones
    timers: dict[tuple[str, str], float] = field(default_factory=dict)
    delivered: list[bytes] = field(default_factory=list)

    def take(self, events: tuple[tuple[str, Any], ...], now: float) -> list[tuple[str, Any]]:
        """Give each event to the machine that it names. Return the messages by peer, with None for a dial."""
        out: list[tuple[str, Any]] = []
        queue = deque(events)
        while queue:
            machine, event = queue.popleft()
            if isinstance(event, view.PeerConnected):
                self.peers.add(event.peer)
            elif isinstance(event, view.PeerLost):
                self.peers.discard(event.peer)
            elif isinstance(event, TimerFired):
                del self.timers[machine, event.timer]
            for action in getattr(self, machine).handle(event, now=now):
                match action:
                    case view.Send(peer, message) | tree.Send(peer, message) if peer in self.peers:
                        out.append((peer, message))
                    case view.Connect(peer):
                        out.append((peer, None))
                    case view.Notify(what):
                        queue.append(("broadcast", what))
                    case tree.Hint(peer):
                        queue.append(("membership", view.TrafficSeen(peer)))
                    case tree.Deliver(id):
                        self.delivered.append(id)
                    case StartTimer(name, at):
                        self.timers[machine, name] = at
                    case StopTimer(name):
                        self.timers.pop((machine, name), None)
        return out


class Link(NamedTuple):
    """One direction between two nodes. What is sent after a break is lost, until the sender has seen ``DOWN``."""

    items: tuple[Any, ...] = ()
    is_up: bool = False
    is_cut: bool = False
    is_dialled: bool = False


class State(NamedTuple):
    nodes: tuple[Node, ...]
    links: tuple[Link, ...]  # for each sender, for each receiver
    acts: tuple[Act, ...]  # still to come
    now: float


class Search:
    def __init__(self, scenario: Scenario) -> None:
        self._scenario = scenario
        self._names = [f"{name}@host" for name in scenario.nodes]
        self._numbers = {name: number for number, name in enumerate(self._names)}
        self._known: dict[Any, Node] = {}
        self._after = cache(self._make_after)

    def run(self) -> int:
        """Return the number of states. Raises ``Violation``."""
        start = self._start()
        ways: dict[State, tuple[State, Any] | None] = {start: None}
        queue = deque([start])
        while queue:
            state = queue.popleft()
            if fault := self._fault(state):
                raise Violation("\n".join([f"{fault}, after:", *map(str, _way_to(state, ways))]))
            for step, successor in self._steps(state):
                if successor not in ways:
                    ways[successor] = state, step
                    queue.append(successor)
        return len(ways)

    def _start(self) -> State:
        scenario, count = self._scenario, len(self._names)
        options = MembershipOptions(active_size=scenario.active_size, arwl=2, prwl=1)
        nodes = [
            Node(scenario.membership(name, options, rng=Lot(scenario.lot)), scenario.broadcast(name, PlumtreeConfig()))
            for name in self._names
        ]
        state = State(tuple(nodes), (Link(),) * count**2, (), 0.0)
        for number in range(count):
            state = self._tell(state, number, ("membership", view.Started()))
        for act in scenario.setup:
            state = self._act(state, act)
            while step := next(self._network_steps(state), None):
                _, state = step
        return state._replace(acts=scenario.acts)

    # --- the properties -----------------------------------------------------------------------------------------------

    def _fault(self, state: State) -> str | None:
        if any(len(set(node.delivered)) < len(node.delivered) for node in state.nodes):
            return "a broadcast has arrived twice"
        if not _is_quiet(state):
            return None
        is_repairing = any(node.broadcast.missing for node in state.nodes)
        for name, node in zip(self._names, state.nodes, strict=True):
            for peer in node.membership.active:
                other = state.nodes[self._numbers[peer]]
                if name not in other.membership.active:
                    return f"only {name} takes {peer} for a neighbour"
                if set(other.delivered) - set(node.delivered) and not (is_repairing and self._next_timer(state)):
                    return f"{name} lacks a broadcast of its neighbour {peer}"
        return None

    # --- the steps ----------------------------------------------------------------------------------------------------

    def _steps(self, state: State) -> Iterator[tuple[Any, State]]:
        yield from self._network_steps(state)
        for index, act in enumerate(state.acts):
            rest = state.acts[:index] + state.acts[index + 1 :]
            yield act, self._act(state._replace(acts=rest), act)
        if _is_quiet(state) and (timer := self._next_timer(state)):
            at, number, (machine, name) = timer
            later = state._replace(now=max(at, state.now))
            yield ("timer", self._names[number], name), self._tell(later, number, (machine, TimerFired(name)))

    def _next_timer(self, state: State) -> tuple[float, int, tuple[str, str]] | None:
        timers = [(at, number, name) for number, node in enumerate(state.nodes) for name, at in node.timers.items()]
        return min((timer for timer in timers if timer[0] < HORIZON), default=None)

    def _network_steps(self, state: State) -> Iterator[tuple[Any, State]]:
        for index, link in enumerate(state.links):
            sender, receiver = divmod(index, len(self._names))
            if link.items:
                taken = self._change(state, sender, receiver, items=link.items[1:])
                step = self._names[sender], self._names[receiver], link.items[0]
                yield step, self._tell(taken, receiver, *_events_for(link.items[0], self._names[sender]))
            if link.is_dialled:
                yield ("dial", self._names[sender], self._names[receiver]), self._end_dial(state, sender, receiver)

    def _end_dial(self, state: State, dialer: int, acceptor: int) -> State:
        state = self._change(state, dialer, acceptor, is_dialled=False)
        link = self._link(state, dialer, acceptor)
        if link.is_cut:
            return self._tell(state, dialer, ("membership", view.ConnectFailed(self._names[acceptor])))
        if not link.is_up:
            for ends in ((dialer, acceptor), (acceptor, dialer)):
                state = self._change(state, *ends, is_up=True, items=(*self._link(state, *ends).items, UP))
        return state

    def _act(self, state: State, act: Act) -> State:
        kind, *letters = act
        number, *others = map(self._scenario.nodes.index, letters)
        match kind:
            case "join":
                return self._tell(state, number, ("membership", view.JoinRequested(self._names[others[0]])))
            case "leave":
                return self._tell(state, number, ("membership", view.LeaveRequested()))
            case "broadcast":
                id = bytes([number, len(state.nodes[number].delivered)]).ljust(32, b"\0")
                return self._tell(state, number, ("broadcast", tree.Gossip(id, "tag", None)))
        for ends in ((number, *others), (*others, number)):
            link = self._link(state, *ends)
            items = tuple(item for item in link.items if item in (UP, DOWN)) + (DOWN,) * link.is_up
            state = self._change(state, *ends, items=items, is_up=False, is_cut=kind == "cut")
        return state

    def _tell(self, state: State, number: int, *events: tuple[str, Any]) -> State:
        node, out = self._after(state.nodes[number], events, state.now)
        state = state._replace(nodes=(*state.nodes[:number], node, *state.nodes[number + 1 :]))
        for peer, message in out:
            receiver = self._numbers[peer]
            link = self._link(state, number, receiver)
            if message is None:
                state = self._change(state, number, receiver, is_dialled=True)
            elif link.is_up and DOWN not in self._link(state, receiver, number).items:
                state = self._change(state, number, receiver, items=(*link.items, message))
        return state

    def _make_after(self, node: Node, events: tuple[tuple[str, Any], ...], now: float) -> tuple[Node, list[Any]]:
        node = deepcopy(node)
        out = node.take(events, now)
        return self._known.setdefault(_frozen(node), node), out

    def _link(self, state: State, sender: int, receiver: int) -> Link:
        return state.links[sender * len(self._names) + receiver]

    def _change(self, state: State, sender: int, receiver: int, **changes: Any) -> State:
        index = sender * len(self._names) + receiver
        changed = state.links[index]._replace(**changes)
        return state._replace(links=(*state.links[:index], changed, *state.links[index + 1 :]))


def _events_for(item: Any, peer: str) -> list[tuple[str, Any]]:
    if item == UP:
        return [("membership", view.PeerConnected(peer))]
    if item == DOWN:
        return [("broadcast", view.PeerLost(peer)), ("membership", view.PeerLost(peer))]
    if isinstance(item, view.Message):
        return [("membership", view.MessageReceived(peer, item))]
    return [("broadcast", tree.MessageReceived(peer, item))]


def _is_quiet(state: State) -> bool:
    return not any(link.items or link.is_dialled for link in state.links)


def _frozen(value: Any) -> Any:
    """A key that is equal for equal states. It leaves out what a machine sets anew for each event."""
    if isinstance(value, dict):
        return tuple((key, _frozen(item)) for key, item in value.items() if key not in ("_out", "_now"))
    if isinstance(value, list | tuple | deque):
        return tuple(map(_frozen, value))
    if isinstance(value, set):
        return frozenset(value)
    if isinstance(value, Struct):
        return type(value), _frozen(astuple(value))
    if hasattr(value, "__dict__") and not callable(value):
        return _frozen(vars(value))
    return value


def _way_to(state: State, ways: dict[State, tuple[State, Any] | None]) -> list[Any]:
    steps = []
    while (way := ways[state]) is not None:
        state, step = way
        steps.append(step)
    return steps[::-1]
