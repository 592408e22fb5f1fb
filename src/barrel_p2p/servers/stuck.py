"""Warns of handlers that run for too long.

The time of an entity's handler counts from its start. That of a pool's handler counts only from the moment when its
caller has stopped waiting, because a long call is fine while somebody wants its result.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator
from math import inf
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

from barrel_p2p.process.process import alias_in
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.process.stacks import waits_at
from barrel_p2p.servers.callers import has_left, is_call
from barrel_p2p.servers.methods import methods_of
from barrel_p2p.support.clock import LoopClock, Timers
from barrel_p2p.support.repeat_log import RepeatLog
from barrel_p2p.term.types import Reference

if TYPE_CHECKING:
    from barrel_p2p.servers.server_loop import ServerLoop

logger = logging.getLogger("barrel_p2p.process")

STUCK_S: Final = 30.0  # For pools: six default timeouts. A handler that is only slow has ended by then.
CHECK_INTERVAL_S: Final = 1.0

H = TypeVar("H")


class StuckWatch(Generic[H]):
    """Warns once of each handler that has run for ``limit_s``. One timer runs while any may become stuck.

    ``running()`` yields the handlers with the times from which their run counts, oldest first. The owner calls
    ``start`` when a handler begins, unless the watch ``is_on``.
    """

    def __init__(
        self,
        runtime: Runtime,
        limit_s: float,
        running: Callable[[], Iterable[tuple[H, float]]],
        warn: Callable[[H], None],
    ) -> None:
        self._now = runtime.now
        self._limit_s = limit_s
        self._running = running
        self._warn = warn
        self._timers = Timers(LoopClock(runtime.loop))
        self._warned_until = -inf
        self.is_on = False

    def start(self) -> None:
        self.is_on = True
        self._timers.start("check", CHECK_INTERVAL_S, self._check)

    def close(self) -> None:
        self._timers.close()

    def stuck(self) -> Iterator[tuple[H, float]]:
        """The stuck handlers with the seconds that count against ``limit_s``, oldest first."""
        now = self._now()
        for handler, since in self._running():
            if now - since < self._limit_s:
                return
            yield handler, now - since

    def _check(self) -> None:
        self.is_on = False
        warned_until = self._warned_until
        self._warned_until = self._now() - self._limit_s
        for handler, since in self._running():
            if since > self._warned_until:
                self.start()
                return
            if since > warned_until:
                self._warn(handler)


class Orphans:
    """Watches the handlers of a pooled server whose callers have left. A coroutine stands for each handler."""

    def __init__(self, loop: ServerLoop, subject: str) -> None:
        self._loop: Final = loop
        self.subject: Final = subject
        self._log: Final = RepeatLog(logger, logging.WARNING, loop.process.runtime.loop)
        self._left_at: dict[Reference | None, float] = {}
        self.watch = StuckWatch(loop.process.runtime, STUCK_S, self._running, self._warn)

    def close(self) -> None:
        self._log.close()
        self.watch.close()
        del self.watch  # It refers to this object.

    def method_in(self, stack: list[str]) -> str:
        """The marked method that was called. Each place ends with the qualified name of its function."""
        functions = (place.rpartition(".")[2] for place in stack)
        return next(filter(methods_of(type(self._loop.server)).__contains__, functions), "")

    def _running(self) -> list[tuple[object, float]]:
        process = self._loop.process
        left_at = {}  # Another thread may read the metrics, and must never find the attribute half filled.
        handlers: dict[Reference | None, tuple[object, float]] = {}
        for from_, coroutine in self._calls():
            alias = alias_in(from_[1])
            if has_left(process, from_):
                left_at[alias] = self._left_at.get(alias, process.runtime.now())
            handlers[alias] = (coroutine, left_at.get(alias, inf))
        self._left_at = left_at
        return sorted(handlers.values(), key=itemgetter(1))

    def _calls(self) -> Iterator[tuple[Any, object]]:
        """The ``from_`` and the coroutine of each call. Tasks come last, because the loop may only wait for one."""
        loop = self._loop
        message = loop.message
        if is_call(message):
            yield message[1], loop.process.coro
        if loop.methods is not None:
            for task, from_ in loop.methods.running.copy().items():
                batch = None if loop.batches is None else loop.batches.awaited_by(task)
                yield from_, (batch or task).get_coro()

    def _warn(self, coroutine: object) -> None:
        stack = stack_of(coroutine)
        text = (
            f"{self.subject} is stuck in a call whose caller left {STUCK_S:g} s ago. Give its waits a timeout, or use "
            "@method(cancellable=True). It waits at"
        )
        self._log.log(tuple(stack), "\n".join([text, *stack]))


def stack_of(coroutine: object) -> list[str]:
    return waits_at(coroutine) or ["no line of the program"]
