"""An asyncio event loop in virtual time. Each simulated OS process has one, and all of them share one ``Clock``."""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import AsyncGenerator, Callable
from contextvars import Context
from math import ceil
from typing import Any, Final, TypeVarTuple

from barrel_p2p.testing.clock import Clock

Args = TypeVarTuple("Args")

TURNS_PER_MS: Final = 200  # so that time passes for a loop that never rests
LAST_TURNS: Final = 50  # for the tasks of a closing loop to unwind; more than a process may swallow its exit


class VirtualLoop(asyncio.AbstractEventLoop):
    """Runs tasks, callbacks and timers. It has no sockets and no threads. Its clock shows ``time * rate + offset``.

    Args:
        failed: Gets the exceptions of callbacks, and those that nobody has retrieved.

    Attributes:
        paused: The loop does nothing until ``resume``. Its clock goes on.
        dead: The loop never runs again.
    """

    def __init__(
        self,
        name: str,
        clock: Clock,
        failed: Callable[[str, BaseException | None], None],
        rate: float = 1.0,
        offset: float = 0.0,
    ) -> None:
        self.name = name
        self.paused = False
        self.dead = False
        self._clock = clock
        self._failed = failed
        self._rate = rate
        self._offset = offset
        self._ready: list[asyncio.Handle] = []
        self._awake = False  # ``_run`` is running or due
        self._turns_ms = 0
        self._turns = 0  # in the millisecond ``_turns_ms``
        self._abandoned: set[asyncio.Task[Any]] = set()

    # --- faults -------------------------------------------------------------------------------------------------------

    def resume(self) -> None:
        self.paused = False
        self._wake()

    def kill(self) -> None:
        """Run nothing more. The tasks are kept, because the garbage collector would run their ``finally`` blocks."""
        if not self.dead:
            self.dead = True
            self._abandoned = asyncio.all_tasks(self)

    def close(self) -> None:
        """Unwind all tasks, so that Python doesn't complain about them. The simulation must be over."""
        self.kill()
        outer = asyncio._get_running_loop()
        asyncio._set_running_loop(self)
        try:
            for _ in range(LAST_TURNS):
                self._abandoned = {task for task in self._abandoned if not task.done()}
                if not self._abandoned and not self._ready:
                    break
                for task in self._abandoned:
                    task.cancel()
                ready, self._ready = self._ready, []
                for handle in ready:
                    if not handle.cancelled():
                        handle._run()
                        self._record_task(handle)
            for task in self._abandoned:
                with contextlib.suppress(Exception):
                    task.get_coro().close()
        finally:
            asyncio._set_running_loop(outer)
            self._abandoned.clear()

    def _record_task(self, handle: Any) -> None:
        """Tasks that unwind may start others."""
        task = getattr(handle._callback, "__self__", None)
        if isinstance(task, asyncio.Task):
            self._abandoned.add(task)

    # --- turns --------------------------------------------------------------------------------------------------------

    def _wake(self) -> None:
        if not self._awake:
            self._awake = True
            self._clock.at(self._clock.ms, self._run)

    def take(self, handle: asyncio.Handle) -> None:
        """Run a callback, at once if the loop sleeps. Only an event of the clock may call this."""
        if not handle._cancelled and not self.dead:
            self._ready.append(handle)
            if not self._awake:
                self._awake = True
                self._run()

    def _run(self) -> None:
        now = self._clock.ms
        if self._turns_ms != now:
            self._turns_ms, self._turns = now, 0
        asyncio._set_running_loop(self)
        sys.set_asyncgen_hooks(None, self._close_generator)
        while self._ready and not self.paused and not self.dead:
            if self._turns == TURNS_PER_MS:
                self._clock.at(now + 1, self._run)
                break
            self._turns += 1
            ready, self._ready = self._ready, []
            for handle in ready:
                if self.dead:  # by one of these callbacks
                    self._ready.append(handle)
                elif not handle._cancelled:
                    handle._run()
            del ready, handle  # The traceback of a cancelled task keeps this frame, as in asyncio's own loop.
        else:
            self._awake = False
        asyncio._set_running_loop(None)

    def _close_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        if not self.dead:
            self.create_task(generator.aclose())

    # --- the interface of asyncio -------------------------------------------------------------------------------------

    def time(self) -> float:
        return self._clock.ms / 1000 * self._rate + self._offset

    def call_soon(
        self, callback: Callable[[*Args], object], *args: *Args, context: Context | None = None
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self, context)
        self._ready.append(handle)
        if not self._awake:
            self._wake()
        return handle

    call_soon_threadsafe = call_soon

    def call_later(
        self, delay: float, callback: Callable[[*Args], object], *args: *Args, context: Context | None = None
    ) -> asyncio.TimerHandle:
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def call_at(
        self, when: float, callback: Callable[[*Args], object], *args: *Args, context: Context | None = None
    ) -> asyncio.TimerHandle:
        timer = asyncio.TimerHandle(when, callback, args, self, context)
        if when <= self.time():
            self._clock.at(self._clock.ms, self.take, timer)
        elif when != float("inf"):
            ms = ceil((when - self._offset) / self._rate * 1000) - 1
            while ms / 1000 * self._rate + self._offset < when:  # never early, however the floats are rounded
                ms += 1 + (ms >> 40)
            self._clock.at(ms, self.take, timer)
        return timer

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        self._clock.record_cancelled(_is_cancelled_timer)

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        return asyncio.Task(coro, loop=self, **options)

    def get_task_factory(self) -> None:
        return None

    def run_in_executor(self, executor: Any, func: Callable[[*Args], Any], *args: *Args) -> asyncio.Future[Any]:
        """Run the function in the next turn, because a thread would make runs differ."""

        async def run() -> Any:
            return func(*args)

        return self.create_task(run())

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if not self.dead:
            self._failed(f"{self.name}: {context['message']}", context.get("exception"))

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return not self.dead

    def is_closed(self) -> bool:
        return self.dead


# The methods for sockets and subprocesses raise NotImplementedError. Only type checkers take them for abstract.
new_loop: Final[Callable[..., VirtualLoop]] = VirtualLoop


def _is_cancelled_timer(args: tuple[Any, ...]) -> bool:
    return len(args) == 1 and type(args[0]) is asyncio.TimerHandle and args[0].cancelled()
