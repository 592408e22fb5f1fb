"""The cluster of a scenario with ``services``. Its members are real nodes in a simulated ``World``."""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any, Final

from msgspec.structs import replace

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.control import Op, reg_send
from barrel_p2p.distribution.flags import Flags
from barrel_p2p.node.node import Node
from barrel_p2p.overlay.hyparview import events as view
from barrel_p2p.overlay.hyparview.wire import PROCESS
from barrel_p2p.overlay.plumtree import events as tree
from barrel_p2p.overlay.plumtree.machine import Plumtree
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.replication.service import Replication
from barrel_p2p.support.blocks import contextmanager
from barrel_p2p.term.codec import encode
from barrel_p2p.term.types import Atom, Pid
from barrel_p2p.testing import bounds
from barrel_p2p.testing.cluster import Cluster, Member
from barrel_p2p.testing.growth import Growth
from barrel_p2p.testing.network import End
from barrel_p2p.testing.scenario import Clocks, Scenario
from barrel_p2p.testing.users import Users
from barrel_p2p.testing.world import Killed, World

SKEW_S: Final = 0.2  # the largest error of a wall clock
LEASE_MS: Final = 30_000  # heartbeats take most of the CPU time of a run, and the default has three times as many


class NodeMember(Member, PeerListener):
    """One run of a real node. It drives its machines by itself, and the member only watches them."""

    cluster: Nodes

    def __init__(self, name: str, number: int, rng: Random) -> None:
        super().__init__(name, number, None, None)
        self.broken_off = 0  # channels that the node closed because of undecodable bytes
        self.searches = 0  # that its users wait for

    def start(self, cluster: Any, contact: str | None) -> None:
        self.cluster = cluster
        self.host = cluster.world.host(self.name)
        self.host.kill()  # its last node may still be stopping
        self.host.port.slow_ms = 0.0
        cluster.cut_links()
        cluster.loop.create_task(self.host.start(partial(self._program, contact), **cluster.options))
        cluster.clock.run(cluster.clock.ms)  # starting takes no time, so others never meet a member without a node

    def _program(self, contact: str | None, node: Node) -> None:
        self.node, self._kernel, scenario = node, node._kernel, self.cluster.scenario
        overlay = self._overlay = node._service(Overlay)
        broadcasts = overlay.broadcasts
        self.membership, self.hyparview, self.hyparview_wire = overlay, overlay._machine, overlay._wire
        self.broadcast = broadcasts
        self.plumtree = broadcasts.machine = broadcasts._driven = Plumtree(self.name, scenario.broadcast)
        for driver in (overlay, broadcasts):
            driver._perform = partial(self._watch, driver._perform)  # type: ignore[method-assign]
        self._kernel.listen(self)
        self.replication = node._service(Replication)
        self.cluster.users.start(node)
        bounds.tighten(self.state, scenario)
        if contact is not None and not scenario.join.configured:
            overlay.tell(view.JoinRequested(contact))

    def stop(self) -> None:
        self.alive = False
        self.host.kill()

    def tell(self, driver: Any, event: Any) -> None:
        self._kernel.call_soon(driver.tell, event)

    def run(self, function: Callable[..., Any], *args: Any) -> None:
        """Call an async function in a new process of the node. An exception fails the simulation."""

        async def run() -> None:
            with suppress(Killed):
                await self.host.run(function, *args)

        self.cluster.loop.create_task(run()).add_done_callback(lambda task: task.result())

    # --- what the node does -------------------------------------------------------------------------------------------

    def _watch(self, perform: Callable[[Any], None], action: Any) -> None:
        kind = type(action)
        if kind is tree.Deliver:
            self._deliver(action)
        elif kind is view.Notify:
            self._watch_join(action.event)
        elif kind in (view.Send, tree.Send) and action.peer in self.ends:
            self._count(action.message)
        perform(action)

    def peer_up(self, channel: Channel) -> None:
        self.ends[channel.name] = End(self, self.cluster.members[channel.name], 0.0)

    def peer_down(self, channel: Channel, reason: Any, *, lost: bool) -> None:
        self.ends.pop(channel.name, None)
        self.broken_off += channel.close_kind == "protocol"

    def state(self, name: Atom) -> Any:
        """The replicated state of that name."""
        return self.replication._replicas[name].machine._state

    @property
    def tables(self) -> dict[str, Any]:
        """The objects whose tables must not grow. A table is named after the first of them that leads to it."""
        return {
            "hyparview": self.hyparview,
            "plumtree": self.plumtree,
            **{path: self.state(name) for path, name in bounds.STATES.items()},
            **{f"replicas[{name}]": replica.machine for name, replica in self.replication._replicas.items()},
            **{kind.__name__: service for kind, service in self.node._services._services.items()},
        }

    # --- what a malicious member does ---------------------------------------------------------------------------------

    def dial(self, peer: str) -> None:
        self._kernel.call_soon(self._kernel.dial, Atom(peer), self)

    def post(self, peer: str, name: Atom, message: Any) -> None:
        self.post_bytes(peer, name, encode(message))

    def post_bytes(self, peer: str, to: Atom | Pid, data: bytes) -> None:
        """Send bytes in place of a term to a registered name or a process of a peer, if there is a channel."""
        channel = self._kernel.channel(Atom(peer))
        control = (int(Op.SEND), Atom(""), to) if isinstance(to, Pid) else reg_send(self._kernel.runtime.pid, to)
        if channel is not None:
            channel.connection.write(0, encode(control) + data)

    def hijack(self, reader: Callable[[Any, str, Any], None]) -> None:
        self._overlay.stop()
        decode = self._overlay._wire.decode
        self._kernel.serve(PROCESS, lambda channel, term: reader(self, channel.name, decode(term, channel.name)))

    def pose_as_erlang(self) -> None:
        """Tell peers in all later handshakes that this is an Erlang node."""
        carrier: Any = self.host.port.listener
        handshake = replace(carrier._settings.handshake, flags=carrier._settings.handshake.flags & ~Flags.PYTHON)
        carrier._settings = replace(carrier._settings, handshake=handshake)


