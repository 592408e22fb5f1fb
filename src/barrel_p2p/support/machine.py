"""The shape of every state machine, and the loop that drives it.

An event goes into a state machine, and actions come out. Time and randomness are arguments. A machine has no socket,
disk or clock, so tests and the simulator run it exactly as a node does. A ``Driver`` performs the actions.

The machines of handshakes read and write bytes. Their shape is in ``net/byte_machine.py``.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Sequence
from math import ceil, inf
from time import get_clock_info
from typing import Any, ClassVar, Final, Generic, Protocol, TypeVar, cast, get_args, get_type_hints

from msgspec import Struct

from barrel_p2p.support.clock import Clock, Timers
from barrel_p2p.support.shown import Shown

log = logging.getLogger("barrel_p2p.node")

BEAT: Final = 2.0  # seconds; as often as a node renews its lease, which is its most frequent task
#: Seconds by which an event loop may run a callback too early: uvloop by a millisecond, and asyncio by one step of the
#: clock. On Windows before Python 3.13, that is 15.6 ms. It is added, so that no timer is early.
EARLY: Final = max(0.001, get_clock_info("monotonic").resolution)

EventT = TypeVar("EventT")
ActionT = TypeVar("ActionT")


def next_beat(at: float, period: float = BEAT) -> float:
    """Return the first time from ``at`` on at which periodic work is done: a multiple of ``period`` seconds.

    To wake costs an idle node more than the work that follows. So its periodic tasks wake it together. The monotonic
    clock is the same for all nodes of a host, so their messages cross and take fewer wakings. Other hosts count from
    another start. Linux rounds its own timers in the same way (``round_jiffies``).
    """
    return ceil(at / period) * period + EARLY


class StartTimer(Struct, frozen=True):
    """Send ``TimerFired(timer)`` at ``at``, in monotonic seconds. Replaces an earlier timer of that name.

    A ``relaxed`` timer may come up to ``BEAT`` seconds late, together with others: see ``next_beat``.
    """

    timer: Any
    at: float
    relaxed: bool = False


class StopTimer(Struct, frozen=True):
    """Stop a timer, if it runs."""

    timer: Any


class TimerFired(Struct, frozen=True):
    """The time of ``StartTimer`` has come."""

    timer: Any


class Machine(Protocol):
    """``handle(event, now=...)`` takes one event and returns actions, to be performed in their order.

    ``now`` is in monotonic seconds. A machine may need more arguments, such as the wall time.
    """

    @property
    def handle(self) -> Callable[..., Sequence[Any]]: ...


class TableMachine(Generic[EventT, ActionT]):
    """A machine with a method for each type of event. The methods add actions to ``_out``.

    A method whose name begins with ``_on_`` handles the type that its ``event`` is annotated with, as with
    ``functools.singledispatch``. That type may be a union.
    """

    _handlers: ClassVar[dict[type, Callable[[Any, Any], None]]] = {}

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        for name, method in list(vars(cls).items()):
            if name.startswith("_on_"):
                event = get_type_hints(method)["event"]
                cls._handlers = cls._handlers | dict.fromkeys(get_args(event) or [event], method)

    def __init__(self) -> None:
        self._out: list[ActionT] = []
        self._now = 0.0
        self._wakes: dict[str, float] = {}  # when the timers of ``_wake_at`` fire

    def handle(self, event: EventT, *, now: float) -> list[ActionT]:
        out: list[ActionT] = []
        self._out = out
        self._now = now
        self._handlers[type(event)](self, event)
        return out

    def _wake_at(self, timer: str, at: float, *, relaxed: bool = False) -> None:
        """Start a timer, unless it fires by then anyway. The handler of the timer removes it from ``_wakes``."""
        if at < self._wakes.get(timer, inf):
            self._wakes[timer] = at
            self._out.append(cast("ActionT", StartTimer(timer, at, relaxed)))


class Driver:
    """Passes events to one machine and performs its actions. Subclasses implement ``_perform``.

    An event that arises during an action waits until all actions are done. So the machine never gets an event before
    its last decision has taken effect.
    """

    _relaxes: ClassVar[bool] = True  # simulated nodes are on different hosts, so that their timers don't coincide

    def __init__(self, machine: Machine, clock: Clock) -> None:
        self._driven = machine
        self._clock = clock
        self._queued: deque[Any] = deque()
        self._busy = False
        self._stopped = False
        self._timers = Timers(clock)

    def tell(self, event: Any) -> None:
        """Handle an event. An exception of the machine reaches the caller, unless the event had to wait."""
        if self._stopped:
            return
        if self._busy:
            self._queued.append(event)
            return
        self._busy = True
        try:
            self._take(event)
            while self._queued:
                event = self._queued.popleft()
                try:
                    self._take(event)
                except Exception:
                    self._failed(event)
        finally:
            self._busy = False

    def tell_or_log(self, event: Any) -> None:
        """Handle an event that no user waits for. An error in one message must not end the process that got it."""
        try:
            self.tell(event)
        except Exception:
            self._failed(event)

    def stop(self) -> None:
        """Ignore all events from now on."""
        self._stopped = True
        self._timers.close()

    def _take(self, event: Any) -> None:
        for action in self._handle(event):
            try:
                if type(action) is StartTimer:
                    at = next_beat(action.at) if action.relaxed and self._relaxes else action.at + EARLY
                    self._timers.start_at(action.timer, at, self._timer_fired, action.timer)
                elif type(action) is StopTimer:
                    self._timers.cancel(action.timer)
                else:
                    self._perform(action)
            except Exception:  # the machine relies on the other actions
                self._failed(action)

    def _handle(self, event: Any) -> Sequence[Any]:
        return self._driven.handle(event, now=self._clock.now())

    def _perform(self, action: Any) -> None:
        raise NotImplementedError

    def _failed(self, what: Any) -> None:
        """Called while the exception of an event or action is handled."""
        log.exception("internal error: %s failed", Shown(what))

    def _timer_fired(self, name: Any) -> None:
        self.tell(TimerFired(name))
