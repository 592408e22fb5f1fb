"""Runs a process. The process itself stands between the asyncio task and the user's coroutine.

The task calls ``StepRunner.__next__`` of the process for every step. It is written in Rust. The first step makes the
process the current one of the task. Nearly always, a step only tests one attribute and resumes the coroutine. ``Steps``
does all else. The attribute, ``attention``, marks two exceptions:

- The process is suspended. A gate holds it, so the step waits for the gate first, whatever the coroutine waits for.
- The process is exiting. An exit signal has fixed the exit reason and cancelled the task, which also cancels what the
  coroutine waits for. The coroutine gets one ``CancelledError``. Its ``finally`` blocks and context managers run, and
  may await for ``exit_grace`` seconds.

Catching the ``CancelledError`` doesn't keep the process alive. ``Steps`` has a weak reference to the error: code that
unwinds keeps the error alive, and code that has swallowed it doesn't. A coroutine gets the error again at every await
point if it swallowed the error, used up its time, or was killed. After ``TRIES`` errors it is abandoned.
A killed coroutine still passes an await that only yields to the event loop. Libraries on anyio have one at each free
lock, and need that lock to return a connection to their pool.

A wrapping coroutine would need more memory, and a frame in each step. It would also miss an exit before its first
step, because a coroutine that has not started skips its own ``try``.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import weakref
from typing import TYPE_CHECKING, Any, ClassVar, Final, Literal

from barrel_p2p._native import time_collection
from barrel_p2p.errors import Exit, Refused
from barrel_p2p.process.crash_context import take_crash_context
from barrel_p2p.process.process import DEAD, EXITING, RUNNING
from barrel_p2p.process.reasons import KILLED, NORMAL, UNWINDING, reason_of, ungrouped, user_traceback
from barrel_p2p.process.stacks import error_text, stack_text, waits_for_task_group
from barrel_p2p.process.subject import BLOCKING_ADVICE, Subject, fields_of
from barrel_p2p.support.clock import keeps_real_time
from barrel_p2p.support.reason_text import ReasonText
from barrel_p2p.support.signal_exit import is_from_signal_handler

if TYPE_CHECKING:
    from barrel_p2p.process.process import Process

logger = logging.getLogger("barrel_p2p.process")

#: How often a coroutine may swallow its exit before it is abandoned.
TRIES: Final = 10
#: The awaits without a wait that a killed coroutine may pass. It ends a loop around ``sleep(0)``.
MAX_YIELDS: Final = 100
#: Seconds for a killed process to reach its next await point. Then it counts as dead.
HARD_GRACE: Final = 1.0


def discount_gc_time() -> None:
    """From now on, no process is blamed for the time of a garbage collection."""
    if time_collection not in gc.callbacks:
        gc.callbacks.append(time_collection)


class Steps:
    """The unusual steps of one process."""

    __slots__ = ("_grace", "_hard", "_pending", "_thrown", "process")

    #: Coroutines that swallow even GeneratorExit. They are kept, because Python would report each that is collected.
    stubborn: ClassVar[list[Any]] = []

    def __init__(self, process: Process) -> None:
        self.process: Final = process
        self._pending: BaseException | None = None  # thrown into the coroutine when no gate holds the process any more
        self._thrown: weakref.ref[BaseException] | None = None
        self._hard = False
        self._grace: asyncio.TimerHandle | None = None

    # --- what the process calls -------------------------------------------------------------------------------------

    def throw(self, error: BaseException) -> Any:
        if self.process.attention:
            return self.attend(error)
        try:
            return self.process.coro.throw(error)
        except BaseException as raised:
            self.ended(raised)
        raise StopIteration

    def blocked(self, seconds: float) -> None:
        if not keeps_real_time(self.process.runtime.loop):  # A pause of the machine must not change a simulation.
            return
        function: Any = self.process.handler or self.process.coro
        code = getattr(function, "__code__", None) or getattr(function, "cr_code", None)
        where = "" if code is None else f" ({code.co_filename}:{code.co_firstlineno})"
        if isinstance(self.process.label, Subject):
            self.process.label.blocked(function, where, seconds)
            return
        text = "%s%s of %s has blocked the event loop for %.1f s: %s"
        logger.warning(text, getattr(function, "__qualname__", function), where, self.process, seconds, BLOCKING_ADVICE)

    # --- exit signals -----------------------------------------------------------------------------------------------

    def unwind(self, *, hard: bool) -> None:
        """Interrupt the process because of an exit signal."""
        task = self.process.task
        if task is not None:
            task.cancel()
            self._expect_end(hard)

    def unwind_here(self) -> BaseException:
        """The error to raise in a process that has sent an exit signal to itself."""
        error = asyncio.CancelledError(self.process.exit_reason)
        self._expect_end(self.process.exit_reason is KILLED)
        self._thrown = weakref.ref(error)
        return error

    def allow(self, seconds: float | None) -> None:
        """Give a process that unwinds this time in place of ``exit_grace``. None sets no limit."""
        if self._grace is None or self._hard:
            return
        self._grace.cancel()
        if seconds is not None:
            self._grace = self.process.runtime.loop.call_later(seconds, self._expired)

    def _expect_end(self, hard: bool) -> None:
        self._hard = self._hard or hard
        if self._grace is not None:
            self._grace.cancel()
        runtime = self.process.runtime
        seconds = HARD_GRACE if self._hard else runtime.exit_grace
        self._grace = runtime.loop.call_later(seconds, self._expired)

    def _expired(self) -> None:
        process = self.process
        if process.status != EXITING:
            return
        if not self._hard:
            text = (
                "the cleanup of process %s is cut off, because it takes too long after the exit signal %s. For more "
                "time, raise the shutdown of its ChildSpec. Without a supervisor, it must trap exits%s"
            )
            reason = ReasonText(process.exit_reason)
            logger.warning(text, process, reason, stack_text(process.coro), extra=fields_of(process.label))
            self.unwind(hard=True)
            return
        # It waits for something that ignores cancellation. Its links and monitors must fire nevertheless.
        text = "process %s did not end in time after its exit signal: %s"
        logger.error(text, process, ReasonText(process.exit_reason), extra=fields_of(process.label))
        self._finish(process.exit_reason)

    # --- the uncommon steps -----------------------------------------------------------------------------------------

    def attend(self, error: BaseException | None) -> Any:
        process = self.process
        if process.status >= EXITING:
            return self._unwind(error)
        if error is not None:
            self._pending = error
        if process.gates and not isinstance(error, asyncio.CancelledError):
            hold = next(iter(process.gates)).future()
            return next(iter(hold.__await__()))
        process.attention = bool(process.gates)
        error, self._pending = self._pending, None
        try:
            return process.coro.send(None) if error is None else process.coro.throw(error)
        except BaseException as raised:
            self.ended(raised)
        raise StopIteration

    def _unwind(self, error: BaseException | None) -> Any:
        process = self.process
        if process.status == DEAD:
            self._close()
            raise StopIteration
        for attempt in range(TRIES):
            try:
                if self._hard:
                    awaited = self._kill()
                elif self._swallowed():
                    self._warn_if_caught()
                    awaited = self._interrupt()
                elif error is not None:
                    awaited = process.coro.throw(error)
                else:
                    awaited = process.coro.send(None)
            except BaseException as raised:
                self.ended(raised)
                raise StopIteration from None
            error = None
            if not self._hard and not self._swallowed():
                return awaited
            if self._hard and attempt and waits_for_task_group(process.coro):
                return awaited  # The group has cancelled its tasks, and no error makes it end before them.
            _discard(awaited)
        text = "process %s kept swallowing its exit signal and was abandoned: %s"
        logger.error(text, process, ReasonText(process.exit_reason), extra=fields_of(process.label))
        self._finish(process.exit_reason)
        self._close()
        raise StopIteration

    def _kill(self) -> Any:
        """Let the coroutine unwind until it would have to wait."""
        awaited = self._interrupt()
        for _ in range(MAX_YIELDS):
            if awaited is not None or self._swallowed():
                break
            awaited = self.process.coro.send(None)
        return awaited

    def _warn_if_caught(self) -> None:
        if self._thrown is None:
            return
        process = self.process
        stack = stack_text(process.coro)
        if stack:  # Otherwise only the library waits, as after a handler that has caught the error and returned.
            text = "process %s has caught its exit signal, so its cleanup is cut off. Raise CancelledError again%s"
            process.runtime.once.warning(text, process, stack, cause=stack, extra=fields_of(process.label))

    def _swallowed(self) -> bool:
        """Whether the coroutine has stopped unwinding, or has had no exit error yet."""
        return self._thrown is None or self._thrown() is None

    def _interrupt(self) -> Any:
        error = asyncio.CancelledError(self.process.exit_reason)
        self._thrown = weakref.ref(error)
        try:
            return self.process.coro.throw(error)
        finally:
            del error  # only the coroutine may keep it alive

    # --- the end ----------------------------------------------------------------------------------------------------

    def returned(self) -> None:
        process = self.process
        if process.status == RUNNING:
            process.runtime.finish(process, NORMAL)
        else:  # a signal reached it in this very step
            self._finish(process.exit_reason)

    def ended(self, error: BaseException) -> None:
        """Finish the process after its coroutine returned or raised. Raise only what the event loop must see."""
        process = self.process
        if process.status == EXITING:
            self._finish(process.exit_reason)
        elif isinstance(error, StopIteration):
            self._finish(NORMAL)
        elif is_unwinding(error, process):
            self._finish(KILLED if isinstance(error, asyncio.CancelledError) else reason_of(error))
        else:
            if not isinstance(error, Exit):
                text = "process %s crashed: %r"
                take_crash_context().run(logger.error, text, process, error, exc_info=user_traceback(error))
                function = getattr(process.coro, "__qualname__", "a process")
                process.runtime.incidents.add("crashing", str(process.name or function), error_text(error))
            self._finish(reason_of(error))
            return
        if isinstance(error, asyncio.CancelledError):
            # Our frames refer to the error. In its traceback they would form a cycle that holds the process.
            raise asyncio.CancelledError(*error.with_traceback(None).args) from None
        if isinstance(error, SystemExit):
            log_system_exit(process, error)
        if isinstance(error, (KeyboardInterrupt, SystemExit)):
            raise error

    def _finish(self, reason: Any) -> None:
        if self._grace is not None:
            self._grace.cancel()
            self._grace = None
        self.process.runtime.finish(self.process, reason)

    def _close(self) -> None:
        try:
            self.process.coro.close()
        except BaseException:  # it ignored GeneratorExit, or its cleanup failed, and the process has ended already
            Steps.stubborn.append(self.process.coro)


def is_killed(process: Process) -> bool:
    """Whether a process may wait for nothing more, because of a kill or because its time to unwind is over."""
    if process.status == DEAD:
        return True
    return isinstance(process.steps, Steps) and process.steps._hard


def log_system_exit(process: Process, error: SystemExit) -> None:
    """Say which function ends the program. A library such as argparse may have called ``sys.exit`` for it."""
    info = user_traceback(error)
    _, _, trace = info
    function = "it" if trace is None else trace.tb_frame.f_code.co_qualname
    text = "process %s ends the program, because %s has called sys.exit(%r)"
    if error.code in (None, 0):
        logger.warning(text, process, function, error.code, extra=fields_of(process.label))
    else:
        logger.error(text, process, function, error.code, exc_info=info, extra=fields_of(process.label))


def classify(
    error: BaseException, process: Process, cancels: int = 0, *, contains_exit: bool = False
) -> Literal["refused", "interrupted", "crashed"]:
    """What an exception means for the request whose handler has raised it. ``ungrouped`` gives the refusal.

    Args:
        cancels: As for ``is_unwinding``.
        contains_exit: ``sys.exit`` fails only the request, as in a pool. A signal handler still ends the program.
    """
    if isinstance(ungrouped(error), Refused):
        return "refused"
    if contains_exit and isinstance(error, SystemExit) and not is_from_signal_handler(error):
        return "crashed"
    if is_unwinding(error, process, cancels):
        return "interrupted"
    return "crashed"


def is_unwinding(error: BaseException, process: Process, cancels: int = 0) -> bool:
    """Whether an exception ends a process in order, and so isn't a crash.

    A ``CancelledError`` does so only if the process itself was cancelled. It also comes from awaiting another task that
    was cancelled. ``cancels`` is ``cancels_of(process)`` from before the code ran.
    """
    if isinstance(error, asyncio.CancelledError):
        return process.status != RUNNING or cancels_of(process) > cancels
    return isinstance(error, UNWINDING)


def cancels_of(process: Process) -> int:
    """The cancellations of the task so far. Before Python 3.13, a task group that has failed can leave one behind."""
    return 0 if process.task is None else process.task.cancelling()


def _discard(awaited: Any) -> None:
    """Cancel a future that the coroutine yielded but will not wait for."""
    if asyncio.isfuture(awaited):
        awaited._asyncio_future_blocking = False
        awaited.cancel()
