"""The Erlang library above the distribution: byte streams, the end of old channels, membership and registry.

Placement, election and reminders are in ``work.py``, maps in ``maps.py``, and its channels in ``channels.py``.

Its awkward habits are on purpose:

- It refuses byte streams at the beginning of a connection.
- It gives a byte stream to its acceptor in two steps. Bytes that arrive in between are forwarded late.
- It disconnects nodes by the age of the channel, even if the channel is busy. An open byte stream prevents that.
- It never dials a node a second time. Nothing here dials at all, only a test does.
- It keeps the services of a dead node until somebody removes them, unless the node was its neighbour.
- With a neighbour, it forgets the tombstones of that node too, and the services of its next run.
- Its copy of the registry has only its own services.
- It never writes an entry again that another node has removed with a tombstone.
- It drops a random neighbour for a JOIN if its view is full, even for that of a client.
- It has the same pids in each run, and doesn't remove the services of its former run.
- Its ``global:sync()`` waits for each node that has not said ``in_sync``.
"""

from __future__ import annotations

import asyncio
import inspect
import time
from collections import defaultdict
from random import Random
from typing import TYPE_CHECKING, Any, Final

from barrel_p2p.overlay.hyparview import events as membership
from barrel_p2p.overlay.plumtree import events as broadcast
from barrel_p2p.overlay.plumtree.wire import PlumtreeWire
from barrel_p2p.term.types import Atom, Pid
from harness.overlay.erlang_overlay import ErlangBroadcast, ErlangMembership, ErlangWire
from harness.replication.erlang_replica import TIMESTAMP, VALUE, ErlangReplica

from . import maps, work
from .channels import Channels

if TYPE_CHECKING:
    from .link import Link
    from .node import ForeignNode

REG_SEND, MONITOR_P_EXIT, SPAWN_REQUEST, SPAWN_REPLY = 6, 21, 29, 31
MONITOR_P, DEMONITOR_P, ALIAS_SEND = 19, 20, 33
REFUSED: Final = 0x100
HAND_OVER: Final = 0.02  # seconds in which a byte stream goes from the demultiplexer to its acceptor
BRIDGE, PLUMTREE = Atom("barrel_p2p_bridge"), Atom("barrel_p2p_plumtree")
REGISTRY = Atom("barrel_p2p_registry_replica")
GROUPS = Atom("barrel_p2p_groups")  # Only Python nodes have this replica.
REPLICA = Atom("$barrel_p2p_replica")
HEARTBEAT: Final = 2.0
OVERTAKEN: Final = 0.1  # seconds by which the copies for a new neighbour can overtake the reply to it
SCAN: Final = 0.2  # seconds between two polls for due reminders


class Taken:
    """A byte stream that the peer opened."""

    def __init__(self) -> None:
        self.preamble = bytearray()
        self.received: bytearray | None = None  # by the acceptor, once the tag is complete
        self.direct = False  # whether the acceptor gets what arrives, or still the demultiplexer
        self._late = bytearray()

    def take(self, data: bytes) -> None:
        if not self.direct:
            self._late += data
            return
        assert self.received is not None
        self.received += data
        self.forward()

    def hand_over(self) -> None:
        self.direct = True
        asyncio.get_running_loop().call_later(5 * HAND_OVER, self.forward)  # sooner if more bytes arrive

    def forward(self) -> None:
        assert self.received is not None
        self.received += self._late
        self._late.clear()


