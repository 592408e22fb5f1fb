"""The chunks that a publisher holds, and its short history for subscribers that it doesn't know yet.

Ages are counted in ticks of the ``SendWindow``. So nothing gets old while the event loop is blocked, and can't hear of
a subscription.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Collection, Container
from typing import Final

from msgspec import Struct

from barrel_p2p.pubsub.chunks import last_time_of
from barrel_p2p.pubsub.messages import TIME_BYTES, Chunk, key_of
from barrel_p2p.support.tables import add_count

TICK_S: Final = 0.5
RECENT_TICKS: Final = 4  # for which every message is kept: many times what an interest takes to cross a cluster
KEPT_TICKS: Final = 60  # for which the latest ``KEPT_BYTES`` are kept: as long as broadcasts wait for a node
KEPT_BYTES: Final = 4 << 20
HELD_BYTES: Final = 400  # of the Python objects of a chunk
MAX_MARKS: Final = 4096  # topics of which the last forgotten message is recorded
MARK_S: Final = 300.0  # for which a new subscriber is told of it, which may cost a connection
MAX_MARKED_TOPIC: Final = 1024  # bytes


class Held(Struct, gc=False, eq=False):
    """A chunk in memory. The history and the queues of all readers share it."""

    chunk: Chunk
    key: int
    end: int
    size: int
    tick: int
    holders: int = 0
    present_holders: int = 0  # readers that publishers wait for


class History:
    """The latest chunks of a publisher.

    Attributes:
        bytes: Of the history.
        total: Of all chunks that anybody holds.
        start: All messages below this number are forgotten.
    """

    def __init__(self) -> None:
        self._kept: deque[Held] = deque()
        self._keys: dict[int, int] = {}  # how many of them have each key
        self._marks: OrderedDict[int, Held] = OrderedDict()  # without data, so that a late subscriber sees its loss
        self._tick = 0
        self.bytes = 0
        self.total = 0
        self.start = 0

    def __len__(self) -> int:
        return len(self._kept)

    def add(self, chunk: Chunk) -> Held:
        held = Held(chunk, key_of(chunk.topic), chunk.end, chunk.size + HELD_BYTES, self._tick)
        self._kept.append(held)
        self._keys[held.key] = self._keys.get(held.key, 0) + 1
        self.bytes += held.size
        self.hold(held)
        return held

    def hold(self, held: Held) -> None:
        if not held.holders:
            self.total += held.size
        held.holders += 1

    def release(self, held: Held) -> None:
        held.holders -= 1
        if not held.holders:
            self.total -= held.size

    def of(self, keys: Collection[int] | None, start: int, now: float) -> list[Held]:
        """Return the marks and chunks of these keys from the number ``start`` on. None: of all keys."""
        marks = self._marks.values() if keys is None else [self._marks[key] for key in keys if key in self._marks]
        fresh = [mark for mark in marks if last_time_of(mark.chunk) > now - MARK_S]
        wanted: Container[int] = self._keys if keys is None else {key for key in keys if key in self._keys}
        kept = [held for held in self._kept if held.key in wanted] if wanted else []
        return [held for held in (*fresh, *kept) if held.end > start]

    def tick(self) -> None:
        self._tick += 1
        while self._kept and self._tick - self._kept[0].tick > (
            RECENT_TICKS if self.bytes > KEPT_BYTES else KEPT_TICKS
        ):
            self.forget_oldest()

    def erase_past(self) -> None:
        """Forget all but the last moment, without marks."""
        while self._kept and self._tick - self._kept[0].tick > 1:
            self.forget_oldest()
        self._marks.clear()

    def forget_oldest(self) -> None:
        held = self._kept.popleft()
        self.bytes -= held.size
        self.start = held.end
        self.release(held)
        add_count(self._keys, held.key, -1)
        if len(held.chunk.topic) <= MAX_MARKED_TOPIC:
            mark = Chunk(held.end - 1, held.chunk.topic, held.chunk.times[-TIME_BYTES:], b"")
            self._marks[held.key] = Held(mark, held.key, held.end, mark.size + HELD_BYTES, held.tick)
            self._marks.move_to_end(held.key)
            oldest = last_time_of(mark) - MARK_S
            while len(self._marks) > MAX_MARKS or last_time_of(next(iter(self._marks.values())).chunk) < oldest:
                self._marks.popitem(last=False)
