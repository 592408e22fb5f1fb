"""The caller's side of an atomic call: it gives the call an id, and retries it until it knows the outcome.

The called entity, or *key*, stores the reply under that id, so that a retry gets the reply and doesn't take effect
again. An *external* id may be used again after its caller has ended. These terms say for how long the reply is stored:

- A *pin* keeps it for a time, ``pinned_s``, which outlasts all retries of the caller.
- A *ticket* stands for one caller, because several may share an external id. A caller that has its reply acknowledges
  its ticket (``acks``), and the key may then forget the reply before the pin ends.
- A *run* is the execution of an atomic method or a reminder that makes the call. After a crash, another process repeats
  the run with all its calls. So the run acknowledges their replies only when it has ended for good.
- A *hold* keeps the reply for such a run, however late that is repeated. The run's entity stores its holds, and
  releases them later (``holds``).
- A *guard* is the time for which a reply stays after that release. A replaced process may still be in the same run.
  Each attempt first checks that its process still owns its entity, and times out before the guard ends.

A call with the program's own id gives up its hold if its key is full (``RETRY_WITHOUT_HOLD``). Its reply is then
acknowledged at once, as outside a run.

Invariant: while an attempt of a call can still arrive, the key has the reply of any attempt that has taken effect. An
earlier attempt can't arrive after an acknowledgement: it was ahead in the same mailbox, or its process has lost its
claim.

Invariant: ``header.is_first`` is true only while no attempt can have taken effect, in this run or an earlier one.
"""

from __future__ import annotations

import logging
import re
from contextlib import suppress
from enum import Enum, auto
from itertools import count
from math import ceil, inf
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.atomic import replies, wire
from barrel_p2p.entities.atomic.acks import Acks
from barrel_p2p.entities.atomic.running import KEY_PREFIX, PinnedCall, Run, current_run
from barrel_p2p.entities.atomic.wire import NOT_ATOMIC, RETRY, CallHeader, digest
from barrel_p2p.entities.keys import Key, id_of
from barrel_p2p.entities.record.record import HOLD_S, Hold
from barrel_p2p.entities.request import ATOMIC
from barrel_p2p.errors import (
    CallError,
    CallTimeout,
    EncodeError,
    NodeDown,
    NoProc,
    Overloaded,
    Refused,
    StateUnavailable,
)
from barrel_p2p.process.call import GEN_CALL, gen_call
from barrel_p2p.process.names import ServerName
from barrel_p2p.process.reasons import KILLED, SHUTDOWN, STATE_UNAVAILABLE, TIMEOUT, is_signal, is_word
from barrel_p2p.servers.server_loop import REPLY_NOT_SENT
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.once_log import OnceLog
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.entities")

WITHOUT_TIMEOUT_S: Final = 3600.0  # How long a call without a timeout is retried.
MARGIN_S: Final = 10.0  # How long a reply stays after the timeout of its caller.
BACKOFF: Final = Backoff(0.02, 1.0)

NOT_RUNNING: Final = Atom("not_running")  # The reason of the calls that wait for an entity when their node stops.
#: A process has ended for one of these reasons. The last three come from the calls that its method has made.
_RETRY_AFTER: Final = (KILLED, SHUTDOWN, TIMEOUT, STATE_UNAVAILABLE, Atom("nodedown"))


class _Verdict(Enum):
    """What follows a failed attempt."""

    RETRY = auto()
    RETRY_WITHOUT_HOLD = auto()
    """The key is full. One run may make any number of calls with the program's own ids, so a pin must do for them."""
    GIVE_UP = auto()
    """Raise an error that sums up all attempts."""
    RAISE = auto()
    """The attempt's own error tells the whole truth."""
    RAISE_IN_DOUBT = auto()
    """The attempt's own error says "not sent", which doesn't hold for an earlier attempt."""


