"""Keeps a loop of awaits that never have to wait from holding the event loop.

Such an await gives way to other tasks once the time slice of this turn is used up. The models are tokio's cooperative
budget and trio's checkpoints. The first await of a task in a turn passes, so tasks act in the order in which they run.
Only the number of such tasks is bounded, because eager tasks begin and end within a turn, and there may be no last one.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from functools import wraps
from operator import attrgetter
from typing import Any, Final, TypeVar

Class = TypeVar("Class", bound=type)

#: Seconds. Two slices stay well below the 0.1 s after which the log says that a process has blocked the event loop.
SHARED_S: Final = 0.02
#: The awaits of one task in a slice. They end a loop where no time passes, as in a simulation. Elsewhere the time is
#: up at about the same moment, because each needless interruption is one more place for a cancellation.
AWAITS: Final = 10_000
#: The tasks that a turn admits after its slice is used up. Ordinary tasks were all made before the turn, so they hardly
#: need a bound. With a task factory, tasks may be eager, and the bound takes about as long as the slice.
LATE_TASKS: Final = 10_000
LATE_TASKS_OF_FACTORY: Final = 500


class TimeSlice:
    """The time that tasks share in one turn of the event loop.

    Only a callback can tell that the loop has turned, and one in each turn would slow every round trip. So the rest of
    a slice serves later turns too, and one turn may take two slices.

    Args:
        spares_cleanup: A task that is being cancelled doesn't give way. A scope of anyio would cancel it again there.
    """

    __slots__ = (
        "_awaits", "_awaits_left", "_end", "_has_turned", "_now", "_seconds", "_spares_cleanup", "_task",
        "_tasks",
    )  # fmt: skip

    def __init__(
        self, now: Callable[[], float], *, seconds: float = SHARED_S, awaits: int = AWAITS, spares_cleanup: bool = False
    ) -> None:
        self._now = now
        self._seconds = seconds
        self._awaits = awaits
        self._spares_cleanup = spares_cleanup
        self._end = 0.0
        self._awaits_left = 0
        self._tasks = 0  # that were admitted since the slice began
        self._has_turned = True  # since the slice began
        self._task: asyncio.Task[Any] | None = None  # The latest task that has had its first await in this turn.

    async def give_way(self) -> None:
        """Let the event loop turn if that is due. Await this where a cancellation loses nothing."""
        if self.must_give_way():
            await self.next_turn()

    def must_give_way(self) -> bool:
        """Count an await. A hot path asks this before ``next_turn``, which spares it the coroutine of ``give_way``."""
        self._awaits_left -= 1
        if self._awaits_left > 0 and self._now() < self._end:
            return False
        task = asyncio.current_task()
        if task is None or (task is not self._task and self._admits_more(task)):
            self._admit_task()
            return False
        return not (self._spares_cleanup and task.cancelling())

    async def next_turn(self) -> None:
        """Give way. That counts as the task's first await in the next turn."""
        await asyncio.sleep(0)
        self._admit_task()

    def after_step(self, callback: Callable[[], None]) -> None:
        """Call back once the current task has ended or begun to wait, and before it continues."""
        asyncio.get_running_loop().call_soon(callback)

    def has_time(self) -> bool:
        """Whether this turn has time left, whichever task asks. Each turn in which somebody asks has one slice."""
        if self._has_turned:
            self._begin()
            return True
        return self._now() < self._end

    def _admits_more(self, task: asyncio.Task[Any]) -> bool:
        limit = LATE_TASKS if task.get_loop().get_task_factory() is None else LATE_TASKS_OF_FACTORY
        return self._has_turned or self._tasks < limit

    def _admit_task(self) -> None:
        if self._has_turned:
            self._begin()
        self._task = asyncio.current_task()
        self._tasks += 1
        self._awaits_left = self._awaits

    def _begin(self) -> None:
        self._end = self._now() + self._seconds
        self._has_turned = False
        self._tasks = 0
        self.after_step(self._record_turn)

    def _record_turn(self) -> None:
        self._has_turned = True
        self._task = None


def cooperative(runtime: str, *, but: str = "") -> Callable[[Class], Class]:
    """Let the public coroutines that a class defines give way before they begin, so that a cancellation loses nothing.

    Args:
        runtime: The attribute with the ``Runtime``, such as ``_context.runtime``. It may be None before the start.
        but: The methods that clean up, or that always wait, with spaces between them.
    """

    def decorate(cls: Class) -> Class:
        for name, method in list(vars(cls).items()):
            if inspect.iscoroutinefunction(method) and name[0] != "_" and name not in but.split():
                setattr(cls, name, _giving_way(method, attrgetter(runtime)))
        return cls

    return decorate


def _giving_way(method: Callable[..., Awaitable[Any]], runtime_in: Callable[[Any], Any]) -> Callable[..., Any]:
    @wraps(method)
    async def coroutine(self: Any, /, *arguments: Any, **keywords: Any) -> Any:
        if (runtime := runtime_in(self)) is not None:
            await runtime.time_slice.give_way()
        return await method(self, *arguments, **keywords)

    return coroutine
