"""Reports the handlers of a pooled server that go on long after their callers have left."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct

from barrel_p2p.process.process import alias_in
from barrel_p2p.process.stacks import waits_at
from barrel_p2p.servers.callers import has_left, is_call
from barrel_p2p.servers.methods import methods_of
from barrel_p2p.support.repeat_log import RepeatLog
from barrel_p2p.term.types import Reference

if TYPE_CHECKING:
    from barrel_p2p.servers.server_loop import ServerLoop

logger = logging.getLogger("barrel_p2p.process")

STUCK_S: Final = 30.0  # Six default timeouts. A handler that is only slow has ended by then.
CHECK_INTERVAL_S: Final = 2.0  # One timer serves all handlers, and stops when none runs.


class Orphan(Struct):
    """A handler whose caller has left. It has a ``stack`` once it counts as stuck."""

    since: float
    stack: tuple[str, ...] = ()
    method: str = ""


class StuckHandlers:
    """The server calls ``watch`` when a call begins and ``timer`` is None."""

    __slots__ = ("_log", "_loop", "_orphans", "subject", "timer")

    def __init__(self, loop: ServerLoop, subject: str) -> None:
        self._loop: Final = loop
        self.subject: Final = subject
        self._log: Final = RepeatLog(logger, logging.WARNING, loop.process.runtime.loop)
        self._orphans: dict[Reference | None, Orphan] = {}
        self.timer: asyncio.TimerHandle | None = None

    def watch(self) -> None:
        self.timer = self._loop.process.runtime.loop.call_later(CHECK_INTERVAL_S, self._check)

    def listed(self) -> list[Orphan]:
        return [orphan for orphan in self._orphans.values() if orphan.stack]

    def close(self) -> None:
        self._log.close()
        if self.timer is not None:
            self.timer.cancel()

    def _check(self) -> None:
        process = self._loop.process
        now = process.runtime.loop.time()
        known = self._orphans
        self._orphans = {}
        self.timer = None
        for from_, coroutine in self._handlers():
            if self.timer is None:
                self.watch()
            if not has_left(process, from_):
                continue
            alias = alias_in(from_[1])
            orphan = self._orphans[alias] = known.get(alias) or Orphan(now)
            if not orphan.stack and now - orphan.since >= STUCK_S:
                orphan.stack = tuple(waits_at(coroutine)) or ("no line of the program",)
                orphan.method = self._method_in(orphan.stack)
                self._warn(orphan.stack)

    def _handlers(self) -> Iterator[tuple[Any, object]]:
        """The ``from_`` and the coroutine of each call. Tasks come first, because the loop may only wait for one."""
        loop = self._loop
        if loop.methods is not None:
            for task, from_ in loop.methods.running.items():
                yield from_, task.get_coro()
        if is_call(loop.message):
            yield loop.message[1], loop.process.coro

    def _method_in(self, stack: tuple[str, ...]) -> str:
        """The marked method that was called. Each place ends with the qualified name of its function."""
        functions = (place.rpartition(".")[2] for place in stack)
        return next(filter(methods_of(type(self._loop.server)).__contains__, functions), "")

    def _warn(self, stack: tuple[str, ...]) -> None:
        text = (
            f"{self.subject} is stuck in a call whose caller left {STUCK_S:g} s ago. Give its waits a timeout, or use "
            "@method(cancellable=True). It waits at"
        )
        self._log.log(stack, "\n".join([text, *stack]))