class _Call(Struct):
    """One call, with all its attempts.

    Attributes:
        given: The id that the program has chosen, or None.
        run: The run that would repeat this call.
        hold: It exists while the reply is to be held for that run.
        pinned_s: How long the reply is needed if it isn't held.
        last_error: That of the latest attempt that has failed.
        was_rejected: An attempt has raised ``Overloaded``.
        may_have_run: The method may have begun with an attempt, in this run or an earlier one.
        may_have_effect: An attempt of this run may have taken effect. A refused one has run, but has no effect.
    """

    to: ServerName
    request: Any
    names: tuple[str, ...]
    timeout: float
    given: Any
    header: CallHeader
    run: Run | None = None
    hold: Hold | None = None
    pinned_s: float = 0.0
    last_error: CallError | None = None
    was_rejected: bool = False
    may_have_run: bool = False
    may_have_effect: bool = False

    @property
    def retry_s(self) -> float:
        return WITHOUT_TIMEOUT_S if self.timeout == inf else max(self.timeout, 0)

    @property
    def ticket(self) -> bytes:
        return self.header.ticket or self.header.id

    def note_failure(self, error: CallError) -> None:
        self.last_error = error.with_traceback(None)
        self.was_rejected |= isinstance(error, Overloaded)
        if not (isinstance(error, Refused) or error._unsent_because):
            self.may_have_effect = True
            self.header.is_first = False


