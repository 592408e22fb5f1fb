"""Keeps the timers of an entity when its process moves to another host, or stops because it is idle.

In OTP, a timer that ``send_after`` aims at a process ends with that process. But an entity lives longer than any of its
processes, so the timers that it has set for itself are passed on:

1. ``OwnTimers`` tracks these timers while the process runs.
2. When the process ends in order, each timer becomes a ``PendingTimer``: the remaining time, and the message.
3. ``PendingTimers``, on the host that owns the key, keeps them until the next process has started. That process
   *adopts* them. If a timer is due before then, the host starts the process.

Timers are in memory only, so a crash of the process or of its host loses them.

Three rules deal with ``init``, which runs again in each new process:

- **No duplicates.** If ``init`` starts a periodic timer, each move would add another one. So an adopted timer replaces
  a timer that the new ``init`` has set with an equal message.
- **Periodic timers don't keep an idle entity alive.** A *background* timer is one that was set by ``init``, or by the
  handler of another background timer. It survives a move, but is dropped when the process stops as idle. Otherwise
  every key that was ever called would be started again and again.
- **Deadlines still fire.** As an exception to the last rule, a timer that ``init`` itself has set *survives idleness*.
  This doesn't hold if a due timer has started the process. Otherwise two such timers would start the entity in turns,
  and each ``init`` would set the other timer again.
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


class PendingTimer(Struct, frozen=True):
    """A timer between two processes of its entity.

    Attributes:
        seconds: The time until it is due.
        may_be_background: Messages between hosts don't carry this flag, so it is true for any timer from another host.
    """

    seconds: float
    message: Any
    may_be_background: bool = True
    survives_idleness: bool = False


class _Role(Struct, gc=False):
    """What a process remembers of a timer that ``init`` has set, or that it has adopted, even after it has fired."""

    is_of_init: bool = False  # It was running when ``init`` returned.
    is_replaced: bool = False  # An adopted timer has taken its place.
    survives_idleness: bool = False


class OwnTimers(dict[Timer, None]):
    """The running timers that one process has set for itself. Each ``Timer`` adds and removes itself.

    Attributes:
        background: The background timers that run, or whose messages wait in the mailbox.
        is_in_background: The process runs ``init``, or handles a background timer. So its new timers are background
            timers.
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
        """Remember the timers of ``init``. ``is_woken`` says that a due timer has started the process."""
        self._roles = {timer: _Role(is_of_init=True) for timer in self}
        if not is_woken:
            for timer in self.background:
                self._roles.setdefault(timer, _Role()).survives_idleness = True

    def will_handle(self, message: Any) -> None:
        """Call this before each message. The handler of a background timer sets further background timers."""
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

    def adopt(self, pending: PendingTimer) -> None:
        """Start a timer of a former process. It replaces an equal timer of ``init``, unless that one has fired."""
        duplicate = self._duplicate_of(pending)
        if duplicate is not None:
            self._roles[duplicate].is_replaced = True
            if duplicate.cancel() is None:  # It has fired, so the message must not come again.
                return
        timer = Timer(self._process.runtime, pending.seconds, self._process.pid, pending.message, self._process.pid)
        self._remove_background(timer)  # It was added if this code runs in the context of ``init``.
        if pending.survives_idleness or (duplicate is not None and pending.may_be_background):
            self._roles[timer] = _Role(survives_idleness=True)
            self._add_background(timer)

    def _duplicate_of(self, pending: PendingTimer) -> Timer | None:
        for timer, role in self._roles.items():
            if role.is_of_init and not role.is_replaced and _equal(timer.message, pending.message):
                return timer
        return None

    def _survives_idleness(self, timer: Timer) -> bool:
        return timer in self._roles and self._roles[timer].survives_idleness

    def cancel_all(self) -> list[PendingTimer]:
        """Cancel the running timers, because the process ends. Return them with their remaining times."""
        self._process.runtime.own_timers.pop(self._process.pid, None)
        background = set(self.background)
        pending = []
        for timer in list(self):
            seconds = timer.cancel()
            if seconds is not None:
                pending.append(
                    PendingTimer(seconds, timer.message, timer in background, self._survives_idleness(timer))
                )
        return pending

    def take_unread(self, unread: list[Any]) -> list[PendingTimer]:
        """Remove the messages of background timers and of timers of ``init``, and return them as timers that are due.

        The rules for timers then apply to them. As plain messages, they would be duplicated by the next ``init``, and
        would start an idle entity again.
        """
        pending = []
        others = []
        of_init = [timer for timer, role in self._roles.items() if role.is_of_init]
        for message in unread:
            fired = (timer for timer in self.background if timer.has_fired and self._survives_idleness(timer))
            survives_idleness = any(_equal(timer.message, message) for timer in fired)
            is_background = self._take_fired(message)
            if is_background or any(_equal(timer.message, message) for timer in of_init):
                pending.append(PendingTimer(0.0, message, is_background, survives_idleness))
            else:
                others.append(message)
        unread[:] = others
        return pending


