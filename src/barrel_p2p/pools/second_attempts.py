"""The call of a hedged method whose node has fallen silent is sent once more, to another instance.

The first attempt stays open, and the first answer counts. So a node that has only paused costs a further execution, but
neither time nor a failure. These are the hedged requests of Dean and Barroso ("The Tail at Scale", 2013), with silence
as their trigger.

The attempt that loses may still run after the caller's next call. So a method that is only idempotent isn't hedged: its
late write would undo a later one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextvars import Context, copy_context
from functools import partial
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from barrel_p2p.errors import CallTimeout, NodeDown, NoProc
from barrel_p2p.pools.instance import Instance
from barrel_p2p.pools.open_calls import OpenCalls, fail_attempt
from barrel_p2p.pools.picker import SILENT, Picker
from barrel_p2p.pools.retries import Retry, is_node_lost, is_unhandled
from barrel_p2p.process.call import Failure, NamedCall
from barrel_p2p.process.reasons import NOCONNECTION
from barrel_p2p.process.signals import Down
from barrel_p2p.support.tasks import start_task
from barrel_p2p.term.types import Atom, Pid


class SecondAttempt(Struct):
    """It is prepared with each first attempt, and has a task only once it has begun."""

    picker: Picker
    first: Instance
    missed: tuple[Pid, ...]
    context: Context  # of the caller
    task: asyncio.Task[Any] | None = None

    @property
    def loss(self) -> Failure:
        return Failure(Down(NOCONNECTION), self.first.pid, is_missed=False)

    def decides(self, call: NamedCall, failure: Failure) -> bool:
        """Whether its outcome is that of the call, now that the first attempt has brought no value."""
        assert self.task is not None
        if _has_answer(self.task) or is_node_lost(failure):
            return True
        return is_unhandled(call, failure) and not self.task.done()

    def cancel(self) -> None:
        if self.task is not None:
            self.task.cancel()
            self.task = None  # Its error may refer to the caller's frame.


class SecondAttempts:
    """The second attempts of this node's calls.

    ``make_call`` goes on with a call as a retry.
    """

    def __init__(
        self, open_calls: OpenCalls, make_call: Callable[[NamedCall, Retry], Coroutine[Any, Any, Any]]
    ) -> None:
        self._open_calls = open_calls
        self._make_call = make_call
        self._prepared: dict[NamedCall, SecondAttempt] = {}  # until the first attempt ends

    def prepare(self, call: NamedCall, picker: Picker, first: Instance, retry: Retry | None) -> SecondAttempt | None:
        """The first attempt begins. None: the call has used its retry."""
        if retry is not None and retry.loss is not None:
            return None
        missed = () if retry is None else retry.missed
        second = self._prepared[call] = SecondAttempt(picker, first, (*missed, first.pid), copy_context())
        return second

    def first_ended(self, call: NamedCall) -> None:
        del self._prepared[call]

    def begin_for(self, node: Atom) -> None:
        """Retry the calls that are open at a silent node."""
        for call, second in self._prepared.items():
            is_open = second.first.node == node and call.monitor is not None
            if is_open and second.task is None and call.time_left() != 0:
                self._begin(call, second)

    def _begin(self, call: NamedCall, second: SecondAttempt) -> None:
        """Without a responsive instance, the call keeps its retry."""
        target = second.picker.choose_after_loss(second.first.node, call.to._labels, second.missed, call.request)
        if target is None or target.rank >= SILENT or self._open_calls.silence.misses_pings(target.node):
            return
        loss = second.loss
        calling = self._make_call(replace(call, monitor=None), Retry(loss, second.missed, loss, target))
        call.doubtful_attempts += 1
        second.task = start_task(calling, context=second.context)
        second.task.add_done_callback(partial(self._second_ended, call))

    def _second_ended(self, call: NamedCall, task: asyncio.Task[Any]) -> None:
        if _has_answer(task) and call in self._prepared:
            fail_attempt(call)


def _has_answer(task: asyncio.Task[Any]) -> bool:
    """A refusal and the exception of a handler are answers too."""
    return task.done() and not task.cancelled() and not isinstance(task.exception(), (NodeDown, NoProc, CallTimeout))
