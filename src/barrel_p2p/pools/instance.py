"""What a calling node knows of one instance of a pool."""

from __future__ import annotations

from typing import Final

from barrel_p2p.process.labels import Items, Meta, items_of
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
        "limits",
        "meta",
        "node",
        "penalty",
        "pid",
        "position",
        "rank",
    )

    def __init__(self, pid: Pid, meta: Meta) -> None:
        self.pid: Final = pid
        self.node: Final = pid.node
        self.penalty = 0
        self.failures = 0
        self.has_lease = True
        self.rank = 0  # its open calls and failures, plus its penalty and ``LEASE_EXPIRED``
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

    def may_take(self, where: Items) -> bool:
        """Whether it is in its pool, and has these items."""
        return not self.is_removed and (not where or where <= self.items)

    @property
    def is_suspect(self) -> bool:
        return self.penalty > 0

    @property
    def is_healthy(self) -> bool:
        return self.has_lease and not (self.penalty or self.failures or self.is_removed)
