"""The program on the real nodes of a scenario. It uses each service through the API, and records what it may expect."""

from __future__ import annotations

from collections import Counter
from typing import Any, Final

from barrel_p2p import BarrelError, GenServer, Node, call, entity, receive, spawn
from barrel_p2p.replication import hlc
from barrel_p2p.term.types import Atom, Pid
from barrel_p2p.testing.bounds import KEYS, SHARED, SHARED_ENTRIES, TIGHT_ENTRIES
from barrel_p2p.testing.cluster import Cluster

NodeMember = Any  # of ``nodes.py``, which imports this file

FIRST_COME: Final = "first come"  # the election without a quorum
VOTED: Final = "voted"  # with a majority as the quorum
ALL: Final = "all"  # the group of the workers, and the topic of all nodes
KIND: Final = "tally"
WORKERS: Final = 20  # nodes that offer a service, join the group, listen for reminders and want to lead
CANDIDATES: Final = 3  # for the leader with a quorum; each connects to half of the nodes
HOSTS: Final = 5  # of entities; each connects to all others
ROUND_MS: Final = 300_000  # between two uses of the same key, unless the scenario is short


class Tally(GenServer):
    """An entity that counts its calls."""

    async def init(self, key: Any, state: Any = None) -> None:
        self._count = state if isinstance(state, int) else 0

    async def handle_call(self, request: Any, from_: Any) -> int:
        self._count += 1
        await self.save(self._count)
        return self._count

    async def handle_info(self, message: Any) -> None:
        """Ignore what a malicious member sends."""


class Users:
    """The users of a cluster.

    Attributes:
        offers: The process of each worker.
        writes: The last write to each key of the shared map, with its node, unless a removal may win over it.
        reminders: The keys of the reminders that have not fired, with the nodes that set them.
        published: The last publication, and ``heard`` how often each node got it.
        failed: The entities whose last call failed, and why.
    """

    def __init__(self, cluster: Cluster[NodeMember]) -> None:
        self._cluster = cluster
        self.offers: dict[str, Pid] = {}
        self.writes: dict[int, tuple[int, NodeMember]] = {}
        self.reminders: dict[Any, NodeMember] = {}
        self.published: int | None = None
        self.heard: Counter[str] = Counter()
        self.failed: dict[int, str] = {}

    def start(self, node: Node) -> None:
        """Run the program on a node that has just started."""
        node.maps.open("shared", max_entries=SHARED_ENTRIES)
        node.maps.open("tight", max_entries=TIGHT_ENTRIES)
        if _is_among_first(node, HOSTS):
            node.entities.register(KIND, Tally)
        pid = spawn(self._serve, node)
        if _is_among_first(node, WORKERS):
            self.offers[node.name] = pid

    async def _serve(self, node: Node) -> None:
        node.pubsub.subscribe(ALL)
        if node.name in self.offers:
            node.registry.register(service_of(node.name))
            node.groups.join(ALL)
            node.reminders.subscribe()
            node.election.lead(FIRST_COME, quorum=None)
        if _is_among_first(node, CANDIDATES):
            node.election.lead(VOTED, quorum=self._cluster.scenario.nodes // 2 + 1)
        while True:
            match await receive():
                case ("barrel_p2p_reminder", int(key), _, _):
                    self.reminders.pop(key, None)
                case ("news", number) if number == self.published:
                    self.heard[node.name] += 1

    def use(self, until_ms: int) -> None:
        """Let random honest nodes use the services, from now until ``until_ms``."""
        clock = self._cluster.clock
        round_ms = min(ROUND_MS, int(self._cluster.scenario.quiet * 1000) // 2) or ROUND_MS
        for key in KEYS:
            clock.after(key * round_ms // len(KEYS), self._use_later, key, round_ms, until_ms)

    def _use_later(self, key: int, round_ms: int, until_ms: int) -> None:
        cluster = self._cluster
        if cluster.clock.ms <= until_ms:
            cluster.clock.after(round_ms, self._use_later, key, round_ms, until_ms)
            if cluster.honest:
                member, wanted = cluster.rng.choice(cluster.honest), cluster.rng.choice(list(self.offers))
                member.run(self._use, member, key, wanted, round_ms / 4000)

    async def _use(self, member: NodeMember, key: int, wanted: str, seconds: float) -> None:
        node, number = member.node, self._cluster.clock.ms
        if self._removed_ahead(key, member):
            self.writes.pop(key, None)
        else:
            self.writes[key] = number, member
        node.maps.open("shared")[key] = number
        self.published = number
        self.heard.clear()
        node.pubsub.broadcast(ALL, ("news", number))
        self.reminders[number] = member
        await node.reminders.remind_after(number, seconds)
        member.searches += 1
        await node.registry.whereis(service_of(wanted))
        await node.registry.whereis(service_of("nobody"), retries=0)  # this one asks the neighbours
        member.searches -= 1
        try:
            await call(entity(KIND, key), "add")
            self.failed.pop(key, None)
        except BarrelError as error:
            self.failed[key] = str(error)

    def _removed_ahead(self, key: int, writer: NodeMember) -> bool:
        """Whether a removal may rightly win over a write now: it is dated ahead, and the writer has not seen it.

        A malicious member can give such a tombstone to a single node. Digests leave tombstones out, so it stays there.
        """
        seen = max(writer.state(SHARED).map.stamp_of(key), hlc.pack(writer.host.wall_ms()))
        entries = (member.state(SHARED).map.entry(key) for member in self._cluster.live)
        return any(entry is not None and entry.node is None and entry.stamp > seen for entry in entries)


def _is_among_first(node: Node, count: int) -> bool:
    return node.name in [f"n{number}@sim" for number in range(count)]


def service_of(node: str) -> Atom:
    """The name of the service that a node offers."""
    return Atom(f"service of {node}")
