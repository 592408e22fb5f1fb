"""The replicated states of a simulated cluster, and the largest size of each table.

``tighten`` lowers the largest bounds of a node, so that a malicious member reaches them within minutes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any, Final

from barrel_p2p.cluster.election.candidates import MAX_FENCES
from barrel_p2p.cluster.election.service import CANDIDATES
from barrel_p2p.cluster.election.voter import MAX_BALLOTS
from barrel_p2p.cluster.reminders.copy import MAX_CACHED_KEYS, REMINDERS
from barrel_p2p.cluster.reminders.runs import STALE
from barrel_p2p.entities.hosts.views import QUESTIONS_PER_HOST
from barrel_p2p.groups.service import GROUPS
from barrel_p2p.maps.map import PREFIX
from barrel_p2p.membership.owned_map import MAX_GONE
from barrel_p2p.membership.packing import MAX_SLOTS
from barrel_p2p.membership.service import ERLANG_LEASES, NODE_LEASES
from barrel_p2p.node.node import Node
from barrel_p2p.overlay.hyparview.links import MAX_DISPLACERS
from barrel_p2p.overlay.hyparview.passive import MAX_BURIED
from barrel_p2p.registry import search
from barrel_p2p.registry.service import REGISTRY, RegistryService
from barrel_p2p.replication import past_exchange, send_queues, version_vector
from barrel_p2p.replication.entry import BUCKETS
from barrel_p2p.term.size import weigh
from barrel_p2p.term.types import Atom
from barrel_p2p.testing.scenario import Scenario

SHARED: Final = Atom(f"{PREFIX}shared")  # a map that never gets full
TIGHT: Final = Atom(f"{PREFIX}tight")  # a map that is soon full
STATES: Final = {  # by the paths of their tables
    f"maps[{SHARED}]": SHARED,
    f"maps[{TIGHT}]": TIGHT,
    "registry": REGISTRY,
    "leases": NODE_LEASES,
    "erlang_leases": ERLANG_LEASES,
    "candidates": CANDIDATES,
    "reminders": REMINDERS,
    "groups": GROUPS,
}
INSTANCES: Final = tuple(STATES.values())
SHARED_ENTRIES: Final = 20_000
TIGHT_ENTRIES: Final = 50
STRANGERS: Final = 116  # room for the leases of nodes that a malicious member makes up; it has more names
MAX_ENTRIES: Final = 5000  # services, candidates, reminders, and members of groups
MAX_BYTES: Final = 16 << 20  # of all services on one node
SHARES: Final = 16  # each node may take a sixteenth of that
SHARE: Final = "bytes of one node's services on another one"
KEYS: Final = tuple(range(16))  # of the shared map, which users write
_OF_ENTRIES: Final = (".map._live", ".map._dead", ".map._queues")  # at most one row for each entry
_OF_HEARTBEATS: Final = ("_rows", "_slots", "_addresses", "unread")
_OF_WRITERS: Final = (
    *(f".seen.{table}" for table in ("_spans", "_heard", "recent")),
    *(f".{kind}.{table}" for kind in ("past", "unshared") for table in ("_digests", "_digests[]", "_days", "sums")),
    *(f"._past_writers.{table}" for table in ("_expiring", "_retained")),
)


def tighten(state: Callable[[Atom], Any], scenario: Scenario) -> None:
    """Lower the bounds of a node that has just started. ``state`` returns its replicated states by name."""
    if scenario.malicious is not None:
        state(NODE_LEASES)._max = state(ERLANG_LEASES)._max = scenario.nodes + STRANGERS
        registry, *others = (state(name).entries.state.map for name in (REGISTRY, CANDIDATES, GROUPS))
        registry._max_bytes, registry._share = MAX_BYTES, MAX_BYTES // SHARES
        for table in (registry, *others, state(REMINDERS).map):
            table._max = MAX_ENTRIES


def heaviest(node: Node) -> int:
    """The bytes of metadata of the node that has most, in the registry of ``node``."""
    bytes_of: Counter[str] = Counter({"": 0})
    for name in node._service(RegistryService).names():
        for service in node.registry.lookup(name):
            bytes_of[service.node] += weigh(service.meta)
    return max(bytes_of.values())


def of_tables(scenario: Scenario, members: int) -> dict[str, int]:
    """The bounds of the tables of a node, by the end of the table's path. ``members`` have started so far."""
    view, tree = scenario.membership, scenario.broadcast
    nodes = (members if scenario.malicious is None else scenario.nodes) + STRANGERS
    return {
        "hyparview._channels": members,
        "hyparview._active": view.active_size,
        "hyparview._passive.names": view.passive_size,
        "hyparview._passive._faults": view.passive_size,
        "hyparview._passive._buried": MAX_BURIED,
        "hyparview._pending": 3 * view.active_size,
        "hyparview._displaced_at": MAX_DISPLACERS,
        "plumtree._eager": view.active_size + tree.max_strangers,
        "plumtree._lazy": view.active_size + tree.max_strangers,
        "plumtree._answered_at": view.active_size + tree.max_strangers,
        "plumtree._known_since": view.active_size + tree.max_strangers,
        "plumtree._missing": tree.max_missing,
        "plumtree._seen": tree.max_ids,
        "plumtree._cached": tree.max_cached,
        "leases._leases": nodes + 1,
        "leases._to_broadcast": nodes + 1,
        "leases._renewed": nodes + 1,
        "leases._unconfirmed": nodes,
        "erlang_leases._emitted": nodes,
        "_table._peers": 2 * nodes + 1,
        **{f"{end}.{table}": MAX_SLOTS for end in ("_outgoing", "_incoming[]") for table in _OF_HEARTBEATS},
        "addresses._entries": 2 * nodes + 1,
        "_search._searches": search.MAX_SEARCHES + len(KEYS),
        "._gone": MAX_GONE,
        "table._alive": 2 * nodes + 1,
        "._fences": MAX_FENCES,
        "._ballots": MAX_BALLOTS,
        "_voter._renewable": MAX_BALLOTS,
        "_voter._waiting": MAX_BALLOTS,
        "views._support._questions": QUESTIONS_PER_HOST * nodes,
        "._alarms": 2 * MAX_ENTRIES + STALE,
        "Copy._partitions": MAX_CACHED_KEYS,
        "._jobs": MAX_ENTRIES,
        "._index.of_node[]": MAX_ENTRIES,
        ".due[]": MAX_ENTRIES,
        "._queues._peers": send_queues.MAX_QUEUES,
        "._queues._peers[].queue": send_queues.MAX_QUEUED,
        **dict.fromkeys(_OF_WRITERS, version_vector.MAX_WRITERS),
        **{f"._past.{table}": past_exchange.MAX_PEERS for table in ("_peers", "_offers", "_unasked")},
        **dict.fromkeys(("._by_second", "._by_second[]"), MAX_ENTRIES),
        "._seconds": 2 * MAX_ENTRIES + 1,
        ".map._buckets": BUCKETS,
        SHARE: MAX_BYTES // SHARES,
        **dict.fromkeys((*_OF_ENTRIES, ".map._bytes_of", ".map._changed_writers", "._index.checksums"), MAX_ENTRIES),
        **dict.fromkeys(("._index.shown", "._index.of_node", "._awaited", "._hidden", "._reviews"), MAX_ENTRIES),
        **{f"{SHARED}]{table}": SHARED_ENTRIES for table in _OF_ENTRIES},
        **{f"{TIGHT}]{table}": TIGHT_ENTRIES for table in _OF_ENTRIES},
    }
