"""The children of a supervisor. They are counted as they come and go, because there may be many thousands."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, ValuesView
from typing import TypeVar

from barrel_p2p.servers.child import Child
from barrel_p2p.term.types import Atom

Key = TypeVar("Key")


class Children(Mapping[Key, Child]):
    """Children by their ids or pids, in the order in which they were added."""

    def __init__(self) -> None:
        self._by_key: dict[Key, Child] = {}
        self._supervisors = 0

    def __getitem__(self, key: Key) -> Child:
        return self._by_key[key]

    def __contains__(self, key: object) -> bool:
        return key in self._by_key

    def __iter__(self) -> Iterator[Key]:
        return iter(self._by_key)

    def __len__(self) -> int:
        return len(self._by_key)

    def values(self) -> ValuesView[Child]:
        return self._by_key.values()

    def add(self, key: Key, child: Child) -> None:
        self.discard(key)
        self._by_key[key] = child
        self._supervisors += child.spec.type == "supervisor"

    def discard(self, key: Key) -> None:
        if (child := self._by_key.pop(key, None)) is not None:
            self._supervisors -= child.spec.type == "supervisor"

    def counts(self, *, active: int) -> list[tuple[Atom, int]]:
        """The answer to ``count_children``, if ``active`` children have a process."""
        return [
            (Atom("specs"), len(self)),
            (Atom("active"), active),
            (Atom("supervisors"), self._supervisors),
            (Atom("workers"), len(self) - self._supervisors),
        ]
