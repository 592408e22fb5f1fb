"""A replicated map ``{Name, Node} => Value`` in which each node owns its entries. Those of dead nodes are hidden.

The registry, groups, global names and elections each keep their state in one. The format is that of the Erlang library.

**Writers.** A node writes entries in its own name only. Key, value and all dots must name the same node, else the
entry is refused. A tombstone names nobody, so anybody may send one, to answer an old copy
(``replication.version_vector``). Each node has the last word on its own entries. If another node sends a tombstone or
another value for one, a newer write overrules it. An entry in our name that we don't have is left over from before our
last start, and gets a tombstone.

**Dead nodes.** When the lease of a node ends, its entries are hidden. They stay, and are shown again as soon as the
node is back. After ``KEEP_DEAD_MS`` the entries are dropped, and refused until the node is back. It is then asked for
them. Leaving a view changes nothing here, while the Erlang library then drops the entries of the node.

Entries may come from a node that has no lease here. If the first one is fresh, it may have overtaken the lease, and the
node has ``GRACE_MS`` to get one. Otherwise the node probably died before this one joined, and is hidden at once.

Erlang nodes keep the entries of a dead node for good. So they get our entries and those of living nodes only. If there
are Erlang nodes, one Python node also *reaps* the entries of a dead Python node: it removes them everywhere. If the
node is alive after all, it hears of that and writes its entries again. ``erlang_entries`` treats dead Erlang nodes.

An Erlang node doesn't remove the entries of its former run. Python nodes do that for it, by its ``Inventory``.

A host that has slept may offer entries of a former run of a Python node, where no tombstone and no version
vector covers them. They are refused by their pids, and the sender gets tombstones.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from typing import Any, Final, Literal, Required, TypedDict

from msgspec import Struct

from barrel_p2p.membership.lease_table import NodeAlive, NodeDead
from barrel_p2p.options import MAX_SHARE_BYTES
from barrel_p2p.replication.crdt import Applied
from barrel_p2p.replication.entry import Entry, tombstone
from barrel_p2p.replication.hlc import MAX_AHEAD_MS, Clock, pack, successor
from barrel_p2p.replication.map_state import MapState, Put, Remove
from barrel_p2p.replication.ormap import Change
from barrel_p2p.replication.wire import Rules, delta_parts
from barrel_p2p.support.bounded import put_newest
from barrel_p2p.support.tables import remove_inner
from barrel_p2p.term.codec import untrack
from barrel_p2p.term.keys import is_same, term_key
from barrel_p2p.term.node_name import has_ephemeral_name
from barrel_p2p.term.types import Atom, Pid

GRACE_MS: Final = 20_000  # How long the first heartbeat of an entry's owner is awaited: ten Erlang heartbeats.
FRESH_MS: Final = 5_000  # The age up to which an entry gets that grace: half of the default lease.
KEEP_DEAD_MS: Final = 3_600_000  # How long a dead node's entries are kept hidden. Most partitions end sooner.
MAX_GONE: Final = 4096  # The most dead nodes remembered after their entries were dropped. The oldest goes first.
SHARES: Final = 4  # The memory budget of all nodes together, as a multiple of one node's budget.
MAX_TOMBSTONES: Final = 50_000  # some 30 MB. The owners of the entries need none, so more would only cost memory
MAX_OVERRULED: Final = 1000  # The most entries overruled per ``tidy``, so that two nodes of one name stop fighting.

RAISE_LIMIT: Final = "or raise max_share_bytes on all nodes"

Alive = Callable[[Atom], bool]
IsSuperseded = Callable[[Pid, int], bool]


class Reap(Struct, frozen=True):
    """Remove the hidden entries of these nodes everywhere."""

    nodes: Sequence[Atom]


class Inventory(Struct, frozen=True):
    """An Erlang node had only these entries when its clock had passed ``stamp``: the pids by the keys of the names."""

    node: Atom
    stamp: int
    pids: Mapping[Hashable, Pid]

    def refutes(self, entry: Entry) -> bool:
        """Whether an entry of the node has ended. Its value is a tuple with the pid in it."""
        pid = self.pids.get(term_key(entry.key[0]))
        return entry.stamp < self.stamp and (pid is None or pid not in entry.value)


NodeOperation = NodeAlive | NodeDead | Reap | Inventory


class EntryChanged(Struct, frozen=True):
    """An entry is shown with a new value, was removed, or is hidden because its node is dead."""

    name: Any
    node: Atom
    how: Literal["shown", "removed", "hidden"]


class TableOptions(TypedDict, total=False):
    """The arguments of ``OwnedMap`` that differ between its uses."""

    is_name: Callable[[Any], bool]
    is_valid: Required[Callable[[Any, Any, Atom], bool]]
    share: int
    shares: int
    max_value_bytes: int


class OwnedMap:
    """The map as one node knows it. The changes of all methods are ``EntryChanged``.

    Args:
        wall_ms: The time now, in Unix milliseconds.
        is_name: Whether a term that a peer sent is a valid name.
        is_valid: Whether a value may be stored under a name by a node. It gets these three.
        alive: Whether another node has a lease. None: no node has. ``apply`` must hear of each change.
        is_superseded: See ``Membership.is_superseded``. It gets the pid in a value, which must be a tuple.
        clock: The node's clock.
        share: What the entries of one node may take in memory, in bytes.
        shares: How many times as much all entries may take.
        max_entries: Entries of all nodes, with removed ones. None: only their bytes count.
    """

    def __init__(
        self,
        node: Atom,
        wall_ms: int,
        *,
        is_name: Callable[[Any], bool] = lambda _: True,
        is_valid: Callable[[Any, Any, Atom], bool],
        alive: Alive | None = None,
        is_superseded: IsSuperseded | None = None,
        clock: Clock | None = None,
        share: int = MAX_SHARE_BYTES,
        shares: int = SHARES,
        max_entries: int | None = None,
        max_value_bytes: int = 1 << 16,
    ) -> None:
        self._node = node
        self._is_name = is_name
        self._is_valid = is_valid
        self._alive: Alive = alive or (lambda _: False)
        self._is_superseded = is_superseded
        self.state: Final = MapState(
            node,
            wall_ms,
            clock=clock,
            rules=Rules(check=self._check, max_value_bytes=max_value_bytes),
            max_entries=max_entries or shares * share,
            max_bytes=shares * share,
            share=share,
            max_tombstones=MAX_TOMBSTONES,
            writer=lambda key: key[1],
        )
        self._nodes_of: dict[Hashable, dict[Atom, Entry]] = {}  # term_key of a name -> node -> entry
        self._entries_of: dict[Atom, dict[Hashable, Entry]] = {}  # node -> term_key of a name -> entry
        self._awaited: dict[Atom, int] = {}  # nodes that never had a lease, and until when their entries are shown
        self._hidden: dict[Atom, int] = {}  # nodes with hidden entries, and since when
        self._gone: dict[Atom, None] = {}  # nodes whose entries were dropped
        self._disputed: list[tuple[Any, int]] = []  # names of ours, each with the stamp to write above
        self._overruled = 0
        self._inventories: dict[Atom, Inventory] = {}  # of living Erlang nodes. Other nodes may still send old entries.
        self._refuted: list[Entry] = []  # such entries in the present delta
        self._superseded: list[Entry] = []  # likewise, the entries of former runs of Python nodes

    # --- looking up ---------------------------------------------------------------------------------------------------

    def shown(self, name: Any) -> list[Entry]:
        """The entries of a name, ours first, the others by the names of their nodes."""
        found = self._nodes_of.get(term_key(name))
        if not found:
            return []
        shown = [node for node in found if node not in self._hidden]
        shown.sort(key=lambda node: (node != self._node, node))
        return [found[node] for node in shown]

    def has(self, name: Any) -> bool:
        """Whether ``shown`` has an entry. This doesn't sort them."""
        return any(node not in self._hidden for node in self._nodes_of.get(term_key(name), ()))

    def of_node(self, node: Atom) -> dict[Hashable, Entry]:
        """The entries of a node, even of a dead one, by the ``term_key`` of their names. Don't change the result."""
        return self._entries_of.get(node, {})

    def names(self) -> list[Any]:
        return [
            next(iter(found.values())).key[0]
            for found in self._nodes_of.values()
            if any(node not in self._hidden for node in found)
        ]

    def __len__(self) -> int:
        return len(self.state.map)

    # --- writing ------------------------------------------------------------------------------------------------------

    def put(self, name: Any, value: Any, wall_ms: int) -> Applied:
        """Write an entry of this node. Raises ``MapFull`` if there is no room."""
        applied = self.state.write(Put((name, self._node), value), wall_ms)
        applied.changes = self._indexed(applied.changes, wall_ms)
        return applied

    def remove(self, names: Sequence[Any], wall_ms: int) -> Applied:
        """Remove entries of this node. Each name comes once. Names without an entry are skipped."""
        ours = self.of_node(self._node)
        removed = [name for name in names if term_key(name) in ours]
        applied = self._remove([(name, self._node) for name in removed], wall_ms)
        applied.changes = [EntryChanged(name, self._node, "removed") for name in removed]
        return applied

    def _remove(self, keys: Sequence[Any], wall_ms: int) -> Applied:
        removals = [self.state.prepare(Remove(key), wall_ms) for key in keys]
        self._indexed([self.state.map.store(removal) for removal in removals], wall_ms)
        parts = list(delta_parts(removals))
        return Applied(broadcast=parts, merged=list(parts))

    def overwrite(self, name: Any, stamp: int, applied: Applied, wall_ms: int) -> None:
        """Write our entry or tombstone again with a stamp above ``stamp``, as a part of ``applied``."""
        key = (name, self._node)
        mine = self.state.map.entry(key)
        fresh = self.state.stamp_over(max(self.state.map.stamp_of(key), stamp), wall_ms)
        if mine is not None and mine.live:
            change = self.state.map.put(key, mine.value, self._node, fresh)
        else:
            change = self.state.map.remove(key, fresh)
        self._indexed([change], wall_ms)
        assert change.new is not None
        delta = next(delta_parts([change.new]))
        applied.broadcast.append(delta)
        applied.merged.append(delta)

    # --- merging ------------------------------------------------------------------------------------------------------

    def merge(self, delta: Any, wall_ms: int) -> Applied:
        """Merge a delta of another node."""
        self._disputed = []
        self._refuted = []
        self._superseded = []
        applied = self.state.merge(delta, wall_ms)
        applied.changes = self._indexed(applied.changes, wall_ms)
        for name, stamp in self._disputed:
            if self._overruled >= MAX_OVERRULED:
                break
            self._overruled += 1
            self.overwrite(name, stamp, applied, wall_ms)
        if self._refuted:
            self._remove_refuted(self._refuted, applied, wall_ms)
        if self._superseded:
            applied.corrections += _removals(self._superseded)
        return applied

    def _remove_refuted(self, entries: Sequence[Entry], applied: Applied, wall_ms: int) -> None:
        for delta in _removals(entries):
            removed = self.state.merge(delta, wall_ms)
            applied.changes += self._indexed(removed.changes, wall_ms)
            applied.broadcast.append(delta)
            applied.merged.append(delta)

    def _check(self, entry: Entry) -> str | None:
        key, value = entry.key, entry.value
        if key.__class__ is not tuple or len(key) != 2 or key[1].__class__ is not Atom:
            return "bad_key"
        name, node = key
        if not self._is_name(name):
            return "bad_key"
        if node == self._node:
            return self._check_ours(entry, name)
        if entry.node is None:
            return None
        if not self._is_valid(value, name, node):
            return "invalid_value"
        if entry.node != node or entry.more:
            return "foreign_dot"
        if node in self._inventories and self._inventories[node].refutes(entry):
            self._refuted.append(entry)
            return "removed_before"
        if self._is_of_former_run(entry):
            self._superseded.append(entry)
            return "removed_before"
        return "dead_node" if node in self._gone else None

    def _is_of_former_run(self, entry: Entry) -> bool:
        """The margin is for the entry of a new run with a slower clock, which may overtake its first heartbeat."""
        if self._is_superseded is None:
            return False
        for part in reversed(entry.value):  # the name of a service comes first, and may be a pid too
            if type(part) is Pid and part.node == entry.node:
                return self._is_superseded(part, (entry.stamp >> 32) + MAX_AHEAD_MS)
        return False

    def _check_ours(self, entry: Entry, name: Any) -> str | None:
        """Check an entry in our name. It is an echo, a removal that we know, or something to overrule."""
        mine = self.state.map.find(entry.index)
        if mine is not None:
            if entry.stamp < mine.stamp and not entry.more:
                # The entry of another node would lose, but leave its dot beside ours. Other nodes refuse such entries.
                return None if entry.node is None or entry.node == self._node else "foreign_dot"
            same_dot = entry.stamp == mine.stamp and entry.node == mine.node
            if same_dot and is_same(entry.value, mine.value) and not entry.more:
                return None
        if entry.node is None and (mine is None or mine.node is None):
            return None
        self._disputed.append((name, entry.stamp))
        return "own_entry"

    def _indexed(self, changes: list[Change], wall_ms: int) -> list[Any]:
        """Update the indexes, and return the changes that show."""
        told: list[EntryChanged] = []
        for change in changes:
            name, node = change.key
            index = term_key(name)
            new = change.new
            if new is not None and new.node is not None:
                if node != self._node and not self._alive(node) and node not in self._hidden:
                    self._await_lease(node, new.stamp, wall_ms)
                self._nodes_of.setdefault(index, {})[node] = new
                self._entries_of.setdefault(node, {})[index] = new
                # None of these is in a cycle. With 100,000 entries, the collector would walk over them for 0.2 s.
                for container in (self._nodes_of, self._nodes_of[index], self._entries_of[node], new.value):
                    untrack(container)
                old = change.old.value if change.old is not None else None
                if node not in self._hidden and not is_same(old, new.value):
                    told.append(EntryChanged(name, node, "shown"))
            elif change.removed:
                self._unindex(index, node)
                if node not in self._hidden:
                    told.append(EntryChanged(name, node, "removed"))
        return told

    def _await_lease(self, node: Atom, stamp: int, wall_ms: int) -> None:
        """An entry of a node without a lease is about to be indexed."""
        if node in self._awaited or node in self._entries_of or stamp >= pack(wall_ms - FRESH_MS):
            self._awaited.setdefault(node, wall_ms + GRACE_MS)
        else:
            self._hidden[node] = wall_ms

    def _unindex(self, index: Hashable, node: Atom) -> None:
        remove_inner(self._nodes_of, index, node)
        remove_inner(self._entries_of, node, index)

    # --- nodes that come and go ---------------------------------------------------------------------------------------

    def apply(self, operation: NodeOperation, wall_ms: int) -> Applied:
        match operation:
            case NodeAlive(node):
                return self._show(node)
            case Inventory():
                return self._take_inventory(operation, wall_ms)
            case NodeDead(node):
                self._inventories.pop(node, None)
                return Applied(changes=self._hide(node, wall_ms))
            case Reap(nodes):
                hidden = [node for node in nodes if node in self._hidden]
                return self._remove([entry.key for node in hidden for entry in self.of_node(node).values()], wall_ms)

    def _take_inventory(self, inventory: Inventory, wall_ms: int) -> Applied:
        node = inventory.node
        self._inventories[node] = inventory
        applied = Applied()
        self._remove_refuted(list(filter(inventory.refutes, self.of_node(node).values())), applied, wall_ms)
        if inventory.pids.keys() - self.of_node(node).keys():
            applied.ask = [node]
        return applied

    def _show(self, node: Atom) -> Applied:
        self._awaited.pop(node, None)
        applied = Applied()
        if self._hidden.pop(node, None) is not None:
            applied.changes = [EntryChanged(e.key[0], node, "shown") for e in self.of_node(node).values()]
        if node in self._gone:
            del self._gone[node]
            applied.ask = [node]
        return applied

    def _hide(self, node: Atom, wall_ms: int) -> list[Any]:
        if node == self._node or node in self._hidden:
            return []
        self._awaited.pop(node, None)
        entries = self.of_node(node)
        if not entries:
            return []  # entries that come later start the wait for a lease
        self._hidden[node] = wall_ms
        return [EntryChanged(entry.key[0], node, "hidden") for entry in entries.values()]

    def is_hidden(self, node: Atom) -> bool:
        return node in self._hidden

    def hidden_nodes(self) -> list[Atom]:
        """The nodes with hidden entries."""
        return [node for node in self._hidden if node in self._entries_of]

    def tidy(self, wall_ms: int) -> Applied:
        """Collect tombstones, hide entries of nodes that got no lease, and drop those of nodes long dead."""
        self._overruled = 0
        applied = self.state.tidy(wall_ms)
        for node in [node for node, until in self._awaited.items() if wall_ms >= until]:
            applied.changes += self._hide(node, wall_ms)
        for node in [node for node, since in self._hidden.items() if wall_ms - since >= KEEP_DEAD_MS]:
            entries = self.of_node(node).copy()
            for index in entries:
                self._unindex(index, node)
            applied.dropped |= self.state.drop(entries.values(), node).dropped
            del self._hidden[node]
            if not entries and has_ephemeral_name(node):
                continue
            put_newest(self._gone, node, None, MAX_GONE)
        return applied

    # --- copies -------------------------------------------------------------------------------------------------------

    def own_entries(self) -> Iterator[Any]:
        """Deltas with all entries of this node, and its tombstones."""
        return self._deltas_of(lambda node: node == self._node)

    def snapshot(self, wall_ms: int, *, python: bool) -> Iterator[Any]:
        """All entries for a Python node, and those of living nodes for an Erlang node."""
        if python:
            return self.state.snapshot(wall_ms, python=True)
        return self._deltas_of(lambda node: node == self._node or (self._alive(node) and node not in self._hidden))

    def _deltas_of(self, wanted: Callable[[Atom], bool]) -> Iterator[Any]:
        """The entries of some nodes, tombstones first. A look at each entry would block the event loop."""
        entries = [entry for entry in self.state.map.removals if wanted(entry.key[1])]
        for node in filter(wanted, self._entries_of):
            entries += self._entries_of[node].values()
        return delta_parts(entries)


