"""The blocks of ``trans``. The tasks of one process take turns here, because the nodes can't tell them apart.

A block that begins inside an open block of its lock is *nested* in it, whether it runs in the same task or in one that
started there. Blocks with the same parent take turns, and so do the outermost blocks of a lock.

Invariant: a block keeps its turn until it has ended and so have all blocks that are nested in it. The end of an
outermost turn frees the lock. So a task that outlives the block which started it is never left without the lock.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable
from contextlib import AbstractAsyncContextManager
from contextvars import ContextVar
from typing import Final

from msgspec import Struct, field

from barrel_p2p.global_names.user_locks import UserLocks, check_lock
from barrel_p2p.global_names.wire import LockId
from barrel_p2p.process.requests import Request
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import Atom, Pid


class _Queue(Struct):
    """The blocks that take turns with each other. ``length`` counts those that wait, and the one that has the turn."""

    order: asyncio.Lock = field(default_factory=asyncio.Lock)
    length: int = 0


class _Block(Struct, eq=False):
    pid: Pid
    task: asyncio.Task[object] | None
    lock: LockId  # that of the outermost block
    parent: _Block | None
    queue: _Queue  # in which it waits for its turn
    nested: _Queue = field(default_factory=_Queue)
    nodes: list[Atom] | None = field(default_factory=list)  # to free, of an outermost block; None stands for all
    has_turn: bool = False
    is_open: bool = True

    @property
    def outermost(self) -> _Block:
        return self if self.parent is None else self.parent.outermost

    def encloses(self, pid: Pid, lock: LockId) -> bool:
        """Another requester waits, as in OTP. But the block's own task would wait for itself."""
        if pid != self.pid or term_key(lock[0]) != term_key(self.lock[0]):
            return False
        return self.task is asyncio.current_task() or term_key(lock[1]) == term_key(self.lock[1])


_AROUND: Final[ContextVar[tuple[_Block, ...]]] = ContextVar("barrel_p2p.trans", default=())  # the innermost last


class Turns:
    def __init__(self, locks: UserLocks) -> None:
        self.locks = locks
        self._queues: dict[tuple[Pid, Hashable], _Queue] = {}  # of outermost blocks, until the last one has ended

    async def enter(self, lock: LockId, nodes: list[Atom] | None) -> _Block:
        """Wait for the turn, and set the lock."""
        around = tuple(block for block in _AROUND.get() if block.is_open)
        block = self._line_up(lock, around)
        try:
            block.has_turn = await block.queue.order.acquire()
            await self.locks.acquire(block.lock, nodes, None)
        except BaseException:
            self.leave(block)
            raise
        outermost = block.outermost
        outermost.nodes = None if nodes is None or outermost.nodes is None else [*{*outermost.nodes, *nodes}]
        _AROUND.set((*around, block))
        return block

    def _line_up(self, lock: LockId, around: tuple[_Block, ...]) -> _Block:
        pid, task = self.locks.caller(), asyncio.current_task()
        parent = next((block for block in reversed(around) if block.encloses(pid, lock)), None)
        if parent is None:
            block = _Block(pid, task, lock, None, self._queues.setdefault((pid, term_key(lock)), _Queue()))
        else:
            block = _Block(pid, task, parent.lock, parent, parent.nested)
        block.queue.length += 1
        return block

    def leave(self, block: _Block) -> dict[Atom, Request]:
        """End a block without waiting. Return the requests that free the lock, if that has happened."""
        block.is_open = False
        block.task = None  # The task's context has the block, and that cycle would wait for the garbage collector.
        if block.nested.length:
            return {}
        if block.has_turn:
            block.queue.order.release()
        block.queue.length -= 1
        if block.parent is not None:
            return {} if block.parent.is_open else self.leave(block.parent)
        if not block.queue.length:
            del self._queues[block.pid, term_key(block.lock)]
        return {} if block.nodes == [] else self.locks.release(block.lock, block.nodes)


class Transaction(Struct, frozen=True):
    """What ``trans`` returns. It isn't a generator, because a program may enter it again, also in several tasks."""

    turns: Turns
    lock: LockId
    nodes: list[Atom] | None
    deadline: Callable[[], AbstractAsyncContextManager[None]]
    blocks: list[_Block] = field(default_factory=list)

    async def __aenter__(self) -> None:
        check_lock(self.lock)
        async with self.deadline():
            self.blocks.append(await self.turns.enter(self.lock, self.nodes))

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        # An exit stack may end a block in another task than the one that began it.
        own = [block for block in self.blocks if block.task is asyncio.current_task()]
        block = (own or self.blocks)[-1]
        self.blocks.remove(block)
        requests = self.turns.leave(block)
        if kind is None or issubclass(kind, Exception):  # A cancelled task must not wait for a silent node.
            await self.turns.locks.wait(requests)
