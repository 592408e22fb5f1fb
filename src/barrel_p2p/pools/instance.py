"""What a calling node knows of one instance of a pool."""

from __future__ import annotations

from typing import Final

from barrel_p2p.process.labels import Condition, Items, Meta, items_of, meets
from barrel_p2p.term.types import Pid


class Instance:
    """One process of a pool. Only its ``Picker`` changes its rank and its metadata."""

    __slots__ = (
        "__weakref__",
        "_items",
        "bit",
        "failures",
        "has_lease",
        "is_removed",
        "is_resting",
        "limits",
        "meta",
        "node",
        "open_before_row",
        "penalty",
        "pid",
        "position",
        "rank",
        "refusals",
    )

    def __init__(self, pid: Pid, meta: Meta) -> None:
        self.pid: Final = pid
        self.node: Final = pid.node
        self.penalty = 0
        self.failures = 0
        self.refusals = 0  # in a row. ``refusals.py`` explains these three.
        self.open_before_row = 0
        self.is_resting = False
        self.has_lease = True
        self.rank = 0  # its open calls and failures, plus its penalty, ``RESTING`` and ``LEASE_EXPIRED``
        self.position = 0  # in the list of its rank
        self.is_removed = False
        self.meta = meta
        self._items: Items | None = None
        self.bit = 0  # in the index
        self.limits: dict[str, int] | None = None  # of its concurrent methods, once it has told them

    @property
    def items(self) -> Items:
        if self._items is None:
            self._items = items_of(self.meta)
        return self._items

    def set_meta(self, meta: Meta) -> None:
        self.meta = meta
        self._items = None

    def may_take(self, where: Condition) -> bool:
        """Whether it is in its pool, and meets the condition."""
        return not self.is_removed and (not where or meets(self.items, where))

    @property
    def is_suspect(self) -> bool:
        return self.penalty > 0

    @property
    def is_healthy(self) -> bool:
        return self.has_lease and not (self.penalty or self.failures or self.is_resting or self.is_removed)