def _removals(entries: Sequence[Entry]) -> Iterator[Any]:
    """Each tombstone is just above its entry, so it can't remove what a new run writes under the same name."""
    return delta_parts(tombstone(entry.key, successor(entry.stamp)) for entry in entries)


class PythonTable:
    """An ``OwnedMap`` as a ``Replicated`` that only Python nodes have. ``Put`` and ``Remove`` take a name as key."""

    def __init__(self, entries: OwnedMap) -> None:
        self.entries = entries

    def merge(self, delta: Any, wall_ms: int) -> Applied:
        return self.entries.merge(delta, wall_ms)

    def merge_custom(self, term: Any, wall_ms: int) -> Applied:
        return self.entries.state.merge_custom(term, wall_ms)

    def tidy(self, wall_ms: int) -> Applied:
        return self.entries.tidy(wall_ms)

    def write(self, operation: Put | Remove | NodeOperation, wall_ms: int) -> Applied:
        match operation:
            case Put(name, value):
                return self.entries.put(name, value, wall_ms)
            case Remove(name):
                return self.entries.remove([name], wall_ms)
        return self.entries.apply(operation, wall_ms)

    def snapshot(self, wall_ms: int, *, python: bool) -> Iterator[Any]:
        return self.entries.snapshot(wall_ms, python=True) if python else iter(())

    def comparable(self) -> MapState:
        return self.entries.state
