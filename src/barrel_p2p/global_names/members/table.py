"""The copy of all members' global names, from which a node answers lookups.

It is an ``OwnedMap`` of ``{Key, Node} => {Name, Pid, Method}``, so the names of a node end with its lease. Each node
writes the names of its own processes. ``Key`` is a digest, because a name may be longer than the key of a map.

The copy can lag, so it never decides who gets or loses a name. Only the node of a process knows that for certain.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.global_names.core import MAX_BYTES, MAX_TOTAL
from barrel_p2p.global_names.wire import is_name
from barrel_p2p.membership.owned_map import EntryChanged
from barrel_p2p.membership.service import Membership
from barrel_p2p.replication.wire import delta_term
from barrel_p2p.term.keys import key_bytes, term_key
from barrel_p2p.term.types import Atom, Pid

REPLICA: Final = Atom(Feature.GLOBAL_TABLE.value)


class Holder(NamedTuple):
    """A process with a name. ``method`` is the resolve function as it travels."""

    name: Any
    pid: Pid
    method: Any


def digest(name: Any) -> bytes:
    """The key of a name. Raises ValueError if the name isn't a term."""
    return blake2b(key_bytes(term_key(name)), digest_size=16).digest()


class NameTable:
    """The replicated table of the members' global names.

    ``changed`` gets the entries that have come or gone.
    """

    def __init__(self, node: Atom, membership: Membership, changed: Callable[[Sequence[EntryChanged]], None]) -> None:
        self._node = node
        self._nodes = membership.table
        # An entry is larger here than in the table that admits it.
        self._entries, self.replica = membership.open_table(
            REPLICA,
            changed,
            is_valid=_is_holder,
            pid_of=lambda entry: entry.value[1],
            share=2 * MAX_TOTAL,
            shares=2,
            max_value_bytes=2 * MAX_BYTES,
        )

    def holders(self, key: bytes) -> list[Holder]:
        """The processes of other nodes with a name, the latest first. There are two while a name changes hands."""
        entries = sorted(self._entries.shown(key), key=lambda entry: -entry.stamp)
        return [Holder(*entry.value) for entry in entries if self._runs_elsewhere(entry.value[1])]

    def _runs_elsewhere(self, pid: Pid) -> bool:
        peer = self._nodes[pid.node]
        return pid.node != self._node and peer.creation in (None, pid.creation) and not peer.was_killed

    def stamp(self, key: bytes, pid: Pid) -> int | None:
        """The stamp of the entry by which a process has a name, if this copy has that entry."""
        entry = self._entries.state.map.entry((key, pid.node))
        if entry is None or not entry.live or entry.value[1] != pid:
            return None
        return entry.stamp

    def names(self) -> dict[bytes, Any]:
        return {key: holders[0].name for key in self._entries.names() if (holders := self.holders(key))}

    def checksum(self, node: Atom) -> int:
        """It is the same in two copies that have the same names of a node."""
        return self._entries.checksum(node)

    def delta(self, key: bytes) -> Any:
        """The entry or tombstone of this node for a name, for ``learn`` on another node."""
        entry = self._entries.state.map.entry((key, self._node))
        return {} if entry is None else delta_term([entry])

    def learn(self, delta: Any) -> None:
        """Merge a result of ``delta`` before its broadcast arrives."""
        if isinstance(delta, dict) and len(delta) == 1:
            self.replica.learn(delta)


def _is_holder(value: Any, key: Any, node: Atom) -> bool:
    match value:
        case (name, Pid() as pid, _):
            return pid.node == node and is_name(name) and digest(name) == key
    return False
