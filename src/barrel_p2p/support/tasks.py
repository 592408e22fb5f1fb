"""Starts and ends the library's own tasks."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Coroutine
from contextlib import AbstractContextManager, nullcontext
from contextvars import Context
from math import inf
from typing import Any, TypeVar

T = TypeVar("T")


def start_task(
    coro: Coroutine[Any, Any, T],
    loop: asyncio.AbstractEventLoop | None = None,
    *,
    name: str | None = None,
    context: Context | None = None,
) -> asyncio.Task[T]:
    """Like ``create_task``, but the first step always comes in a later turn of the event loop.

    The program may have set ``asyncio.eager_task_factory``. ``create_task`` then runs the coroutine at once, perhaps to
    its end, while the caller is in the middle of a change and has not stored the task.
    """
    return asyncio.Task(coro, loop=loop or asyncio.get_running_loop(), name=name, context=context)


class Tasks(dict["asyncio.Task[Any]", None]):
    """The running tasks of one owner, oldest first. A task leaves when it ends."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop

    def start(self, coro: Coroutine[Any, Any, T], context: Context | None = None) -> asyncio.Task[T]:
        task = start_task(coro, self._loop, context=context)
        self[task] = None
        task.add_done_callback(self.pop)
        return task

    def cancel(self) -> None:
        """Cancel all tasks without waiting for them."""
        for task in self:
            task.cancel()

    async def end(self) -> None:
        """Cancel all tasks, also those that start meanwhile, and wait until they have ended."""
        # A task that has ended leaves only in a later turn of the loop, and a wait for it takes no turn.
        while running := [task for task in self if not task.done()]:
            await cancel_and_wait(*running)


async def cancel_and_wait(*tasks: asyncio.Future[Any] | None) -> None:
    """Cancel tasks, and wait until they have ended. ``None`` stands for a task that was never started.

    An error of a task isn't raised here. The event loop logs it, unless somebody else retrieves it.
    """
    if cancelled := [task for task in tasks if task is not None and task.cancel()]:
        await asyncio.wait(cancelled)


def is_waiting_for(waiter: asyncio.Task[Any], task: asyncio.Task[Any], *, already: bool = False) -> bool:
    """Whether a task awaits another: directly, through ``gather``, or as the owner of its task group.

    Only private attributes tell that before Python 3.14. Where they are missing, the answer is no.

    Args:
        already: The owner of a task group counts only once it waits at the group's end. Before, it may cancel the task.
    """
    callers = (getattr(callback, "__self__", None) for callback, _ in getattr(task, "_callbacks", None) or ())
    groups = [caller for caller in callers if isinstance(caller, asyncio.TaskGroup)]
    if already:
        groups = [group for group in groups if getattr(group, "_on_completed_fut", None) is not None]
    owners = [getattr(group, "_parent_task", None) for group in groups]
    seen: set[object] = {None}
    awaited: list[object] = [waiter]
    while awaited:
        future = awaited.pop()
        if future in seen:
            continue
        if future is task or future in owners:
            return True
        seen.add(future)
        awaited.append(getattr(future, "_fut_waiter", None))
        awaited.extend(getattr(future, "_children", ()))
    return False


def cleanup_scope() -> AbstractContextManager[object]:
    """Let a block await, although a scope of anyio around it was cancelled. Such a scope cancels each later await.

    A scope that is cancelled only during the block still interrupts it, and so does ``Task.cancel``.
    """
    anyio = sys.modules.get("anyio")
    try:
        if anyio is None or anyio.current_effective_deadline() > -inf:
            return nullcontext()
    except RuntimeError:  # No event loop runs, as in a forked child.
        return nullcontext()
    shield: AbstractContextManager[object] = anyio.CancelScope(shield=True)
    return shield
