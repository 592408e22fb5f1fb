"""What a host asks of its own file, beside the requests that other hosts may send too."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from barrel_p2p.storage.embedded.wire import Check, Copy, Digest, Due, Get, List, Request, Row, Write


class Differ(Struct, frozen=True):
    """Reply with those ``pages`` of another replica's answer to ``Digest`` that have other digests here."""

    after: bytes
    parts: bytes
    pages: Sequence[Row]


class _Fetched(Struct, frozen=True):
    rows: Sequence[Row]  # of other replicas


class Compare(_Fetched, frozen=True):
    """Take over the promises of rows without data. Reply with those of them whose data is needed here."""


class Merge(_Fetched, frozen=True):
    """Take over whole rows that are newer. Reply with the rows as they are now, without data."""


class Restore(_Fetched, frozen=True):
    """As ``Merge``, with rows that have all that a majority has stored. So they replace any damaged row."""


class Doubt(_Fetched, frozen=True):
    """These rows are damaged elsewhere, and no whole copy is in reach. Refuse their keys, unless ours are as new."""


class FindEmpty(Struct, frozen=True):
    """Look through some rows after a key. Reply with those that have no state, and then with the last key of all."""

    after: bytes
    parts: bytes


class DropParts(Struct, frozen=True):
    """Delete all rows of these partitions."""

    parts: Sequence[int]


Order = Request | Differ | Compare | Merge | Restore | Doubt | FindEmpty | DropParts
READS: Final = frozenset((Get, Check, List, Copy, Digest, Due, Differ, FindEmpty))


def adds_data(order: Order) -> bool:
    """Whether an order stores a state. A deletion needs only the other orders."""
    if isinstance(order, Write):
        return bool(order.data)
    return isinstance(order, (Merge, Restore, Doubt)) and any(row.data for row in order.rows)
