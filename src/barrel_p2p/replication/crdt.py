"""The protocols for replicated data types: maps, the registry, leases, and CRDTs of the user.

A ``Replicated`` has deltas that merge in any order and any number of times. Some types can also tell where two copies
differ. Python nodes compare copies of such a type (``Comparable``) by digests. Equal copies then exchange a few bytes,
and others only what they lack. Copies of other types are sent whole.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, Final, Protocol

from msgspec import Struct, field

from barrel_p2p.term.types import Atom

FORGOTTEN_AT_ONCE: Final = 2000  # by one ``tidy``, which takes a few milliseconds. The next one then follows soon


class Applied(Struct):
    """The result of a write or a merge.

    ::

        Applied(changes=[total], broadcast=[{node: count}])
    """

    changes: list[Any] = field(default_factory=list)
    """The changes that the user is told, in order."""
    broadcast: list[Any] = field(default_factory=list)
    """Deltas for all nodes."""
    custom: list[Any] = field(default_factory=list)
    """Other terms for all nodes, sent as ``{custom, Node, Term}``."""
    answers: list[Any] = field(default_factory=list)
    """Deltas for the node that sent what was merged, because its copy is out of date."""
    ask: list[Atom] = field(default_factory=list)
    """Nodes whose whole state is wanted."""
    dropped: bool = False
    """Whether parts were dropped here in a way that other copies can't notice."""
    merged: list[Any] = field(default_factory=list)
    """Deltas that bring a copy on disk up to date."""
    forgotten: list[Any] = field(default_factory=list)
    """Parts that a copy on disk can delete, by key or whatever names them."""
    refused: Mapping[str, int] = field(default_factory=dict)
    """How many parts of the input were refused, by reason."""
    corrections: list[Any] = field(default_factory=list)
    """Deltas for the node that sent what was merged, like ``answers``. No other node needs them."""
    later: list[Any] = field(default_factory=list)
    """Writes that continue lengthy work, when other work has had its turn."""


class Comparable(Protocol):
    """A state whose copies can be compared by digests, in three steps: the root, the buckets, the versions in a bucket.

    A version is a number of 64 bits that stands for one part of the state in one revision. All parts are spread over
    ``count`` buckets. ``count`` is a power of two from 1 to 1024.

    Replicas also exchange their version vectors as terms: ``testimony`` returns ours, ``heed`` checks our row in that
    of any other copy, and ``believe`` merges that of an equal copy.
    """

    def root(self) -> bytes:
        """Return the digest of the state: at most 16 bytes, which are equal for equal copies."""
        ...

    def size(self) -> int:
        """Return the approximate number of parts."""
        ...

    def sums(self, count: int) -> list[int]:
        """Return the digest of each bucket: 64 bits, which are equal if the parts are. An empty bucket has 0."""
        ...

    def versions(self, buckets: Collection[int], count: int) -> dict[int, Any]:
        """Return the parts in some buckets by version. Only ``deltas`` looks into a part."""
        ...

    def bucket_of(self, version: int, count: int) -> int:
        """Return the bucket of a version."""
        ...

    def deltas(self, parts: Iterable[Any]) -> Iterator[Any]:
        """Return parts as deltas of moderate size."""
        ...

    def meet(self, node: Atom, wall_ms: int) -> None:
        """Record that ``node`` is alive and may write."""
        ...

    def testimony(self, wall_ms: int) -> Any:
        """Return the version vector as a term: what this copy has seen of each writer. None if that is nothing."""
        ...

    def heed(self, testimony: Any, wall_ms: int) -> Applied:
        """Check our own row in another copy's version vector. That copy may have seen writes that we have forgotten.

        The copies need not be equal. The term may be anything.
        """
        ...

    def believe(self, testimony: Any, wall_ms: int) -> None:
        """Merge the version vector of an equal copy. The term may be anything."""
        ...


class Replicated(Protocol):
    """A state that merges. ``docs/how-to/own-crdt.md`` builds a counter.

    Nothing that other nodes send may make a method raise. ``wall_ms`` is the time in Unix milliseconds.
    """

    def write(self, operation: Any, wall_ms: int) -> Applied:
        """Apply a write of the user. An exception reaches the user, and nothing may have changed then."""
        ...

    def merge(self, delta: Any, wall_ms: int) -> Applied:
        """Merge a delta or a part of a copy that another node sent."""
        ...

    def merge_custom(self, term: Any, wall_ms: int) -> Applied:
        """Take a term that another node sent with ``Applied.custom``."""
        ...

    def snapshot(self, wall_ms: int, *, python: bool) -> Iterator[Any]:
        """Return the whole state as deltas, for a Python node or an Erlang node."""
        ...

    def tidy(self, wall_ms: int) -> Applied:
        """Forget what is old. This is called every few seconds."""
        ...

    def comparable(self) -> Comparable | None:
        """Return the digests of this state. None if copies can't be compared, and are sent whole."""
        ...