class Nodes(Cluster[NodeMember]):
    """A cluster of ``NodeMember``. Nodes can start within ``running``.

    Attributes:
        options: The options of every node.
    """

    def __init__(self, scenario: Scenario, seed: int) -> None:
        network = scenario.network
        self.world = World(seed, network=network, clocks=Clocks(offset=SKEW_S, drift_ppm=scenario.clocks.drift_ppm))
        super().__init__(scenario, seed, NodeMember, self.world.clock)
        self.users = Users(self)
        self.growth = Growth()
        self.options = dataclasses.asdict(self.config) | {
            "auto_init": True,  # Simulated hosts aren't on loopback, and a scenario has no `barrel entities init`.
            "lease_ms": LEASE_MS,
            "net_ticktime_ms": int(network.detection[1] * 1000),
            "setup_timeout_ms": int(network.connect_timeout * 1000),
        }
        self._cut_off: Collection[str] = ()
        self._one_way = False

    @contextmanager
    def running(self) -> Iterator[None]:
        with self.world.running() as self.loop:
            yield

    def _stop(self, member: NodeMember) -> None:
        if member.alive:
            member.alive = False
            member.died_ms = self.disturbed_ms = self.clock.ms
            self.loop.create_task(member.host.stop())

    def cut(self, names: Collection[str], *, one_way: bool) -> None:
        self._cut_off = frozenset(names)
        self._one_way = one_way
        self.disturbed_ms = self.clock.ms
        self.cut_links()

    def cut_links(self) -> None:
        """Apply the partition, if there is one, to the hosts that exist now."""
        if cut_off := [host for name, host in self.world.hosts.items() if name in self._cut_off]:
            others = [host for host in self.world.hosts.values() if host not in cut_off]
            self.world.partition(others, cut_off, one_way=self._one_way)

    def heal(self) -> None:
        self._cut_off, self.disturbed_ms = (), self.clock.ms
        self.world.heal()

    def delay(self, members: list[Any], delay_ms: float) -> None:
        super().delay(members, delay_ms)
        for member in members:
            if member.alive:
                member.host.port.slow_ms = delay_ms

    @property
    def refused(self) -> Counter[str]:
        """The messages, or parts of them, that honest members refused, by reason."""
        counts: Counter[str] = Counter()
        for member in self.honest:
            overlay = member.node.statistics().overlay
            counts.update({"no term": member.broken_off, **overlay.dropped})
            for what, count in overlay.refused.items():
                counts[what.rpartition(": ")[2]] += count
        return counts

    def measure(self) -> None:
        """Record the size of each table of the honest members."""
        self.growth.sample([member.tables for member in self.honest])
        self.growth.latest[bounds.SHARE] = max(bounds.heaviest(member.node) for member in self.honest)

    def bounds(self) -> dict[str, int]:
        """The largest size of each table that has a bound. Other tables must not grow."""
        return bounds.of_tables(self.scenario, self.made)