class _Waiting(Struct):
    due_at: float
    timer: PendingTimer


class _Kept(Struct):
    """The pending timers of one key. ``first`` is the earliest time at which one of them is due."""

    key: Key
    timers: list[_Waiting] = field(default_factory=list)
    first: float = float("inf")
    size: int = 0
    is_due: bool = False


class PendingTimers:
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

    def leave(self, key: Key, timers: Iterable[PendingTimer]) -> None:
        """Take the timers of a process that has ended. They go to the owner of the key if it is connected."""
        for timer in timers:
            if not self._send_to_owner(key, timer.seconds, timer.message):
                self._keep(key, timer)

    def heard(self, key: Key, ms: int, message: Any) -> None:
        """Take a timer that another host has sent."""
        timer = PendingTimer(min(max(ms, 0), MAX_MS) / 1000, message)
        own = self._running(key)
        if own is not None:
            own.adopt(timer)
        elif self._views.leaves:
            self.leave(key, [timer])
        else:  # Also if another host seems to own the key. Hosts that disagree would pass the timer back and forth.
            self._keep(key, timer)

    def started(self, key: Key, own: OwnTimers) -> None:
        """Let a process whose ``init`` has returned adopt the timers of its key."""
        own.init_done(is_woken=key.id in self._kept and self._kept[key.id].is_due)
        for timer in self._take(key):
            own.adopt(timer)

    def not_started(self, key: Key) -> None:
        """The start of a process has failed. Its due timers are lost, and the others keep waiting."""
        for timer in self._take(key):
            if timer.seconds > 0:
                self._keep(key, timer)
            else:
                self._lose(key, "the entity did not start", timer.message)

    def follow_owners(self, *, in_slices: bool = False) -> None:
        """Send away the timers of keys that other hosts own."""
        self._follow(list(reversed(self._kept.values())), SLICE if in_slices else len(self._kept))

    def _follow(self, remaining: list[_Kept], count: int) -> None:
        for _ in range(min(count, len(remaining))):
            key = remaining.pop().key
            if self._views.owner(key.part) != self._context.name:
                self.leave(key, self._take(key))
        if remaining:
            self._alarms.start(self, EARLY, self._follow, remaining, count)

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

    def _keep(self, key: Key, timer: PendingTimer) -> None:
        try:
            size = TIMER_BYTES + weigh((key.term, timer.message))
        except EncodeError:  # A message that stays on this node need not be encodable.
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

    def _take(self, key: Key) -> list[PendingTimer]:
        kept = self._kept.pop(key.id, None)
        if kept is None:
            return []
        self._alarms.cancel(key.id)
        self._bytes -= kept.size
        now = self._context.calendar.now()
        return [structs.replace(each.timer, seconds=max(0.0, each.due_at - now)) for each in kept.timers]

    def _due(self, key: Key, retry_s: float = RETRY.first) -> None:
        """Start the process of a key whose timer is due. If another host owns the key, send the message there."""
        if self._views.owner(key.part) in (self._context.name, None):
            self._alarms.start(key.id, retry_s, self._due, key, RETRY.after(retry_s))
            self._kept[key.id].is_due = True
            self._start(key)
            return
        for timer in self._take(key):  # The owner is not connected, or has just changed.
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
