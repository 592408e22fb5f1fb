"""Lists the calls that have left a server's mailbox and have not begun. ``waiting.py`` decides which calls these are.

To the rest of the node, a held call is still in the mailbox. It counts towards its bound, and a stop waits for it.

Nobody works for a caller who has left. A caller monitors the server while it waits, so that monitor ends with its
timeout, its cancellation or its connection. A call is *abandoned* once that has happened, or its deadline has passed.
The loop checks that before it runs a call. But some calls may never get that far, and are dropped here:

- A method with a ``max_concurrency`` may never have room again. So its calls are dropped when their monitors end.
- Under overload, calls with too little time left are *late*: all others go first. So a late call may never get a turn,
  and ``drop_abandoned_in`` checks the oldest ones, whatever their method is.

Invariant: a call is in ``calls`` exactly while it is in its ``Place``. Only ``hold`` and ``release`` change that.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from barrel_p2p.process.accepted_calls import record_call
from barrel_p2p.process.call import reply_address
from barrel_p2p.servers.call_queue import NO_DEADLINE, Call, Deadline
from barrel_p2p.servers.callers import alias_of_call, forget_caller, has_left, on_leaving
from barrel_p2p.term.types import Reference

if TYPE_CHECKING:
    from barrel_p2p.servers.server_loop import ServerLoop


class Place(Protocol):
    """Where held calls wait in order: the ``CallQueue``, or ``Deferring``."""

    def add(self, call: Call) -> None: ...

    def remove(self, call: Call) -> None: ...

    def abandoned(self, is_awaited: Callable[[Call], bool]) -> list[Call]:
        """The late calls, from the oldest up to the first one that is still awaited."""


class HeldCalls:
    """The held calls of one server.

    Args:
        limited: The methods that have a ``max_concurrency``.
        deadlines: ``CallQueue.deadlines``. A call that ends here leaves no entry in it.

    Attributes:
        calls: In the order in which they were held.
    """

    __slots__ = ("_deadlines", "_limited", "_loop", "_places", "_process", "calls")

    def __init__(self, loop: ServerLoop, limited: Collection[str], deadlines: dict[Hashable, Deadline]) -> None:
        self._loop: Final = loop
        self._process: Final = loop.process
        self._limited: Final = limited
        self._deadlines: Final = deadlines
        self.calls: Final[dict[Hashable, Call]] = {}
        self._places: Final[dict[Hashable, Place]] = {}

    def hold(self, call: Call, place: Place) -> None:
        if call.key in self.calls:  # A hand-made call has used its alias twice.
            call.key = object()
        is_within_bound = self._process.count_waiting(call.message)
        if not is_within_bound:  # The process has turned the call away, as it would any other message.
            self._deadlines.pop(call.key, None)
            return
        self.calls[call.key] = call
        self._places[call.key] = place
        place.add(call)
        from_ = call.message[1]
        record_call(self._process.runtime, from_, reply_address(*from_))  # A node that stops waits for it.
        if call.method in self._limited and isinstance(call.key, Reference):
            on_leaving(self._process, call.key, partial(self._drop_held, call.key))

    def release(self, call: Call) -> None:
        """Undo ``hold``."""
        del self.calls[call.key]
        place = self._places.pop(call.key)
        place.remove(call)
        self._process.end_waiting(call.message)
        if isinstance(call.key, Reference):
            forget_caller(self._process, call.key)

    def take_out(self, alias: Reference) -> bool:
        """Remove a call from here or from the mailbox, because a pool moves it. False: it has begun."""
        process = self._process
        before = process.queued
        self._deadlines.pop(alias, None)
        if alias in self.calls:
            self.release(self.calls[alias])
        else:
            process.discard(lambda message: alias_of_call(message) == alias)
        was_waiting = process.queued < before
        process.release_senders()
        return was_waiting

    # --- callers who have left ----------------------------------------------------------------------------------------

    def drop_if_abandoned(self, call: Call) -> bool:
        """Check a call that has just left the mailbox, and record its deadline. Return whether it has been dropped.

        The loop does both itself for a method without a ``max_concurrency``.
        """
        if call.method not in self._limited:
            return False
        deadline = self._loop._take_deadline(call.message)
        if deadline is not None and isinstance(call.key, Reference):
            self._deadlines.setdefault(call.key, deadline)  # A call that was held before has one already.
        if self._is_awaited(call):
            return False
        self._drop(call)
        return True

    def drop_abandoned_in(self, place: Place) -> None:
        for call in place.abandoned(self._is_awaited):
            self._drop_held(call.key)

    def _is_awaited(self, call: Call) -> bool:
        is_expired = self._deadlines.get(call.key, NO_DEADLINE).at < self._process.runtime.loop.time()
        return not is_expired and not has_left(self._process, call.message[1])

    def _drop_held(self, key: Hashable) -> None:
        call = self.calls.get(key)
        if call is not None:  # It may have been chosen since its monitor ended.
            self.release(call)
            self._drop(call)
            self._process.release_senders()

    def _drop(self, call: Call) -> None:
        self._deadlines.pop(call.key, None)
        self._loop._count_dropped(call.method)
