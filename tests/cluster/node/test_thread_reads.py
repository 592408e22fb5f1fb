"""A read from another thread gives a snapshot, although the node changes meanwhile.

The reading thread pauses within each of its loops, and the event loop then adds to all tables.
"""

from __future__ import annotations

import asyncio
import importlib
import inspect
import re
import sys
from pathlib import Path

import pytest

import barrel_p2p
from barrel_p2p import Entity, GenServer, Node, Supervisor, call, entity, self_pid, via
from barrel_p2p.cluster.election.api import Election
from barrel_p2p.cluster.placement.api import Placement
from barrel_p2p.entities.api import Entities
from barrel_p2p.global_names.api import Global
from barrel_p2p.groups.api import Groups
from barrel_p2p.maps.api import Maps
from barrel_p2p.maps.map import ReplicatedMap
from barrel_p2p.overlay.api import Gossip
from barrel_p2p.process import threads
from barrel_p2p.process.requests import Request
from barrel_p2p.pubsub.api import PubSub
from barrel_p2p.pubsub.subscribers import Topics
from barrel_p2p.registry.api import Registry
from barrel_p2p.streams.service import Streams
from barrel_p2p.testing import LocalCluster
from harness.logs import warnings_in

pytestmark = pytest.mark.free_threaded

LIBRARY = Path(barrel_p2p.__file__).parent


def table(node):
    return node.maps.open("table")


READS = {
    Node.active_view: Node.active_view,
    Node.members: Node.members,
    Node.nodes: Node.nodes,
    Node.passive_view: Node.passive_view,
    Node.path_stats: lambda node: node.path_stats(node.nodes()[0]),
    Node.peer_info: lambda node: node.peer_info(node.nodes()[0]),
    Node.statistics: Node.statistics,
    Election.fence: lambda node: node.election.fence("all"),
    Election.is_leader: lambda node: node.election.is_leader("all"),
    Election.leader: lambda node: node.election.leader("all"),
    Entities.owner: lambda node: [node.entities.owner(kind, 0) for kind in (Echo, "elsewhere")],
    Entities.running: lambda node: node.entities.running(Echo),
    Global.nodes: lambda node: node.global_.nodes(),
    Global.registered_names: lambda node: node.global_.registered_names(),
    Global.whereis_name: lambda node: node.global_.whereis_name("name0"),
    Groups.local_members: lambda node: node.groups.local_members("all"),
    Groups.members: lambda node: node.groups.members("all"),
    Groups.which: lambda node: node.groups.which(),
    Maps.names: lambda node: node.maps.names(),
    Maps.open: table,
    Placement.is_owner: lambda node: node.placement.is_owner(0),
    Placement.members: lambda node: node.placement.members(),
    Placement.owner: lambda node: node.placement.owner(0),
    Placement.owners: lambda node: node.placement.owners(0, 2),
    Placement.partition: lambda node: node.placement.partition(0),
    Placement.place: lambda node: node.placement.place(0),
    Registry.list: lambda node: node.registry.list(),
    Registry.lookup: lambda node: node.registry.lookup("name0"),
    Registry.lookup_local: lambda node: node.registry.lookup_local("name0"),
    ReplicatedMap.__iter__: lambda node: list(table(node)),
    ReplicatedMap.get: lambda node: table(node).get("name0"),
    ReplicatedMap.items: lambda node: list(table(node).items()),
    ReplicatedMap.statistics: lambda node: table(node).statistics(),
    ReplicatedMap.values: lambda node: list(table(node).values()),
    Streams.list_acceptors: lambda node: node.streams.list_acceptors(),
    Streams.statistics: lambda node: node.streams.statistics(),
}

#: Any thread may call these too, but they read no table of the node.
OTHERS = {
    Node.export,
    Node.lifespan,
    Node.process,
    Entities.export,
    Gossip.listen,
    PubSub.broadcast,
    PubSub.phoenix,
    PubSub.publish,
    Registry.watch,
    Request.done,
    Topics.listen,
}


class Echo(Entity):
    kind = "echo"

    async def handle_call(self, request, from_):
        return request


class Member(GenServer):
    async def init(self, node, label):
        node.groups.join("all")
        node.groups.join(label)
        node.registry.register(label)
        node.streams.register_acceptor(label, self_pid())
        await node.global_.register_name(label, self_pid())

    async def handle_call(self, request, from_):
        return request


class Changes:
    """Each change adds an entry to each table, and connects or disconnects a peer."""

    def __init__(self, node, guest):
        self.node = node
        self.guest = guest
        self.count = 0

    async def make(self):
        node, label = self.node, f"name{self.count}"
        self.count += 1
        table(node)[label] = 1
        node.maps.open(label)
        async with node.process():
            await call(await Member.start(node, label), "hello", None)
            await Member.start(node, f"member of {label}", name=via("pool", f"pool of {label}"))
            await call(via("pool", f"pool of {label}"), "hello", None)
            await call(entity("echo", label), "hello", None)
            await Supervisor.stop(await Supervisor.start_link(name=label))
        if self.guest.name in node.nodes():
            node.disconnect(self.guest.name)
        else:
            await node.connect(self.guest.name)


def read_between_changes(read, changes, loop):
    """Make one change when a line of the library first runs twice in a frame, which happens only in a loop."""
    paused_at = set()

    def trace_call(frame, event, argument):
        return trace_line if frame.f_code.co_filename.startswith(str(LIBRARY)) else None

    def trace_line(frame, event, argument):
        place = frame.f_code, frame.f_lineno
        if event == "line" and place not in paused_at:
            if (frame, place) in visited:
                paused_at.add(place)
                asyncio.run_coroutine_threadsafe(changes.make(), loop).result()
            visited.add((frame, place))
        return trace_line

    visited = set()
    before = sys.gettrace()
    sys.settrace(trace_call)
    try:
        read(changes.node)
    finally:
        sys.settrace(before)


@pytest.mark.slow
async def test_each_read_survives_changes(caplog):
    faults = {}
    async with LocalCluster(2) as cluster:
        node, peer = cluster.nodes
        changes = Changes(node, await cluster.add("guest", join=False))
        node.entities.register(Echo)
        peer.entities.register("elsewhere", Echo)
        node.election.lead("all", quorum=None)
        await changes.make()
        for method, read in READS.items():
            try:
                await asyncio.to_thread(read_between_changes, read, changes, asyncio.get_running_loop())
            except (RuntimeError, KeyError) as error:
                faults[method.__qualname__] = error
    assert not faults
    assert not [line for line in warnings_in(caplog) if "internal error" in line]


@pytest.mark.slow
def test_each_method_for_any_thread_has_a_row():
    """The decorator ``loop_only`` leaves exactly these public methods without its check."""
    unchecked = set()
    for path in LIBRARY.rglob("*.py"):
        for name in re.findall(r"^@loop_only\(.*\)\n(?:@.*\n)*class (\w+)", path.read_text(), re.MULTILINE):
            module = ".".join(path.relative_to(LIBRARY.parent).with_suffix("").parts)
            members = vars(getattr(importlib.import_module(module), name))
            public = [member for key, member in members.items() if key[0] != "_" and inspect.isfunction(member)]
            unchecked.update(each for each in public if each.__code__.co_filename != threads.__file__)
    assert unchecked == (READS.keys() | OTHERS) - {ReplicatedMap.__iter__}
