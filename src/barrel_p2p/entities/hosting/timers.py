"""Lets the timers of an entity outlive its process, when that moves or is idle.

A process that ends in order leaves the timers that it has set for itself to the owner of its key. The owner keeps them
until the next process has started, and starts one when a timer is due. Timers are in memory only.

``init`` runs again after each move. If it starts a periodic timer, each move would add another one. So a timer that
was left replaces a timer of ``init`` with an equal message.

A *background* timer is one that ``init`` has set, or the handler of another background timer. It ends with an idle
process. Otherwise a periodic timer would keep every key running that was ever called. The timers of ``init`` itself
are *lasting*: they outlive an idle process, unless a timer has started it. Two of them would else wake it in turns.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Hashable, Iterable
from contextvars import ContextVar
from typing import Any, Final

from msgspec import Struct, field, structs

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.hosts.views import Views
from barrel_p2p.entities.keys import Key, log_fields
from barrel_p2p.entities.wire import ENTITIES, TIMER
from barrel_p2p.errors import BarrelError, EncodeError
from barrel_p2p.process.process import Process
from barrel_p2p.process.timers import Timer
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.machine import EARLY
from barrel_p2p.support.reason_text import request_text
from barrel_p2p.support.shown import Shown
from barrel_p2p.term.size import weigh

log = logging.getLogger("barrel_p2p.entities")

MAX_BYTES: Final = 256 << 20  # The budget of the timers of one kind that wait for a process.
TIMER_BYTES: Final = 1000  # The estimated size of such a timer, without its key and its message.
MAX_MS: Final = 1 << 48  # The longest delay of a timer that moves is thousands of years.
RETRY: Final = Backoff(1.0, 8.0)  # The backoff for starting the process of a timer that is due.
SLICE: Final = 128  # The number of keys whose timers move per turn of the event loop.

#: It is set in ``init``, in the handlers of background timers, and in the tasks that these start.
_IN_BACKGROUND: Final[ContextVar[OwnTimers | None]] = ContextVar("in_background", default=None)


class Left(Struct, frozen=True):
    """A timer that a process has left. The wire doesn't tell background timers from others, so all may be."""

    seconds: float
    message: Any
    may_be_background: bool = True
    is_lasting: bool = False


class _Role(Struct, gc=False):
    """What a process remembers of a timer, even after it has fired."""

    is_of_init: bool = False  # It was running when ``init`` returned.
    is_replaced: bool = False  # A timer that was left has taken its place.
    is_lasting: bool = False


class OwnTimers(dict[Timer, None]):
    """The running timers that one process has set for itself. Each ``Timer`` adds and removes itself.

    Attributes:
        background: The background timers that run, or whose messages wait in the mailbox.
        is_in_background: The process runs ``init``, or handles a background timer.
    """

    __slots__ = ("_process", "_roles", "background", "is_in_background")

    def __init__(self, process: Process) -> None:
        """Call this in the process, before ``init``."""
        self._process = process
        self._roles: dict[Timer, _Role] = {}
        self.background: tuple[Timer, ...] = ()
        process.runtime.own_timers[process.pid] = self
        self._set_background(True)

    def __setitem__(self, timer: Timer, value: None) -> None:
        super().__setitem__(timer, value)
        if _IN_BACKGROUND.get() is self:
            self._add_background(timer)

    def _add_background(self, timer: Timer) -> None:
        uncancelled = [each for each in self.background if each in self or each.has_fired]
        self.background = (*uncancelled, timer)

    def _remove_background(self, timer: Timer) -> None:
        self.background = tuple(each for each in self.background if each is not timer)

    def _set_background(self, is_background: bool) -> None:
        self.is_in_background = is_background
        _IN_BACKGROUND.set(self if is_background else None)

    def init_done(self, *, is_woken: bool) -> None:
        self._roles = {timer: _Role(is_of_init=True) for timer in self}
        if not is_woken:
            for timer in self.background:
                self._roles.setdefault(timer, _Role()).is_lasting = True

    def will_handle(self, message: Any) -> None:
        """Record the message that the process handles next."""
        is_background = self._take_fired(message)
        if is_background != self.is_in_background:
            self._set_background(is_background)

    def _take_fired(self, message: Any) -> bool:
        """Return whether a background timer has sent this message, and forget that timer."""
        for timer in self.background:
            if timer.has_fired and _equal(timer.message, message):
                self._remove_background(timer)
                return True
        return False

    def adopt(self, left: Left) -> None:
        twin = self._twin_of(left)
        if twin is not None:
            self._roles[twin].is_replaced = True
            if twin.cancel() is None:  # it has done the work already
                return
        timer = Timer(self._process.runtime, left.seconds, self._process.pid, left.message, self._process.pid)
        self._remove_background(timer)  # this may run within ``init``
        if left.is_lasting or (twin is not None and left.may_be_background):
            self._roles[timer] = _Role(is_lasting=True)
            self._add_background(timer)

    def _twin_of(self, left: Left) -> Timer | None:
        for timer, role in self._roles.items():
            if role.is_of_init and not role.is_replaced and _equal(timer.message, left.message):
                return timer
        return None

    def _is_lasting(self, timer: Timer) -> bool:
        return timer in self._roles and self._roles[timer].is_lasting

    def cancel_all(self) -> list[Left]:
        self._process.runtime.own_timers.pop(self._process.pid, None)
        background = set(self.background)
        left = []
        for timer in list(self):
            seconds = timer.cancel()
            if seconds is not None:
                left.append(Left(seconds, timer.message, timer in background, self._is_lasting(timer)))
        return left

    def take_unread(self, unread: list[Any]) -> list[Left]:
        """Remove the messages that must replace a timer of the next ``init``, or end with an idle process."""
        left = []
        others = []
        of_init = [timer for timer, role in self._roles.items() if role.is_of_init]
        for message in unread:
            fired = (timer for timer in self.background if timer.has_fired and self._is_lasting(timer))
            is_lasting = any(_equal(timer.message, message) for timer in fired)
            is_background = self._take_fired(message)
            if is_background or any(_equal(timer.message, message) for timer in of_init):
                left.append(Left(0.0, message, is_background, is_lasting))
            else:
                others.append(message)
        unread[:] = others
        return left


