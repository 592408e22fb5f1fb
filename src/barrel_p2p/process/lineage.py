"""Tells whether a process is the restart of an earlier one: whether both are the same child of a supervisor.

A child's *lineage* is its place in the supervision tree. It is recognized even if the supervisors were restarted too.
"""

from __future__ import annotations

import weakref
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct

from barrel_p2p.process.current import current
from barrel_p2p.term.types import Pid

if TYPE_CHECKING:
    from barrel_p2p.process.runtime import Runtime

#: A supervisor sets it while it starts a child. The child inherits it, and so does whatever the child starts.
#: The reference is weak, because a lineage may hold the child's arguments, and what the child starts may outlive it.
inherited_lineage: Final[ContextVar[weakref.ref[Lineage] | None]] = ContextVar("barrel_p2p_lineage", default=None)


class Lineage(Struct, frozen=True, eq=False, weakref=True):
    """The place of a child in its supervision tree. It stays the same object while the supervisor runs.

    Attributes:
        parent: The lineage of the supervisor, or of the child that has started the supervisor.
        identity: What identifies the child after a restart of its supervisor.
        job: Tells the temporary children of one supervisor apart, which may use one id in turn.
    """

    runtime: Runtime
    supervisor: Pid
    parent: Lineage | None
    identity: tuple[Any, ...]
    job: object

    def continues(self, earlier: Lineage) -> bool:
        """Whether both stand for one child. It may have been added again, or its supervisors restarted."""
        if self is earlier:
            return True
        if not _are_equal(self.identity, earlier.identity):
            return False
        if self.supervisor == earlier.supervisor:
            return _are_equal(self.job, earlier.job)
        if earlier.runtime.runs(earlier.supervisor):
            return False
        if self.parent is None or earlier.parent is None:
            return self.parent is earlier.parent
        return self.parent.continues(earlier.parent)


def nearest_lineage() -> Lineage | None:
    """The lineage of the child that runs the calling code, or has started it. None once its supervisor forgets it."""
    reference = inherited_lineage.get()
    return None if reference is None else reference()


def own_lineage() -> Lineage | None:
    """None unless the current process is the child of a supervisor."""
    process = current.get()
    if process is None:
        return None
    runtime = process.runtime
    is_starting = not runtime.starting_supervisors.isdisjoint(process.links or ())
    return nearest_lineage() if is_starting or process.pid in runtime.supervisors else None


def _are_equal(one: object, other: object) -> bool:
    try:
        return one == other
    except Exception:  # The arguments of a child may refuse a comparison, as arrays do.
        return False
