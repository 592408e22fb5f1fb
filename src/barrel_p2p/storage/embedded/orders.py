"""What a host asks of its own file, beside the requests that other hosts may send too, and the queue of both."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from msgspec import Struct

from barrel_p2p.storage.embedded.wire import Check, Copy, Digest, Due, Get, List, Reply, Request, Row, Write, failed

MAX_WAITING: Final = 65_536  # The most queued operations. Each other host keeps a few hundred in flight.
MAX_WAITING_BYTES: Final = 128 << 20  # The size limit of that queue: the full windows of 32 hosts.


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


class Queue(Struct):
    """The orders of one transaction. Each caller waits for the replies to a number of consecutive orders."""

    orders: list[Order] = []
    callers: list[tuple[int, Callable[[Sequence[Reply]], None]]] = []
    size: int = 0  # in bytes

    def is_full(self) -> bool:
        return len(self.orders) > MAX_WAITING or self.size > MAX_WAITING_BYTES

    def add(self, orders: Sequence[Order], done: Callable[[Sequence[Reply]], None]) -> None:
        self.orders += orders
        self.size += sum(map(_size, orders))
        self.callers.append((len(orders), done))

    def answer(self, replies: Sequence[Reply]) -> None:
        """Only the first answer reaches the callers."""
        start = 0
        for count, done in self.callers:
            done(replies[start : start + count])
            start += count
        self.callers.clear()

    def fail(self, reason: str) -> None:
        self.answer([failed(reason)] * len(self.orders))

    def split_off_saves(self) -> list[Queue]:
        """Separate saves from other orders, oldest first. Saves come from the network, so their place is arbitrary."""
        places: dict[bool, list[int]] = {}
        for place, order in enumerate(self.orders):
            is_save = isinstance(order, Write) and adds_data(order)
            places.setdefault(is_save, []).append(place)
        replies: dict[int, Reply] = {}

        def collect(own: list[int], given: Sequence[Reply]) -> None:
            replies.update(zip(own, given, strict=True))
            if len(replies) == len(self.orders):
                self.answer([replies[place] for place in range(len(replies))])

        parts = [Queue() for _ in places]
        for part, own in zip(parts, places.values(), strict=True):
            part.add([self.orders[place] for place in own], partial(collect, own))
        return parts


def _size(order: Order) -> int:
    """The bytes of an order that another host can make large."""
    if isinstance(order, Write):
        return len(order.data)
    if isinstance(order, Copy):
        return sum(map(len, order.keys))
    return 0
