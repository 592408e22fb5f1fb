"""Coordinates the ``trans`` blocks within one process, because the nodes can't tell its tasks apart.

A lock is ``(resource, requester)``, and the nodes let all callers with one requester share it, as in OTP. But if the
requester is the process's own pid, it names no task. So such blocks take *turns*. A block that begins inside an open
block of its lock shares that block's turn, whether it runs in the same task or in one that started there.

Invariant: a turn lasts until all blocks that share it have ended, and its end frees the lock. So a task that outlives
the block which started it is never left without the lock.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable
from contextlib import AbstractAsyncContextManager
from contextvars import ContextVar
from math import inf
from typing import Any, Final

from msgspec import Struct, field

from barrel_p2p.errors import LockLost
from barrel_p2p.global_names.user_locks import UserLocks, check_lock
from barrel_p2p.global_names.wire import LockId
from barrel_p2p.process.requests import Request
from barrel_p2p.support.shown import shown
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import Atom, Pid


class _Holder(Struct):
    """The blocks of one process that have or want one lock."""

    pid: Pid
    lock: LockId
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    setting: asyncio.Lock = field(default_factory=asyncio.Lock)
    blocks: int = 0
    sharers: int = 0  # the blocks of the present turn
    limits: list[asyncio.Timeout] = field(default_factory=list)  # Each ends a running block by expiring.
    is_lost: bool = False  # in the present turn
    nodes: set[Atom] | None = field(default_factory=set)  # that the present turn has locked; None stands for all

    def lose(self) -> None:
        self.is_lost = True
        for limit in self.limits:
            if limit.when() is None:
                limit.reschedule(-inf)

    def covers(self, nodes: list[Atom] | None) -> bool:
        return self.nodes is None or (nodes is not None and self.nodes.issuperset(nodes))

    def add(self, nodes: list[Atom] | None) -> None:
        self.nodes = None if nodes is None or self.nodes is None else self.nodes.union(nodes)


class _Block(Struct, eq=False):
    holder: _Holder
    lock: LockId  # A nested block may name another requester than its holder.
    task: asyncio.Task[object] | None
    awaits_turn: bool
    is_open: bool = True
    limit: asyncio.Timeout | None = None

    def encloses(self, pid: Pid, lock: LockId) -> bool:
        """Another requester waits, as in OTP. But the block's own task would wait for itself."""
        if not self.is_open or pid != self.holder.pid or term_key(lock[0]) != term_key(self.lock[0]):
            return False
        return self.task is asyncio.current_task() or term_key(lock[1]) == term_key(self.lock[1])

    def wait_reasons(self) -> list[str]:
        """For the text of a timeout."""
        if not self.awaits_turn:
            return []
        return [
            f"another task of this process, {self.holder.pid}, has the turn, because both name that pid as the "
            "requester. If its block waits for this task, start this task inside that block"
        ]


_AROUND: Final[ContextVar[tuple[_Block, ...]]] = ContextVar("barrel_p2p.trans", default=())  # the innermost last


class Turns:
    def __init__(self, locks: UserLocks) -> None:
        self.locks = locks
        self._holders: dict[tuple[Pid, Hashable], _Holder] = {}  # until the last block has ended

    def line_up(self, lock: LockId) -> _Block:
        """Make a block, which must ``leave`` even if it fails to ``enter``."""
        pid = self.locks.caller()
        outer = next((block for block in reversed(_AROUND.get()) if block.encloses(pid, lock)), None)
        holder = self._holders.setdefault((pid, term_key(lock)), _Holder(pid, lock)) if outer is None else outer.holder
        block = _Block(holder, lock, asyncio.current_task(), awaits_turn=outer is None and lock[1] == pid)
        holder.blocks += 1
        if not block.awaits_turn:
            holder.sharers += 1
        return block

    async def enter(self, block: _Block, nodes: list[Atom] | None) -> None:
        """Wait for the turn, and set the lock."""
        if block.awaits_turn:
            await block.holder.turn.acquire()
            block.awaits_turn = False
            block.holder.sharers += 1
        await self._set(block.holder, nodes)
        _AROUND.set((*(outer for outer in _AROUND.get() if outer.is_open), block))

    async def _set(self, holder: _Holder, nodes: list[Atom] | None) -> None:
        """One block at a time locks further nodes, because a failed attempt would undo that of another block."""
        async with holder.setting:
            if not holder.covers(nodes):
                await self.locks.acquire(holder.lock, nodes, None)
                holder.add(nodes)
                self.locks.on_loss(holder.pid, holder.lock, holder.lose)
                return
        await self.locks.acquire(holder.lock, nodes, None)  # The lock may have ended with a connection.

    def leave(self, block: _Block) -> dict[Atom, Request]:
        """End a block without waiting. Return the requests that free the lock, if that has happened."""
        holder = block.holder
        block.is_open = False
        block.task = None  # The task's context has the block, and that cycle would wait for the garbage collector.
        holder.blocks -= 1
        if not holder.blocks:
            del self._holders[holder.pid, term_key(holder.lock)]
        if block.awaits_turn:
            return {}
        holder.sharers -= 1
        return {} if holder.sharers else self._end_turn(holder)

    def _end_turn(self, holder: _Holder) -> dict[Atom, Request]:
        holder.is_lost = False
        if holder.turn.locked():
            holder.turn.release()
        nodes, holder.nodes = holder.nodes, set()
        if nodes is None:
            return self.locks.release(holder.lock, None)
        return self.locks.release(holder.lock, [*nodes]) if nodes else {}


class Transaction(Struct, frozen=True):
    """What ``trans`` returns. It isn't a generator, because a program may enter it again, also in several tasks."""

    turns: Turns
    lock: LockId
    nodes: list[Atom] | None
    deadline: Callable[[Callable[[], list[str]]], AbstractAsyncContextManager[None]]
    blocks: list[_Block] = field(default_factory=list)

    async def __aenter__(self) -> None:
        check_lock(self.lock)
        block = self.turns.line_up(self.lock)
        try:
            async with self.deadline(block.wait_reasons):
                await self.turns.enter(block, self.nodes)
        except BaseException:
            self.turns.leave(block)
            raise
        self.blocks.append(block)
        if self.turns.locks.can_be_lost:
            block.limit = await self.turns.locks.limit().__aenter__()
            block.holder.limits.append(block.limit)

    async def __aexit__(self, kind: type[BaseException] | None, *details: Any) -> None:
        # An exit stack may end a block in another task than the one that began it.
        own = [block for block in self.blocks if block.task is asyncio.current_task()]
        block = (own or self.blocks)[-1]
        self.blocks.remove(block)
        is_lost = block.holder.is_lost
        requests = self.turns.leave(block)
        is_cancelled = kind is not None and not issubclass(kind, Exception)
        if block.limit is not None:
            block.holder.limits.remove(block.limit)
            try:
                await block.limit.__aexit__(kind, *details)  # It doesn't wait.
            except TimeoutError:  # The loss alone has cancelled the block.
                is_cancelled = False
        if is_lost and not is_cancelled:
            raise LockLost(f"no member holds the lock of {shown(self.lock[0])} any more, so another node may have it")
        if not is_cancelled:  # A cancelled task must not wait for a silent node.
            await self.turns.locks.wait(requests)
