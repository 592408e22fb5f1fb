"""Messages that are sent later: ``send_after`` and ``cancel_timer``."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

from barrel_p2p.errors import NoProc
from barrel_p2p.process.current import current, current_process
from barrel_p2p.process.process import RUNNING, Process
from barrel_p2p.process.threads import loop_only
from barrel_p2p.support.clock import Timer as Handle
from barrel_p2p.term.types import Pid

if TYPE_CHECKING:
    from barrel_p2p.process.runtime import Runtime


@loop_only("_runtime")
class Timer:
    """A message that ``send_after`` will send."""

    __slots__ = ("_due", "_entity_timers", "_handle", "_receiver", "_runtime", "has_fired", "message")

    def __init__(self, runtime: Runtime, seconds: float, to: Any, message: Any, setter: Pid | None = None) -> None:
        self._runtime = runtime
        self.message = message
        """The message that the timer sends."""
        self.has_fired = False
        """Whether the timer has expired and sent its message."""
        # The timers that an entity sets for itself follow it to other nodes, so they run on the wall clock.
        self._entity_timers = runtime.own_timers.get(to) if type(to) is Pid and to == setter else None
        self._due = self._now() + seconds
        self._handle: Handle | None = None
        self._receiver: Process | None = None
        if self._entity_timers is None:
            if type(to) is Pid and to.node == runtime.name and not self._attach_to(to):
                return
            self._handle = runtime.loop.call_later(seconds, self._fire, to)
        else:
            self._handle = runtime.calendar.call_at(self._due, self._fire, to)
            self._entity_timers[self] = None
        runtime.timers[self._handle] = None

    def _attach_to(self, pid: Pid) -> bool:
        """Let the timer end with a process of this node. The result is false if that process has ended already."""
        receiver = self._runtime.find(pid)
        if receiver is None:
            return False
        if receiver.timers is None:
            receiver.timers = {}
        receiver.timers[self] = None
        self._receiver = receiver
        return True

    def _now(self) -> float:
        return self._runtime.loop.time() if self._entity_timers is None else self._runtime.calendar.now()

    def _fire(self, to: Any) -> None:
        self.has_fired = True
        self._forget()
        receiver = self._local_receiver(to)
        if receiver is not None:
            receiver.record_timer(self.message)
        with suppress(NoProc):  # a name that is gone is ignored like a dead pid
            self._runtime.send(None, to, self.message)

    def _local_receiver(self, to: Any) -> Process | None:
        if type(to) is Pid:
            return self._runtime.find(to)
        return self._runtime.find_name(to) if isinstance(to, str) else None

    def _forget(self) -> None:
        if self._handle is not None:
            self._runtime.timers.pop(self._handle, None)
            self._handle = None
        if self._entity_timers is not None:
            self._entity_timers.pop(self, None)
            self._entity_timers = None  # They may still refer to this timer, which would be a cycle.
        if self._receiver is not None and self._receiver.timers:
            self._receiver.timers.pop(self, None)
        self._receiver = None

    def _has_receiver_ended(self) -> bool:
        """For others, a process ends with its exit signal, as ``is_alive`` says. Its cleanup still sees its timers."""
        receiver = self._receiver
        return receiver is not None and receiver.status != RUNNING and receiver is not current.get()

    def cancel(self) -> float | None:
        """Don't send the message. The result is as for ``cancel_timer``."""
        handle = self._handle
        if handle is None or handle not in self._runtime.timers:  # a node that stops cancels all
            return None
        left = None if self._has_receiver_ended() else max(0.0, self._due - self._now())
        handle.cancel()
        self._forget()
        return left


def send_after(seconds: float, to: Any, message: Any) -> Timer:
    """Send a message after some time.

    >>> timer = send_after(1.5, self_pid(), "tick")

    Args:
        seconds: the delay.
        to: as for ``send``. A timer for a pid of this node ends with that process. For any other receiver that is
            gone by then, the message is dropped. The timers that an entity sets for its own pid follow it to its next
            process.
        message: any value.

    Returns:
        The timer, for ``cancel_timer``.
    """
    if not isinstance(seconds, (int, float)):
        raise TypeError(f"send_after(seconds, to, message) begins with a number, not with {seconds!r}")
    process = current_process()
    return Timer(process.runtime, seconds, to, message, process.pid)


def cancel_timer(timer: Timer) -> float | None:
    """Cancel a timer of ``send_after``.

    >>> cancel_timer(timer)
    1.2

    Returns:
        The seconds that were left. ``None`` if the message was sent, the timer was cancelled, or its process has ended.
    """
    return timer.cancel()
