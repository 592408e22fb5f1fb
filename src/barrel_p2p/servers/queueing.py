"""Knows whether a method has room for a call. ``waiting.py`` holds a call without room, and ``CallQueue`` orders those.

A method lacks room for one of two reasons:

- It is *limited*, which means that it has a ``max_concurrency``, and that many of its calls run.
- It is concurrent, and the server is *full*: it runs as many tasks as it can.

Invariant: each ``queue.begin`` has one ``queue.end``: in ``end_handler``, or when the call's task ends.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from barrel_p2p.process.call import is_one_way
from barrel_p2p.servers.call_queue import Call, CallQueue, Run
from barrel_p2p.servers.methods import concurrent_in, limits_of

if TYPE_CHECKING:
    from barrel_p2p.servers.server_loop import ServerLoop


class Queueing:
    """Counts the running calls of one server.

    Attributes:
        limits: The ``max_concurrency`` of each limited method.
        may_lack_room: The loop sets it for good if a method is limited, or when the server is full for the first time.
    """

    __slots__ = ("_loop", "_now", "_run", "limits", "may_lack_room", "queue")

    def __init__(self, loop: ServerLoop) -> None:
        self._loop: Final = loop
        self._now: Final = loop.process.runtime.loop.time
        self.limits: Final = limits_of(type(loop.server))
        self.queue: Final = CallQueue(self.limits)
        self.may_lack_room = False
        self._run: Run | None = None  # The call that the loop itself handles.

    def has_room(self, method: str) -> bool:
        return self.queue.is_below_limit(method) and method not in self._methods_of_full_server()

    def must_wait(self, call: Call) -> bool:
        """A call waits if its method lacks room, and also behind the queued calls of that method."""
        if call.method in self._methods_of_full_server():
            _, tag = call.message[1]
            if is_one_way(tag):
                return True  # Nobody would retry a cast that was refused.
            if call.method not in self.limits:
                return False  # Its class has asked for no queue. So the loop gets the call, and refuses it.
        return not self.queue.may_begin(call)

    def next_call(self) -> Call | None:
        """The queued call whose turn it is.

        A full server pauses all concurrent methods. A loop that is about to end pauses those that it won't finish.
        """
        paused = self._methods_of_full_server() or self._loop._paused_methods()
        return self.queue.next_call(has_mail=bool(self._loop.process.mailbox), paused=paused)

    def begin(self, call: Call) -> Run:
        self._run = self.queue.begin(call, self._now())
        return self._run

    def end_handler(self) -> None:
        """The loop has handled its message. If that was a call, it has ended, unless ``end_with`` has taken it."""
        if self._run is not None:
            self.queue.end(self._run, self._now())
            self._run = None

    def end_with(self, task: asyncio.Task[Any], then: Callable[[], None]) -> None:
        """The call that has just begun counts until ``task`` has ended."""
        assert self._run is not None
        task.add_done_callback(partial(self._task_ended, self._run, then))
        self._run = None

    def _task_ended(self, run: Run, then: Callable[[], None], task: asyncio.Task[Any]) -> None:
        self.queue.end(run, self._now())
        then()

    def _methods_of_full_server(self) -> Collection[str]:
        """All concurrent methods while the server is full, and otherwise none."""
        methods = self._loop.methods
        return concurrent_in(type(self._loop.server)) if methods is not None and methods.is_full else ()
