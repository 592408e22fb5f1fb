"""Decides whether a request that has failed is retried on another instance. If not, builds the caller's error."""

from __future__ import annotations

from msgspec import Struct

from barrel_p2p.errors import CallError, CallTimeout, Overloaded, Refused
from barrel_p2p.pools.instance import Instance
from barrel_p2p.process.call import Failure, NamedCall, unreached
from barrel_p2p.process.call_advice import IN_A_POOL, LONGER_TIMEOUT, crash_text
from barrel_p2p.process.deadlines import EXPIRED
from barrel_p2p.process.reasons import NOCONNECTION, TIMEOUT
from barrel_p2p.process.signals import Down
from barrel_p2p.term.types import Atom, Pid


class Retry(Struct, frozen=True):
    """A request that goes to another instance. It has certainly not been handled, or it is idempotent."""

    failure: Failure
    missed: tuple[Pid, ...]  # The instances that can't handle it.
    loss: Failure | None  # of the one attempt that may have been handled
    target: Instance | None = None  # The instance that was chosen for it.


def next_try(
    call: NamedCall, instance: Instance, failure: Failure, last: Retry | None, target: Instance | None
) -> Retry:
    """Raise the error of a call, unless its request may go to another instance and there is time left."""
    was_unhandled = is_unhandled(call, failure)
    call.monitor = None
    missed = () if last is None else last.missed
    loss = None if last is None else last.loss
    has_time = call.time_left() != 0
    if failure.is_missed and target is not None:
        if not has_time:
            raise timed_out(call, instance.node)
        return Retry(failure, missed, loss, target)
    if was_unhandled and has_time:
        return Retry(failure, (*missed, instance.pid), loss)
    # Only once, because the request may be what kills its workers.
    if call.to.is_idempotent and loss is None and is_node_lost(failure) and has_time:
        return Retry(failure, (*missed, instance.pid), loss=failure)
    raise _error(call, failure, instance.node)


def is_unhandled(call: NamedCall, failure: Failure) -> bool:
    """Whether no handler has seen the latest attempt: its instance has given it up, or lacks the method."""
    assert call.monitor is not None
    # The text of a refusal proves nothing, because a handler may pass on the refusal of another server.
    return failure.is_missed or (isinstance(failure.answer, Refused) and call.monitor.missed)


def is_node_lost(failure: Failure) -> bool:
    answer = failure.answer
    return type(answer) is Down and type(answer.reason) is Atom and answer.reason == NOCONNECTION


def _no_answer(call: NamedCall, node: Atom) -> str:
    return f"no answer from {call.to!r} on {node} within {call.timeout} s"


def timed_out(call: NamedCall, node: Atom) -> CallTimeout:
    advice = unreached(call.runtime, node) or LONGER_TIMEOUT
    return CallTimeout(TIMEOUT, f"{_no_answer(call, node)}. {advice}", call=call.location())


def held_up(call: NamedCall, node: Atom) -> CallTimeout:
    """A call has timed out at a busy connection. ``Overloaded`` promises that no attempt has run."""
    if call.may_have_run:
        return timed_out(call, node)
    why = "the connection is busy. Send less at once, or check that node"
    return Overloaded._unsent(TIMEOUT, _no_answer(call, node), why, call=call.location())


def _error(call: NamedCall, failure: Failure, node: Atom) -> CallError:
    """The error names the instance. It doesn't say that the server has ended, because it may go on."""
    if failure.answer is EXPIRED:
        return timed_out(call, node)
    error = call.error(failure)
    if type(error) is CallError:
        text = f"{call.to!r} failed on {node}: {crash_text(error.reason, IN_A_POOL)}"
        return CallError(error.reason, text, call=error.call)
    return error
