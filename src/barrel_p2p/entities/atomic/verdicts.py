"""Decides whether to retry a failed attempt of an atomic call. If not, builds the error that the program gets.

The callee stores the reply under the call's id, so that a retry has no second effect. It has little room for replies.
A call *pins* its reply until its timeout. If the caller is a *run* of a reminder, which is repeated after a crash, a
call with a given id *holds* its reply until that run has ended for good.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from barrel_p2p.entities.atomic import replies
from barrel_p2p.entities.atomic.outgoing import AtomicCall
from barrel_p2p.entities.atomic.wire import FULL, ID_REUSED, NOT_ATOMIC, RETRY, code_of
from barrel_p2p.errors import CallError, CallTimeout, NodeDown, NoProc, Overloaded, Refused, StateUnavailable
from barrel_p2p.process.names import ServerName
from barrel_p2p.process.reasons import KILLED, SHUTDOWN, STATE_UNAVAILABLE, TIMEOUT, is_signal, is_word
from barrel_p2p.servers.server_loop import REPLY_NOT_SENT
from barrel_p2p.term.types import Atom

NOT_RUNNING: Final = Atom("not_running")  # The reason of the calls that wait for an entity when their node stops.
#: A process has ended for one of these reasons. The last three come from the calls that its method has made.
_RETRY_AFTER: Final = (KILLED, SHUTDOWN, TIMEOUT, STATE_UNAVAILABLE, Atom("nodedown"))


class Verdict(Enum):
    """What follows a failed attempt."""

    RETRY = auto()
    RETRY_WITHOUT_HOLD = auto()
    """The callee is full, so the call drops its hold and only pins its reply. A run may make any number of calls with
    given ids, and they can't all be held. Only an id from ``idempotency_key()`` never drops its hold."""
    GIVE_UP = auto()
    """Raise an error that sums up all attempts."""
    RAISE = auto()
    """The attempt's own error tells the whole truth."""
    RAISE_IN_DOUBT = auto()
    """The attempt's own error says "not sent", which doesn't hold for an earlier attempt."""


def judge(call: AtomicCall, error: CallError, attempt: int, *, has_time: bool) -> Verdict:
    """Decide what follows a failed attempt."""
    if not _is_retryable(error):
        hides_earlier_attempt = error._unsent_because and not call.header.is_first
        return Verdict.RAISE_IN_DOUBT if hides_earlier_attempt else Verdict.RAISE
    if not has_time:
        is_only_timeout = attempt == 1 and isinstance(error, CallTimeout)
        return Verdict.RAISE if is_only_timeout else Verdict.GIVE_UP
    if code_of(error) != FULL:
        return Verdict.RETRY
    if _fills_callee_alone(call):
        return Verdict.GIVE_UP
    return Verdict.RETRY if call.has_idempotency_key else Verdict.RETRY_WITHOUT_HOLD


def is_turned_away(error: CallError) -> bool:
    """Whether an attempt has failed only because its callee is busy."""
    return isinstance(error, Overloaded) or code_of(error) == FULL


def _fills_callee_alone(call: AtomicCall) -> bool:
    """Whether the replies of a call's own run leave no room for it, so that waiting is in vain."""
    if call.run is None or call.hold is None or not call.has_idempotency_key:
        return False
    target = call.hold.kind, call.hold.row
    sizes = [size for hold, size in call.run.reply_bytes.items() if (hold.kind, hold.row) == target]
    return not replies.leave_room(sizes, call.header)


def _is_retryable(error: CallError) -> bool:
    """Whether a retry may have another outcome. A fault of the method itself would only happen again.

    ``Overloaded`` is a ``CallTimeout``, and ``StateUnavailable`` is retried by its reason.
    """
    if error.reason is NOT_RUNNING:
        return False
    if isinstance(error, Refused):
        return is_signal(error.reason, RETRY, 2)
    reason = error.reason
    while type(reason) is tuple and len(reason) == 2:
        reason = reason[0]  # A process that dies of a failed call ends with ``(reason, call)``.
    return isinstance(error, (CallTimeout, NodeDown, NoProc)) or (type(reason) is Atom and reason in _RETRY_AFTER)


def in_doubt(unsent: CallError) -> CallError:
    """The error of an attempt that was not sent, after one that was."""
    text = f"{unsent._unsent_because}. An earlier attempt of the call may have taken effect"
    return CallError(unsent.reason, text)


def final_error(call: AtomicCall) -> CallError:
    """Sum up all attempts. The last error may say "not sent", which need not hold for the earlier ones."""
    last = call.last_error or CallTimeout(TIMEOUT)
    what = f"no answer from {call.to!r} within {call.timeout:g} s"
    if isinstance(last, Refused):
        _, why = last.reason
    else:
        why = last._unsent_because or str(last)
    is_full = code_of(last) == FULL
    if is_full:
        what = f"{call.to!r} has no room for another reply"
        why = f"{why}. {replies.describe_limit(is_held=call.hold is not None)}"
    if not call.may_have_effect_in_run and (isinstance(last, Overloaded) or is_full):
        return Overloaded._unsent(TIMEOUT, what, why)
    text = f"{what}, and the call may have taken effect. Its last attempt: {why}"
    if call.was_rejected and not isinstance(last, Overloaded):  # A late retry may be admitted, and then time out.
        text += ". An earlier attempt was rejected, because the entity or its host is overloaded"
    if isinstance(last, (Refused, StateUnavailable)):
        return StateUnavailable(TIMEOUT, text)
    return CallTimeout(TIMEOUT, text)


def public_error(to: ServerName, refusal: Refused) -> CallError:
    """Hosts use refusals for some answers of their own. The program gets one only if its call has had no effect."""
    if is_word(refusal.reason, NOT_ATOMIC):
        text = f"{to!r} runs a version of its class in which the method is not atomic: update all its hosts"
        return CallError(NOT_ATOMIC, text)
    if code_of(refusal) == REPLY_NOT_SENT:
        return CallError(refusal.reason, refusal.reason)
    if code_of(refusal) == ID_REUSED:
        refusal.reason = ID_REUSED
    return refusal
