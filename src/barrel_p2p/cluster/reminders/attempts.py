"""``attempt()``, and the rules for a reminder whose run has ended with its host. Both kinds of reminders follow them.

A host writes a *marker* before a run begins. Whoever finds the marker of another host counts a *crash*, because an
orderly stop removes its markers. Nobody knows which of a host's runs has killed it, so all are suspects, and they
return apart:

- Each waits for a random pause, which doubles with its crashes.
- The more crashes a reminder has seen, the fewer of its like run beside it. Pauses alone wouldn't part long runs.
"""

from __future__ import annotations

from collections.abc import Awaitable
from contextvars import ContextVar
from random import Random
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import NotInProcess
from barrel_p2p.process.current import current
from barrel_p2p.process.process import Process
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.term.keys import key_hash, term_key

AFTER_CRASH: Final = Backoff(2.0, 300.0)  # The shortest pause. A pause is up to twice as long.
#: How many reminders of a kind run at once on a host, by their crashes. One crash is ordinary, and limits nothing. The
#: fifth attempt runs alone, so one deadly reminder doesn't take another one beyond it.
SUSPECTS_AT_ONCE: Final = {2: 16, 3: 4, 4: 1}
TURN_S: Final = 300.0  # A longer run no longer counts against that limit. It may hang, or wait for another suspect.


def attempt() -> int:
    """Return the number of this run of a reminder, from 1.

    >>> if attempt() > 5:
    ...     return await self.save("failed")

    It works in ``handle_reminder`` of an entity, and in the functions of ``node.reminders``. It counts the runs that
    have raised, and those that have ended with their host. After a crash it may count a run that had not begun. A
    graceful stop or a move counts nothing. A reminder that is set again starts at 1, and so does each run of a
    schedule.

    Raises:
        NotInProcess: no reminder is running.
    """
    running = _running.get()
    if running is None or running.process is None or running.process is not current.get():
        raise NotInProcess("attempt works only within an entity's handle_reminder or a function of node.reminders")
    return running.number


class _Running(Struct):
    number: int
    process: Process | None  # None once the run has ended. Its tasks may live on.


_running: Final[ContextVar[_Running | None]] = ContextVar("barrel_p2p_attempt", default=None)


async def as_attempt(number: int, handler: Awaitable[Any]) -> Any:
    """Await a handler in which ``attempt`` returns ``number``."""
    running = _Running(number, current.get())
    token = _running.set(running)
    try:
        return await handler
    finally:
        running.process = None
        _running.reset(token)


def runner_id(context: ServiceContext) -> int:
    """A number that stands for this incarnation of the node in its markers. It is never 0."""
    return key_hash(term_key((context.name, context.creation))) >> 16 | 1


def pause_after_crash(crashes: int, rng: Random) -> float:
    return AFTER_CRASH.nth(crashes - 1) * rng.uniform(1, 2)


def suspicion(crashes: int) -> int | None:
    """The key in ``SUSPECTS_AT_ONCE`` for a number of crashes. None if there is no limit."""
    return None if crashes < min(SUSPECTS_AT_ONCE) else min(crashes, max(SUSPECTS_AT_ONCE))
