"""Which processes of the overlay are in which group: the replicated state of ``node.groups``.

A membership is ``{{Scope, Group, Pid}, Node} => Times``. It belongs to its node, as a service does. The memberships of
a dead node are hidden, and come back with the node (``OwnedMap``). A join or a leave costs one small broadcast, however
large the group is.

A process can join a group several times, as in OTP.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.membership.owned_map import RAISE_LIMIT, Alive, Incarnations, NodeOperation, OwnedMap, PythonTable
from barrel_p2p.options import MAX_SHARE_BYTES
from barrel_p2p.replication.crdt import Applied
from barrel_p2p.replication.hlc import Clock
from barrel_p2p.replication.map_state import MapFull, Put, Remove
from barrel_p2p.term.types import Atom, Pid

MAX_TIMES: Final = 1000  # How often a process may join one group. The list of members has an entry per join.
MAX_NAME: Final = 3072  # bytes of a group's name; the whole key of a membership may take 4096

Name = tuple[Atom, Any, Pid]
"""The scope, the group and the process."""


class Join(Struct, frozen=True):
    """A process of this node joins a group, perhaps once more."""

    name: Name


class Leave(Struct, frozen=True):
    """Processes of this node leave groups: once, or as often as they have joined if they are dead."""

    names: Sequence[Name]
    dead: bool = False


class Memberships(PythonTable):
    """The memberships as one node knows them. Erlang nodes have no use for them: they get those of ``pg``::

        applied = memberships.write(Join((Atom("pg"), "workers", pid)), wall_ms)

    The arguments and the changes are those of ``OwnedMap``.
    """

    def __init__(
        self,
        node: Atom,
        wall_ms: int,
        *,
        alive: Alive | None = None,
        incarnations: Incarnations | None = None,
        clock: Clock | None = None,
        share: int = MAX_SHARE_BYTES,
    ) -> None:
        entries = OwnedMap(
            node,
            wall_ms,
            is_name=_is_name,
            is_valid=_is_count,
            pid_of=lambda entry: entry.key[0][2],
            alive=alive,
            incarnations=incarnations,
            clock=clock,
            share=share,
        )
        super().__init__(entries)

    def times(self, name: Name) -> int:
        """How often the process is in the group. 0 if its node is dead or has restarted."""
        entries = self.entries.shown(name)
        return entries[0].value if entries else 0

    # --- writing ------------------------------------------------------------------------------------------------------

    def write(self, operation: Join | Leave | Put | Remove | NodeOperation, wall_ms: int) -> Applied:
        """Apply a ``Join``, a ``Leave``, or an operation of any table.

        Raises:
            ValueError: The group is too large or not a term, or the node or the process has too many memberships.
        """
        match operation:
            case Join(name):
                times = self.times(name) + 1
                if times > MAX_TIMES:
                    raise ValueError(f"{name[2]} is in the group {name[1]!r:.200} {MAX_TIMES} times already")
                return self._put(name, times, wall_ms)
            case Leave():
                return self._leave(operation, wall_ms)
        return super().write(operation, wall_ms)

    def _leave(self, leave: Leave, wall_ms: int) -> Applied:
        applied = Applied()
        removals = []
        for name in leave.names:
            times = self.times(name)
            if times > 1 and not leave.dead:
                once = self._put(name, times - 1, wall_ms)
                applied.changes += once.changes
                applied.broadcast += once.broadcast
            elif times:
                removals.append(name)
        removed = self.entries.remove(removals, wall_ms)
        applied.changes += removed.changes
        applied.broadcast += removed.broadcast
        return applied

    def _put(self, name: Name, times: int, wall_ms: int) -> Applied:
        try:
            return self.entries.put(name, times, wall_ms)
        except MapFull as error:
            raise ValueError(_why_full(name, error.reason)) from None


def _why_full(name: Name, reason: str) -> str:
    if reason == "full":
        return (
            f"no process can join {name[1]!r:.200}: the groups are full with the processes of all nodes. "
            f"Let fewer of them join, {RAISE_LIMIT}"
        )
    return (
        f"{name[2]} can't join {name[1]!r:.200}: with it, the processes of {name[2].node} would take too much memory "
        f"on each other node. Let fewer of them join, {RAISE_LIMIT}"
    )


def _is_name(name: Any) -> bool:
    return name.__class__ is tuple and len(name) == 3 and name[0].__class__ is Atom and name[2].__class__ is Pid


def _is_count(value: Any, name: Name, node: Atom) -> bool:
    return name[2].node == node and value.__class__ is int and 0 < value <= MAX_TIMES