class AtomicCalls:
    """The atomic calls that one node makes."""

    def __init__(self, context: ServiceContext, acks: Acks) -> None:
        self._context = context
        self._runtime = context.runtime
        self._acks = acks
        self._prefix = context.rng.randbytes(wire.ID_BYTES - 6)
        self._numbers = count()
        self._once = OnceLog(log)

    async def call(
        self, to: ServerName, request: Any, names: tuple[str, ...], timeout: float | None, given: Any
    ) -> Any:
        if timeout is None:
            timeout = inf  # The router sees only calls that have a timeout.
        call = _Call(to, request, names, timeout, given, self._header(request, given))
        call.pinned_s = call.retry_s + MARGIN_S
        run = current_run()
        if run is not None:
            run.has_called = True
            if given is not None:  # Without an id, a second run would make a new call.
                self._join(call, run)
        try:
            return await self._make(call)
        except CallError as error:
            error._with_outcome(may_have_run=call.may_have_run)
            raise

    async def _make(self, call: _Call) -> Any:
        to = call.to
        try:
            reply = await self._retry(call)
        except Refused as refusal:
            self._answered(call, refusal.reason)  # The refusal may be stored.
            if is_word(refusal.reason, NOT_ATOMIC) and call.given is None and call.header.is_first:
                return await gen_call(GEN_CALL, to, call.request, call.timeout, self._runtime, call.names)
            raise _public_error(to, refusal) from None
        call.may_have_run = True
        self._answered(call, reply)
        if is_signal(reply, wire.STOPPED, 2):
            _, reason = reply
            raise CallError(reason, f"the call has taken effect, and {to!r} has stopped without a reply")
        return reply

    def _header(self, request: Any, given: Any) -> CallHeader:
        unique = self._prefix + next(self._numbers).to_bytes(6)
        if given is None:
            return CallHeader(unique)
        return CallHeader(
            wire.external_id(given), digest(request)[: wire.DIGEST_BYTES], is_external=True, ticket=unique
        )

    def _join(self, call: _Call, run: Run) -> None:
        """Make a call part of a run. Its ticket is the same whenever that run is repeated, and differs for others."""
        header = call.header
        call.run = run
        header.is_first = run.is_first
        call.may_have_run = not run.is_first
        is_derived = self._is_derived(call.given, run)
        if is_derived:
            header.id = digest((run.scope(), call.given))
            header.is_external = run.is_external
            call.pinned_s += max(run.pinned_until - self._context.now(), 0)
        if not header.is_external:
            header.ticket = b""
            return
        if is_derived or (_is_idempotency_key(call.given) and call.given in run.keys):
            # The id is unique to this run, so the ticket needs no id of the run. Stored holds depend on this formula.
            header.ticket = digest(((run.entity.kind, run.row()), header.id))
        else:
            header.ticket = digest((run.scope(), header.id))
        kind, key = call.to.name
        guard_s = min(ceil(call.retry_s + MARGIN_S), HOLD_S)
        call.hold = Hold(kind.encode().decode(), Key(key).row(), header.ticket, guard_s)
        run.holds[call.hold] = None

    def _is_derived(self, given: Any, run: Run) -> bool:
        """Whether an id contains ``self.request_id``. It is then unique only within that call, as in 0.3.0."""
        own = run.request_id
        if own is None or _is_idempotency_key(given):
            return False
        if not (given == own or (isinstance(given, tuple) and own in given)):
            return False
        text = "%s derives an id from self.request_id, which holds only within that call: use idempotency_key()"
        self._once.warning(text, run.entity.activity, cause=run.entity.kind)
        return True

    async def _retry(self, call: _Call) -> Any:
        context = self._context
        deadline = context.now() + call.retry_s
        for attempt in count(1):
            try:
                timeout = await self._timeout_for(call, attempt, deadline)
                if timeout is None:
                    break
                return await self._attempt(call, timeout)
            except CallError as error:
                call.may_have_run |= error.may_have_run
                pause = BACKOFF.nth(attempt) * context.rng.uniform(0.25, 0.5)
                verdict = _judge(call, error, attempt, has_time=context.now() + pause < deadline)
                if verdict is _Verdict.RAISE:
                    raise
                if verdict is _Verdict.RAISE_IN_DOUBT:
                    text = f"{error._unsent_because}. An earlier attempt of the call may have taken effect"
                    raise CallError(error.reason, text) from None
                call.note_failure(error)
            if verdict is _Verdict.GIVE_UP:
                break
            if verdict is _Verdict.RETRY_WITHOUT_HOLD:
                call.hold = None
            await context.sleep(pause)
        raise _gave_up(call)

    async def _timeout_for(self, call: _Call, attempt: int, deadline: float) -> float | None:
        """The timeout of an attempt. None if it must not be made, because the key may have forgotten the reply."""
        if call.run is not None:
            await self._check_claim(call.run, deadline, MARGIN_S / 2 if attempt == 1 else 0)
        elif attempt == 1:
            return call.timeout
        time_left = deadline - self._context.now()
        if time_left <= 0:  # This node has paused.
            return None
        return inf if call.timeout == inf else round(time_left, 3)

    async def _attempt(self, call: _Call, timeout: float) -> Any:
        header = call.header
        address = id_of(call.to.name)
        header.acknowledged = self._acks.to_carry(address, call.ticket)
        header.pinned_s = min(ceil(call.pinned_s), wire.MAX_PINNED_S)
        if call.run is not None:
            header.step = call.run.count_kept()
        if call.hold is not None:
            header.pinned_s = max(header.pinned_s, HOLD_S)
            header.step -= 1  # The step counts the run's other replies, but ``run.holds`` has this one too.
        request = ATOMIC, (wire.encode_header(header), call.given), call.request
        reply = await gen_call(GEN_CALL, call.to, request, timeout, self._runtime, call.names)
        self._acks.remove(address, header.acknowledged)
        return reply

    async def _check_claim(self, run: Run, deadline: float, max_age_s: float) -> None:
        try:
            async with self._context.timeout(deadline - self._context.now()):
                await run.entity.record(max_age_s=max_age_s)
        except TimeoutError as error:
            what = f"{run.entity.activity} can't reach its own store"
            raise StateUnavailable._unsent(TIMEOUT, what, str(error) or "it doesn't answer") from None

    def _answered(self, call: _Call, reply: Any) -> None:
        """Acknowledge a reply, or leave that to the run that may ask for it again."""
        size = 0
        with suppress(EncodeError):  # The reason of a refusal on this node may be any value.
            size = len(self._context.codec.encode(reply))
        run = call.run
        if run is not None and run.is_open and call.hold is not None:
            run.reply_bytes[call.hold] = size  # The run releases its holds when it has ended for good.
        elif run is not None and run.is_open and not call.header.is_external:
            run.pinned.append(PinnedCall(call.to, call.ticket, size))  # The run acknowledges these at its end.
        elif call.hold is None or (run is not None and run.is_stored):
            # No open run needs the reply. A run that has failed is repeated, so its hold stays.
            self._acks.add(call.to, call.ticket, size)