class Library:
    """The processes of the Erlang library on a foreign node.

    Attributes:
        acceptors: The process that gets the byte streams of each tag.
        received: The bytes of each accepted byte stream, by tag, in the order in which the acceptor got them.
        beats: Whether it renews its lease.
        refuses: The peers for which it has no room, and how often each has asked.
        copies: The replica and the message of each copy that it has got, by peer.
        work: Who leads, and which reminders fired here.
    """

    def __init__(self, node: ForeignNode) -> None:
        self._node = node
        self._gc = node.pid()
        self._busy_until = 0.0
        self._tasks: list[asyncio.Task[None]] = []
        self._timers: dict[Any, asyncio.TimerHandle] = {}
        self._member = False
        self.beats = True
        self.refuses: dict[Atom, int] = {}
        self._membership = ErlangMembership(node.name, Random(0))
        self._broadcast = ErlangBroadcast(node.name, serves_strangers=not node.behaviour.is_current)
        self._registry = ErlangReplica(node.name)
        self._names = ErlangWire(node.name)
        self._gossip = PlumtreeWire(node.name)
        self.work = work.Work(node.name, node.behaviour.member_ttl, self._publish)
        self._offered = ErlangReplica(node.name)  # the services of this run
        self._maps: dict[Atom, maps.Map] = {}
        self._hibernating: defaultdict[str, list[Any]] = defaultdict(list)  # the calls that follow a nodedown
        self.channels = Channels(node, self.lost)
        self.copies: defaultdict[Atom, list[tuple[Atom, Any]]] = defaultdict(list)
        self.global_synced: set[Atom] = set()
        self.acceptors: dict[bytes, Pid] = {}
        self.received: dict[bytes, list[bytearray]] = {}

    def linked(self, link: Link) -> None:
        self.channels.linked(link)
        if not self._tasks:
            self._tasks.append(asyncio.create_task(self._collect()))
        if self._member:
            self._tell_membership(membership.PeerConnected(link.peer, "erlang"))

    def lost(self, link: Link) -> None:
        self.channels.closed(link)
        self.global_synced.discard(link.peer)
        for call in self._hibernating.pop(link.peer, []):
            self._apply(*call)
        if self._member:
            self._tell_membership(membership.PeerLost(link.peer))

    def stop(self) -> None:
        for end in (*self._tasks, *self._timers.values()):
            end.cancel()

    # --- old channels -------------------------------------------------------------------------------------------------

    async def _collect(self) -> None:
        """``barrel_p2p_dist_gc``."""
        behaviour = self._node.behaviour
        while True:
            await asyncio.sleep(behaviour.gc_sweep)
            for link in self._node.links:
                old = time.monotonic() - link.up_at >= behaviour.gc_min_age
                open_streams = link.streams_taken.keys() - link.wire.reset.keys()
                if old and not open_streams and link.peer not in self._membership.active:
                    link.disconnect()

    # --- byte streams -------------------------------------------------------------------------------------------------

    def stream_data(self, link: Link, number: int, data: bytes) -> None:
        """``barrel_p2p_streams``."""
        if time.monotonic() - link.up_at < self._node.behaviour.streams_after:
            link.refuse(number)
            return
        stream = link.streams_taken.setdefault(number, Taken())
        if stream.received is not None:
            stream.take(data)
            return
        stream.preamble += data
        length = stream.preamble[0] + 1
        if len(stream.preamble) < length:
            return
        tag, rest = bytes(stream.preamble[1:length]), bytes(stream.preamble[length:])
        if tag not in self.acceptors:
            del link.streams_taken[number]
            link.refuse(number)
            return
        stream.received = bytearray()
        self.received.setdefault(tag, []).append(stream.received)
        stream.take(rest)
        loop = asyncio.get_running_loop()
        self._busy_until = loop.time() + HAND_OVER
        loop.call_later(HAND_OVER, stream.hand_over)

    # --- remote calls -------------------------------------------------------------------------------------------------

    def answered(self, link: Link, control: tuple[Any, ...], message: Any) -> bool:
        """Whether the message was for a process of the library, or a call of one of its functions."""
        if control[0] == SPAWN_REQUEST and control[4][:2] == ("erpc", "execute_call"):
            result, module, function, arguments = message
            functions = {
                ("erlang", "whereis"): self._whereis,
                ("erlang", "spawn"): self._spawn,
                ("erlang", "nodes"): self.channels.nodes,
                ("erlang", "system_info"): self.channels.system_info,
                ("erlang", "disconnect_node"): self.channels.disconnect_node,
                ("rpc", "call"): self.channels.call,
                ("barrel_p2p_streams", "list_acceptors"): self._list,
                ("barrel_p2p_streams", "register_acceptor"): self._register,
                ("barrel_p2p", "active_view"): lambda: [Atom(peer) for peer in self.neighbours],
                ("barrel_p2p", "members"): self.work.members,
                ("barrel_p2p_hlc", "update"): self._update_clock,
                ("barrel_p2p_registry", "get_all_local"): lambda: [value for _, value in self._offered.live()],
                ("sys", "get_state"): lambda _: (Atom("state"), self.work.campaigns, {}, {}, {}, {}),
                ("lists", "map"): lambda fun, items: list(map(functions[fun.module, fun.function], items)),
            }
            if (module, function) in functions:
                now = asyncio.get_running_loop().time()
                # The server of byte streams answers after what it does at the moment, or is about to read.
                asyncio.get_running_loop().call_later(
                    max(0.001, self._busy_until - now + 0.001),
                    lambda: self._reply(link, control, result, functions[module, function], arguments),
                )
                return True
        if control[0] == REG_SEND and self._member and control[3] in (BRIDGE, PLUMTREE, REGISTRY, *work.NAMES):
            self._receive(link.peer, control[3], message)
            return True
        return self._answered_by_name(link, control, message)

    def _answered_by_name(self, link: Link, control: tuple[Any, ...], message: Any) -> bool:
        if control[0] == MONITOR_P_EXIT:
            return self.channels.took_answer(control[3])
        if control[0] in (MONITOR_P, DEMONITOR_P) and control[2] in (REGISTRY, work.MEMBERS, GROUPS) and self._member:
            if control[0] == MONITOR_P and control[2] == GROUPS:
                link.send((MONITOR_P_EXIT, control[2], control[1], control[3], Atom("noproc")))
            return True
        if control[0] in (MONITOR_P, DEMONITOR_P) and str(control[2]).startswith(maps.PREFIX):
            if control[0] == MONITOR_P and control[2] not in self._maps:
                link.send((MONITOR_P_EXIT, control[2], control[1], control[3], Atom("noproc")))
            return True
        if control[0] != REG_SEND:
            return False
        match control[3], message:
            case "global_name_server", ("$gen_cast", ("in_sync", node, _)):
                self.global_synced.add(node)
            case "barrel_p2p_registry", ("$gen_cast", ("remove_node", node)):
                self._remove_services(node)
            case "barrel_p2p_registry", ("$gen_cast", ("merge_remote", delta)):
                self._registry.merge(delta)
            case "barrel_p2p_leader", ("$gen_cast", ("remove_node", node)):
                self.work.remove_node(node)
            case "barrel_p2p_leader", ("$gen_cast", ("merge_remote", delta)):
                self.work.received(work.LEADERS, ("delta", link.peer, delta))
            case "net_kernel", ("$gen_call", (_, tag), ("is_auth", _)) if self._maps or self._member:
                self._send(link.peer, tag.tail, (tag, Atom("yes")))
            case name, _ if name in self._maps:
                self._maps[name].received(link.peer, message)
            case _:
                return False
        return True

    def _reply(self, link: Link, request: tuple[Any, ...], result: Any, function: Any, arguments: list[Any]) -> None:
        wait = self._busy_until - asyncio.get_running_loop().time()
        if wait > 0:
            asyncio.get_running_loop().call_later(wait + 0.001, self._reply, link, request, result, function, arguments)
            return
        pid = self._node.pid()
        link.send((SPAWN_REPLY, request[1], request[2], 2, pid))

        def end(value: Any) -> None:
            link.send((MONITOR_P_EXIT, pid, request[2], request[1], (result, Atom("return"), value)))

        async def run() -> None:
            end(await function(*arguments))

        if inspect.iscoroutinefunction(function):
            self._tasks.append(asyncio.create_task(run()))
        else:
            end(function(*arguments))

    def _spawn(self, module: Atom, function: Atom, arguments: list[Any]) -> Pid:
        """A process that applies some functions in turn. It may monitor a node, and hibernate until that is down."""
        apply, *columns = arguments
        assert (module, function, apply.function, apply.arity) == ("lists", "zipwith3", "apply", 3)
        monitored = None
        for call in zip(*columns, strict=True):
            match call:
                case "erlang", "monitor_node", [node, True]:
                    monitored = node
                case "erlang", "hibernate", later if monitored is not None:
                    self._hibernating[monitored].append(later)
                    break
                case _:
                    self._apply(*call)
        return self._node.pid()

    def _apply(self, module: Atom, function: Atom, arguments: list[Any]) -> None:
        match module, function, arguments:
            case "erlang", "send", ["barrel_p2p_plumtree", ("barrel_p2p_event", ("peer_up", node))]:
                self._tell_broadcast(membership.PeerUp(node))
            case "erlang", "send", ["barrel_p2p_plumtree", ("barrel_p2p_event", ("peer_down", node, reason))]:
                self._tell_broadcast(membership.PeerDown(node, reason))
            case _:
                raise NotImplementedError(f"{module}:{function}({arguments})")

    def _whereis(self, name: Atom) -> Pid | Atom:
        if name in self._maps:
            return self._maps[name].pid
        return self._gc if name == "barrel_p2p_dist_gc" else Atom("undefined")

    def _update_clock(self, stamp: Any) -> Any:
        self._offered.clock = max(self._offered.clock, stamp[1:])
        now = self._offered.stamp(time.time_ns() // 1_000_000)
        self.work.advance_clock(now[1:])
        return now

    def _list(self) -> list[Any]:
        return list(self.acceptors.items())

    def _register(self, tag: bytes, pid: Pid) -> Any:
        return Atom("ok") if self.acceptors.setdefault(tag, pid) == pid else (Atom("error"), Atom("conflict"))

    def accept(self, tag: bytes) -> None:
        """Accept the byte streams with a tag, by a process of this node."""
        self.acceptors[tag] = self._node.pid()

    # --- membership and registry --------------------------------------------------------------------------------------

    def join(self) -> None:
        """Be a member of the overlay from now on."""
        self._member = True
        self._tell_membership(membership.Started())
        for link in self._node.links:
            self._tell_membership(membership.PeerConnected(link.peer, "erlang"))
        self._tasks += [asyncio.create_task(self._beat()), asyncio.create_task(self._remind())]

    @property
    def neighbours(self) -> list[str]:
        return self._membership.active

    @property
    def receivers(self) -> set[str]:
        """The nodes that get its broadcasts, or their announcements."""
        return {*self._broadcast.eager, *self._broadcast.lazy}

    def take_as_neighbour(self, peer: Atom) -> None:
        """As after the JOIN of a connected node."""
        self._tell_membership(membership.MessageReceived(peer, membership.Join()))

    def broadcasts(self, tag: str) -> list[Any]:
        return [gossip.payload for gossip in self._broadcast.received.values() if gossip.tag == tag]

    def prune(self, peer: Atom) -> None:
        """As after a broadcast that has come twice."""
        self._send(peer, PLUMTREE, self._gossip.encode(broadcast.Prune()))

    def services(self) -> list[tuple[Any, Atom]]:
        """The name and the node of each service that this node knows."""
        return [key for key, _ in self._registry.live()]

    def metadata(self) -> list[Any]:
        """The metadata of each of these services."""
        return [entry[4] for _, entry in self._registry.live()]

    def _remove_services(self, node: str) -> None:
        entries = self._registry.entries
        self._registry.entries = {index: entry for index, entry in entries.items() if entry[0][1] != node}

    def offer(self, name: Any, pid: Pid) -> None:
        """``barrel_p2p:register_service/3``."""
        node = self._node.name
        self._offered.put((name, node), (Atom("service_entry"), name, pid, node, {}), time.time_ns() // 1_000_000)
        self._publish(REGISTRY, self._offered.broadcasts.pop())

    def open_map(self, name: str) -> maps.Map:
        """``barrel_p2p:new_map/1``. It replaces a map of that name."""
        opened = maps.Map(name, self._node.pid(), self._send)
        self._maps[opened.name] = opened
        self._tasks.append(asyncio.create_task(opened.transmit()))
        for peer in self.neighbours:
            opened.ask(peer)
        return opened

    def ask_for_copies(self, peer: Atom) -> None:
        """Ask for the services and candidates, as after a restart of its membership."""
        for name in (REGISTRY, work.LEADERS):
            self._send(peer, name, (REPLICA, (Atom("request_sync"), self._node.name)))

    def repeat_copies(self, peer: Atom) -> None:
        """Merge the copies of a peer once more."""
        for name, message in self.copies.pop(peer):
            self._receive(peer, name, message)

    def keep_service(self, name: Any, pid: Pid) -> None:
        """Have the service of another node, as after its broadcast."""
        owner = ErlangReplica(pid.node)
        owner.put((name, pid.node), (Atom("service_entry"), name, pid, pid.node, {}), time.time_ns() // 1_000_000)
        self._registry.merge(owner.snapshot())

    def tell_members(self, peer: Atom, *others: Atom) -> None:
        """Send a copy of the members: this node and ``others``."""
        members = dict.fromkeys((self._node.name, *others), time.time_ns() // 1_000_000)
        self._send(peer, work.MEMBERS, (REPLICA, (Atom("full_sync"), self._node.name, members)))

    async def _beat(self) -> None:
        while True:
            wall = time.time_ns() // 1_000_000
            dot = {(self._node.name, (TIMESTAMP, wall, 0)): True}
            delta = {self._node.name: (VALUE, (Atom("alive"), wall), dot)}
            if self.beats:
                self._publish(work.MEMBERS, (Atom("delta"), self._node.name, delta))
            await asyncio.sleep(HEARTBEAT)

    async def _remind(self) -> None:
        while True:
            self.work.scan()
            await asyncio.sleep(SCAN)

    def _publish(self, replica: Atom, payload: Any) -> None:
        self._tell_broadcast(broadcast.Gossip(Random().randbytes(32), replica, payload))

    def _receive(self, peer: Atom, name: Atom, message: Any) -> None:
        if name == BRIDGE:
            self._receive_membership(peer, self._names.decode(message, peer))
        elif name == PLUMTREE:
            self._tell_broadcast(broadcast.MessageReceived(peer, self._gossip.decode(message, peer)))
        elif message[0] == "$gen_call":  # A replica answers any call, here always to a name.
            (to, _), tag = message[1]
            self._send(peer, to, (tag, Atom("ok")))
        elif message[1][0] == "full_sync":
            self.copies[peer].append((name, message))
            if name == REGISTRY:
                self._registry.merge(message[1][2])
            else:
                self.work.received(name, message[1])
        elif name == REGISTRY and self._offered.entries:
            self._send(peer, name, (REPLICA, (Atom("full_sync"), self._node.name, self._offered.snapshot())))
        elif name in work.NAMES and (copy := self.work.copy(name)) is not None:
            self._send(peer, name, (REPLICA, (Atom("full_sync"), self._node.name, copy)))

    def _receive_membership(self, peer: Atom, message: Any) -> None:
        if peer in self.refuses and isinstance(message, membership.Neighbor):
            self.refuses[peer] += 1
            self._send(peer, BRIDGE, self._names.encode(membership.NeighborReply(False)))
        else:
            self._tell_membership(membership.MessageReceived(peer, message))

    def _tell_membership(self, event: Any) -> None:
        for action in self._membership.handle(event, now=asyncio.get_running_loop().time()):
            match action:
                case membership.Send(peer, membership.NeighborReply(True) as reply) if self._node.behaviour.is_current:
                    self._tell_broadcast(membership.PeerUp(peer))
                    self.tell_members(Atom(peer))
                    asyncio.get_running_loop().call_later(
                        OVERTAKEN, self._send, peer, BRIDGE, self._names.encode(reply)
                    )
                case membership.Send(peer, message):
                    self._send(peer, BRIDGE, self._names.encode(message))
                case membership.Notify(what):
                    self._tell_broadcast(what)
                    if isinstance(what, membership.PeerDown):
                        self._remove_services(what.peer)
                        self.work.remove_node(what.peer)
                case membership.StartTimer(name, at):
                    self._start(name, at, self._tell_membership, membership.TimerFired(name))

    def _tell_broadcast(self, event: Any) -> None:
        for action in self._broadcast.handle(event, now=asyncio.get_running_loop().time()):
            match action:
                case broadcast.Send(peer, message):
                    self._send(peer, PLUMTREE, self._gossip.encode(message))
                case broadcast.Deliver(_, tag, (kind, _, delta)) if tag == REGISTRY and kind == "delta":
                    self._registry.merge({key: entry for key, entry in delta.items() if entry[0] != "$down"})
                case broadcast.Deliver(_, tag, payload, peer) if tag in work.NAMES and peer is not None:
                    self.work.received(tag, payload)
                case broadcast.StartTimer(name, at):
                    self._start(name, at, self._tell_broadcast, broadcast.TimerFired(name))

    def _start(self, name: Any, at: float, tell: Any, event: Any) -> None:
        if name in self._timers:
            self._timers[name].cancel()
        self._timers[name] = asyncio.get_running_loop().call_at(at, tell, event)

    def _send(self, peer: str, to: Any, message: Any) -> None:
        link = next((link for link in reversed(self._node.links) if link.peer == peer), None)
        if link is None:  # it dials nobody
            return
        if isinstance(to, Atom):
            link.send((REG_SEND, self._gc, Atom(""), to), message)
        else:
            link.send((ALIAS_SEND, self._gc, to), message)
