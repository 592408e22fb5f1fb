"""Decides in which order the waiting calls of one server begin. It knows neither a clock nor the network.

The calls of a method begin in the order of their arrival, as far as its ``max_concurrency`` allows. Under overload that
order serves nobody: each call begins just before its deadline, and ends just after it. So once a handler has missed its
deadline, calls with too little time left are *late*. They go last and newest first, until the queue is empty.

No call is rejected, so a wrong estimate only changes the order. A call without a known deadline is never late.
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Callable, Collection, Hashable, Mapping
from math import inf
from typing import Any, Final

from msgspec import Struct, field

REPLY_S: Final = 0.02  # The time that a reply may need to reach its caller.
#: A call needs this multiple of the time of the handler that has missed its deadline. Handlers vary, and a blocked
#: event loop learns a deadline up to one handler late.
SAFETY_FACTOR: Final = 2


class Call(Struct):
    """``method`` is empty for the calls of ``handle_call``."""

    key: Hashable
    method: str
    message: Any


class Run(Struct, frozen=True):
    """A call that has begun."""

    method: str
    began: float
    deadline: float


class _MethodQueue(Struct):
    """The calls of one method."""

    limit: float = inf
    running: int = 0
    needed_s: float = -inf  # A call with less time left is late.
    timely: OrderedDict[Hashable, Call] = field(default_factory=OrderedDict)
    late: OrderedDict[Hashable, Call] = field(default_factory=OrderedDict)


class CallQueue:
    """A server asks ``may_begin`` for each call, and otherwise uses ``add``. ``next_call`` says whose turn it is.

    The server reports each handler with ``begin`` and ``end``.

    Attributes:
        deadlines: Of calls that have not begun. Such a call may still be in the mailbox.
        calls: The calls that wait here, oldest first.
    """

    __slots__ = ("_queues", "calls", "deadlines")

    def __init__(self, limits: Mapping[str, int]) -> None:
        self._queues: Final = defaultdict(
            _MethodQueue, {method: _MethodQueue(limit) for method, limit in limits.items()}
        )
        self.deadlines: Final[dict[Hashable, float]] = {}
        self.calls: Final[dict[Hashable, Call]] = {}

    def has_room(self, method: str) -> bool:
        queue = self._queues[method]
        return queue.running < queue.limit and not queue.timely

    def may_begin(self, call: Call, now: float) -> bool:
        return self.has_room(call.method) and not self._is_late(call, now)

    def add(self, call: Call) -> None:
        """The key of the call must not be in ``calls``."""
        self.calls[call.key] = call
        self._queues[call.method].timely[call.key] = call

    def remove(self, call: Call) -> None:
        del self.calls[call.key]
        queue = self._queues[call.method]
        queue.timely.pop(call.key, None)
        queue.late.pop(call.key, None)

    def next_call(self, now: float, *, has_mail: bool, paused: Collection[str] = ()) -> Call | None:
        """The call whose turn it is.

        ``has_mail``: the mailbox has messages, which go before late calls. The methods in ``paused`` get no turn.
        """
        last_choice = None
        for method, queue in self._queues.items():
            if queue.running >= queue.limit or method in paused:
                continue
            while queue.timely:
                call = next(iter(queue.timely.values()))
                if not self._is_late(call, now):
                    return call
                queue.late[call.key] = queue.timely.pop(call.key)
            if has_mail:
                continue
            if queue.late:
                last_choice = next(reversed(queue.late.values()))
            else:
                queue.needed_s = -inf
        return last_choice

    def abandoned(self, is_awaited: Callable[[Call], bool]) -> list[Call]:
        """The oldest late calls, as far as their callers have left. Under steady overload their turn never comes."""
        calls = []
        for queue in self._queues.values():
            for call in queue.late.values():
                if is_awaited(call):
                    break
                calls.append(call)
        return calls

    def begin(self, call: Call, now: float) -> Run:
        self._queues[call.method].running += 1
        return Run(call.method, now, self.deadlines.pop(call.key, inf))

    def end(self, run: Run, now: float) -> None:
        queue = self._queues[run.method]
        queue.running -= 1
        if now + REPLY_S > run.deadline:
            queue.needed_s = SAFETY_FACTOR * (now + REPLY_S - run.began)

    def _is_late(self, call: Call, now: float) -> bool:
        return self.deadlines.get(call.key, inf) - now < self._queues[call.method].needed_s
