"""Finds tables that grow without a bound, by walking over the attributes of the services and their machines.

A table is a dict, a list, a set or a deque. Its name is the path of attributes that leads to it. The tables of many
objects in one table, such as the queues of all peers, have the same path. The largest of them counts.
"""

from __future__ import annotations

import functools
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

MARGIN: Final = 64  # entries by which a table may be larger than before, because of messages that are under way
NAMED: Final = 8  # a table of so few named objects, such as the replicas, has a path for each of them
DEPTH: Final = 8
_TABLES: Final = (dict, list, set, deque)
#: Values have no tables. The other modules lead from a service to the kernel, and on to all other nodes.
_SKIPPED: Final = tuple(
    f"barrel_p2p.{module}" for module in ("term", "replication.entry", "distribution", "process", "disk", "testing")
)


class Growth:
    """Samples of the sizes of all tables of some nodes::

    growth.sample([{"hyparview": machine}])
    growth.grown({}, first=2)
    """

    def __init__(self) -> None:
        self.samples: list[dict[str, int]] = []
        self.latest: dict[str, int] = {}

    def sample(self, nodes: Sequence[Mapping[str, Any]]) -> None:
        """Record the largest size of each table on any of ``nodes``. A node is a mapping of named objects."""
        self.latest = {}
        for roots in nodes:
            for path, size in tables(roots):
                self.latest[path] = max(size, self.latest.get(path, 0))
        self.samples.append(self.latest)

    def largest(self, count: int = 8) -> dict[str, int]:
        """The largest tables of the latest sample."""
        return dict(sorted(self.latest.items(), key=lambda item: -item[1])[:count])

    def beyond(self, bounds: Mapping[str, int]) -> list[str]:
        """The tables that exceed their bound in the latest sample."""
        return [
            f"{path} has {size} entries, and its bound is {bound}"
            for path, size in self.latest.items()
            if (bound := _bound_of(path, bounds)) is not None and size > bound
        ]

    def grown(self, bounds: Mapping[str, int], *, first: int) -> list[str]:
        """The tables without a bound that are larger in the latest sample than in the ``first`` ones."""
        found = []
        for path, size in self.latest.items():
            before = max(sample.get(path, 0) for sample in self.samples[:first])
            if _bound_of(path, bounds) is None and size > before * 1.25 + MARGIN:
                found.append(f"{path} grew from {before} to {size} entries")
        return found


def _bound_of(path: str, bounds: Mapping[str, int]) -> int | None:
    """The bound for the longest matching suffix of a path."""
    ends = [end for end in bounds if path.endswith(end)]
    return bounds[max(ends, key=len)] if ends else None


def tables(roots: Mapping[str, Any]) -> Iterator[tuple[str, int]]:
    """The path and size of each table that can be reached from ``roots``."""
    seen: set[int] = set()
    todo = deque((name, value, 0) for name, value in roots.items())  # the shortest path names a table
    while todo:
        path, value, depth = todo.popleft()
        if id(value) in seen or depth > DEPTH:
            continue
        seen.add(id(value))
        if isinstance(value, _TABLES):
            yield path, len(value)
            todo += [(f"{path}{step}", item, depth + 1) for step, item in _items(value)]
        elif _may_have_tables(value.__class__):
            todo += [(f"{path}.{name}", item, depth + 1) for name, item in _attributes(value)]


def _items(table: Any) -> list[tuple[str, Any]]:
    """The items of a table that may contain other tables, with their part of the path."""
    items = table.values() if isinstance(table, dict) else table
    kinds = set(filter(_may_have_tables, set(map(type, items))))
    if not kinds:  # as in most large tables
        return []
    if items is not table and len(table) <= NAMED and all(isinstance(key, str) and "@" not in key for key in table):
        return [(f"[{key}]", item) for key, item in table.items() if type(item) in kinds]
    return [("[]", item) for item in items if type(item) in kinds]


@functools.cache
def _may_have_tables(kind: type) -> bool:
    """Whether it is a table, or a mutable class of this library. Messages and entries are immutable, and have none."""
    if issubclass(kind, _TABLES):
        return True
    config = getattr(kind, "__struct_config__", None) or getattr(kind, "__dataclass_params__", None)
    frozen = getattr(config, "frozen", False) or issubclass(kind, tuple)
    return kind.__module__.startswith("barrel_p2p.") and not frozen and not kind.__module__.startswith(_SKIPPED)


def _attributes(value: Any) -> Iterator[tuple[str, Any]]:
    names = [name for kind in type(value).__mro__ for name in getattr(kind, "__slots__", ())]
    for name in {**dict.fromkeys(names), **getattr(value, "__dict__", {})}:
        item: Any = getattr(value, name, None)
        if _may_have_tables(item.__class__):
            yield name, item
