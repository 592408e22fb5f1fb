"""The one deadline of a node's stop. Each step has a limit of its own, but their sum is more than a platform allows.

A step is cut short when it would take the time of the later ones. Those end the processes, send the last messages and
close the files, so SIGKILL would cost more there.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec import Struct

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.options import DEFAULTS
from barrel_p2p.options import DRAIN_TIMEOUT_MS, Options

log = logging.getLogger("barrel_p2p.node")

BEYOND_DRAIN_S: Final = 55.0  # With the default ``drain_timeout`` this is five seconds less than the manual allows.
SILENT_S: Final = 4.0  # A step that takes longer says what it waits for.
SHORTEST_S: Final = 1.0  # A step gets this time even after the deadline, which a blocked event loop may have passed.


class Step(Struct, frozen=True):
    """A step of a stop.

    Attributes:
        at_least_s: The earlier steps must leave it this time.
        whom: Names who holds it up.
        limits_itself: The deadline doesn't cut it short.
    """

    what: str
    run: Callable[[], Awaitable[None]]
    at_least_s: float
    whom: Callable[[], str] | None = None
    limits_itself: bool = False


def extra_for_calls(options: Options) -> float:
    """The seconds by which ``drain_timeout_ms`` prolongs a stop. ``BEYOND_DRAIN_S`` covers its default."""
    return max(0, options.drain_timeout_ms - DRAIN_TIMEOUT_MS) / 1000


class StopDeadline:
    """It begins now. ``drain_timeout`` is the longest one of the node's entities."""

    def __init__(self, context: ServiceContext, drain_timeout: float) -> None:
        self._context = context
        self._seconds = (
            max(drain_timeout, DEFAULTS["drain_timeout"]) + BEYOND_DRAIN_S + extra_for_calls(context.options)
        )
        self._end = context.now() + self._seconds

    async def take(self, step: Step, reserve_s: float) -> None:
        """Run a step that must leave ``reserve_s`` to the later ones."""
        if step.limits_itself:
            await step.run()
            return
        report = self._context.call_at(self._context.now() + SILENT_S, self._report, step)
        try:
            async with self._context.timeout(self.left(reserve_s)) as limit:
                await step.run()
        except TimeoutError:
            if not limit.expired():
                raise
            text = "%s gives up %s, because its stop must end within %g s. A longer drain_timeout allows more time"
            log.warning(text, self._context.name, step.what, self._seconds)
        finally:
            report.cancel()

    def _report(self, step: Step) -> None:
        whom = f": {step.whom()}" if step.whom else ""
        log.warning("the stop of %s is held up by %s%s", self._context.name, step.what, whom)

    def left(self, reserve_s: float) -> float:
        return max(self._end - reserve_s - self._context.now(), SHORTEST_S)