def _judge(call: _Call, error: CallError, attempt: int, *, has_time: bool) -> _Verdict:
    """Decide what follows a failed attempt."""
    if not _is_retryable(error):
        hides_earlier_attempt = error._unsent_because and not call.header.is_first
        return _Verdict.RAISE_IN_DOUBT if hides_earlier_attempt else _Verdict.RAISE
    if not has_time:
        is_only_timeout = attempt == 1 and isinstance(error, CallTimeout)
        return _Verdict.RAISE if is_only_timeout else _Verdict.GIVE_UP
    if error.reason != (RETRY, wire.FULL):
        return _Verdict.RETRY
    if _fills_key_alone(call):
        return _Verdict.GIVE_UP
    return _Verdict.RETRY if _is_idempotency_key(call.given) else _Verdict.RETRY_WITHOUT_HOLD


def _fills_key_alone(call: _Call) -> bool:
    """Whether the replies of a call's own run leave no room for it, so that waiting is in vain."""
    run = call.run
    if run is None:
        return False
    if call.hold is not None and _is_idempotency_key(call.given):
        target = call.hold.kind, call.hold.row
        sizes = [size for hold, size in run.reply_bytes.items() if (hold.kind, hold.row) == target]
    elif not call.header.is_external:
        sizes = [each.reply_bytes for each in run.pinned if id_of(each.to.name) == id_of(call.to.name)]
    else:
        return False
    return not replies.leave_room(sizes, call.header)


def _is_idempotency_key(given: Any) -> bool:
    return isinstance(given, str) and given.startswith(KEY_PREFIX)


def _is_retryable(error: CallError) -> bool:
    """Whether a retry may have another outcome. A fault of the method itself would only happen again."""
    if isinstance(error, Refused) or error.reason is NOT_RUNNING:
        return is_signal(error.reason, RETRY, 2)
    reason = error.reason
    while type(reason) is tuple and len(reason) == 2:
        reason = reason[0]
    return isinstance(error, (CallTimeout, NodeDown, NoProc)) or (type(reason) is Atom and reason in _RETRY_AFTER)


def _gave_up(call: _Call) -> CallError:
    """The last error may say "not sent", which need not hold for the earlier attempts."""
    last = call.last_error or CallTimeout(TIMEOUT)
    what = f"no answer from {call.to!r} within {call.timeout:g} s"
    if isinstance(last, Refused):
        _, why = last.reason
    else:
        why = last._unsent_because or str(last)
    is_full = why == wire.FULL
    if is_full:
        what = f"{call.to!r} has no room for another reply"
        why = f"{why}. {replies.describe_limit(is_held=call.hold is not None)}"
    if not call.may_have_effect and (isinstance(last, Overloaded) or is_full):
        return Overloaded._unsent(TIMEOUT, what, why)
    text = f"{what}, and the call may have taken effect. Its last attempt: {why}"
    if call.was_rejected and not isinstance(last, Overloaded):  # A late retry may be admitted, and then time out.
        text += ". An earlier attempt was rejected, because the entity or its host is overloaded"
    if isinstance(last, (Refused, StateUnavailable)):
        return StateUnavailable(TIMEOUT, text)
    return CallTimeout(TIMEOUT, text)


def _public_error(to: ServerName, refusal: Refused) -> CallError:
    """Hosts use refusals for some answers of their own. The program gets one only if its call has had no effect."""
    reason = refusal.reason
    if is_word(reason, NOT_ATOMIC):
        text = f"{to!r} runs a version of its class in which the method is not atomic: update all its hosts"
        return CallError(NOT_ATOMIC, text)
    if type(reason) is str and reason.startswith(REPLY_NOT_SENT):
        return CallError(reason, reason)
    if type(reason) is str and re.fullmatch(wire.ID_REUSED.format(".+", ".{1,200}"), reason):
        refusal.reason = "request_id_reused"
    return refusal