class _Waiting(Struct):
    due_at: float
    timer: Left


class _Kept(Struct):
    key: Key
    timers: list[_Waiting] = field(default_factory=list)
    first: float = float("inf")
    size: int = 0
    is_due: bool = False


class LeftTimers:
    """The timers of one kind that wait on this host for the next process of their key.

    Args:
        running: Returns the timers of the process of a key, if it runs here.
        start: Asks for the process of a key.
        send: Sends a message to an entity, wherever it runs.
    """

    def __init__(
        self,
        context: ServiceContext,
        kind: str,
        views: Views,
        running: Callable[[Key], OwnTimers | None],
        start: Callable[[Key], None],
        send: Callable[[Key, Any], None],
    ) -> None:
        self._context = context
        self._kind = kind
        self._views = views
        self._running = running
        self._start = start
        self._send = send
        self._kept: dict[Hashable, _Kept] = {}
        self._bytes = 0
        self._alarms = Timers(context.calendar)

    def leave(self, key: Key, timers: Iterable[Left]) -> None:
        """Take the timers of a process that has ended."""
        for timer in timers:
            if not self._send_to_owner(key, timer.seconds, timer.message):
                self._keep(key, timer)

    def heard(self, key: Key, ms: int, message: Any) -> None:
        timer = Left(min(max(ms, 0), MAX_MS) / 1000, message)
        own = self._running(key)
        if own is not None:
            own.adopt(timer)
        elif self._views.leaves:
            self.leave(key, [timer])
        else:  # even if we know another owner: while the views differ, the timer would go back and forth
            self._keep(key, timer)

    def started(self, key: Key, own: OwnTimers) -> None:
        own.init_done(is_woken=key.id in self._kept and self._kept[key.id].is_due)
        for timer in self._take(key):
            own.adopt(timer)

    def not_started(self, key: Key) -> None:
        for timer in self._take(key):
            if timer.seconds > 0:
                self._keep(key, timer)
            else:
                self._lose(key, "the entity did not start", timer.message)

    def follow_owners(self, *, in_slices: bool = False) -> None:
        """Send away the timers of keys that other hosts own."""
        self._follow(list(reversed(self._kept.values())), SLICE if in_slices else len(self._kept))

    def _follow(self, left: list[_Kept], count: int) -> None:
        for _ in range(min(count, len(left))):
            key = left.pop().key
            if self._views.owner(key.part) != self._context.name:
                self.leave(key, self._take(key))
        if left:
            self._alarms.start(self, EARLY, self._follow, left, count)

    def stop(self) -> None:
        self._alarms.close()
        if self._kept:
            text = "%s stops, and no other host has taken over %d timers of %s. They are lost. Their keys: %s"
            count = sum(len(kept.timers) for kept in self._kept.values())
            keys = [k.key for k in self._kept.values()]
            log.warning(text, self._context.name, count, self._kind, Shown(keys))

    def _send_to_owner(self, key: Key, seconds: float, message: Any) -> bool:
        owner = self._views.owner(key.part)
        channel = None if owner is None else self._context.channel(owner)
        if channel is None:
            return False
        ms = round(min(seconds * 1000, MAX_MS))
        try:
            self._context.send(channel.name, ENTITIES, (self._kind, (TIMER, key.term, ms, message)))
        except BarrelError as error:
            self._lose(key, f"it can't move to {owner} ({error})", message)
        return True

    def _keep(self, key: Key, timer: Left) -> None:
        try:
            size = TIMER_BYTES + weigh((key.term, timer.message))
        except EncodeError:  # a process of this node may take any value
            size = TIMER_BYTES
        if self._bytes + size > MAX_BYTES:
            self._lose(key, f"{self._bytes} bytes of timers wait for their entities already", timer.message)
            return
        kept = self._kept.setdefault(key.id, _Kept(key))
        due = self._context.calendar.now() + timer.seconds
        kept.timers.append(_Waiting(due, timer))
        kept.size += size
        self._bytes += size
        if due < kept.first:
            kept.first = due
            self._alarms.start_at(key.id, due, self._due, key)

    def _take(self, key: Key) -> list[Left]:
        kept = self._kept.pop(key.id, None)
        if kept is None:
            return []
        self._alarms.cancel(key.id)
        self._bytes -= kept.size
        now = self._context.calendar.now()
        return [structs.replace(each.timer, seconds=max(0.0, each.due_at - now)) for each in kept.timers]

    def _due(self, key: Key, retry_s: float = RETRY.first) -> None:
        if self._views.owner(key.part) in (self._context.name, None):
            self._alarms.start(key.id, retry_s, self._due, key, RETRY.after(retry_s))
            self._kept[key.id].is_due = True
            self._start(key)
            return
        for timer in self._take(key):  # the owner is not connected, or has just changed
            if timer.seconds > 0:
                self._keep(key, timer)
            else:
                self._send(key, timer.message)

    def _lose(self, key: Key, why: str, message: Any) -> None:
        text = "a timer of %s %r is lost, because %s: %s"
        log.error(text, self._kind, key, why, request_text(message), extra=log_fields(self._kind, key))


def _equal(one: Any, other: Any) -> bool:
    try:
        return one is other or bool(one == other)
    except Exception:  # such as arrays of numpy
        return False
