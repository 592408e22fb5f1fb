"""Keeps the bytes of streams in the order that they would have if no writer gave way.

Tasks that share a stream may write a header and then its body. So the writes that a task makes in a row are a *burst*,
which lasts until the task ends or waits for something else. A task that gives way within its burst keeps each stream
that it wrote last. Later writers of such a stream queue behind it, and so does ``close``.

An endless feed would keep them waiting for ever. So a burst also ends where one that never gave way would have ended:
when it has written enough to fill the queue of a stream, or after the lease, when its node would count as dead.

A task is known by its ``id`` here, because a stream must not keep its last writer alive.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

from msgspec import Struct, field

from barrel_p2p.net.quic_stream import HIGH_WATER
from barrel_p2p.process.time_slice import TimeSlice


class WriteQueue(Struct, eq=False):
    """The writers of one stream.

    Invariant: tasks wait only while ``writer`` has a burst.
    """

    writer: int = 0  # the task that has written last, or whose turn it is
    waiting: dict[int, asyncio.Future[None]] = field(default_factory=dict)  # the oldest first


class _Burst(Struct):
    deadline: float
    is_suspended: bool = True  # Its task is about to continue.
    queues: dict[WriteQueue, None] = field(default_factory=dict)  # Tasks wait in these for the end of the burst.
    written: dict[WriteQueue, int] = field(default_factory=dict)  # bytes since the first interruption

    def is_over(self, now: float) -> bool:
        return now >= self.deadline or max(self.written.values(), default=0) >= HIGH_WATER


class Writers:
    """The writers of all streams of a node. A task that waits in a queue keeps no stream, so there is no deadlock.

    Attributes:
        bursts: Those that have been interrupted, by task. Each ends one step after its last interruption.
    """

    def __init__(self, time_slice: TimeSlice, now: Callable[[], float], lease_s: float) -> None:
        self._time_slice = time_slice
        self._now = now
        self._lease_s = lease_s
        self.bursts: dict[int, _Burst] = {}

    async def take_turn(self, queue: WriteQueue, *, give_way: bool = False) -> None:
        """Return once the current task may write to a stream. With ``give_way``, the event loop turns before."""
        task = id(asyncio.current_task())
        if give_way and task in self.bursts and self.bursts[task].is_over(self._now()):
            self._hand_over(task)
        must_queue = queue.writer != task and queue.writer in self.bursts
        if not (must_queue or give_way):
            return
        try:
            if must_queue:
                self.bursts[queue.writer].queues[queue] = None
                queue.waiting[task] = asyncio.get_running_loop().create_future()
                await queue.waiting[task]
            else:
                self._give_turn(queue, task)
                await self._time_slice.next_turn()
        finally:
            queue.waiting.pop(task, None)
            if queue.writer == task:
                self.bursts[task].is_suspended = False
                self._time_slice.after_step(partial(self._end_burst, task))

    def count_write(self, queue: WriteQueue, size: int) -> None:
        """The task whose turn it is writes ``size`` bytes."""
        burst = self.bursts.get(queue.writer)
        if burst is not None:
            burst.written[queue] = burst.written.get(queue, 0) + size

    def _give_turn(self, queue: WriteQueue, task: int) -> None:
        burst = self.bursts.setdefault(task, _Burst(self._now() + self._lease_s))
        burst.is_suspended = True
        burst.queues[queue] = None
        queue.writer = task

    def _end_burst(self, task: int) -> None:
        """The step of a task has ended. Let the next tasks write, unless it has only given way again."""
        if task in self.bursts and not self.bursts[task].is_suspended:
            self._hand_over(task)

    def _hand_over(self, task: int) -> None:
        for queue in self.bursts.pop(task).queues:
            for successor, turn in queue.waiting.items():
                if not turn.cancelled():
                    self._give_turn(queue, successor)
                    turn.set_result(None)
                    break
