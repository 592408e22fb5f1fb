"""Makes atomic calls: gives each an id, retries it until it knows the outcome, and acknowledges its reply.

Read ``outgoing.py`` first, which defines run, pin, hold, guard and ticket. ``verdicts.py`` judges failed attempts.

Invariant: while an attempt of a call can still arrive, the callee has the reply of any attempt that has taken effect.
So no call takes effect twice. This assumes that an attempt arrives within ``MARGIN_S`` of the call's deadline, or
never. A callee forgets a reply in three ways, and a rule keeps attempts from coming after each:

1. The pin ends. No attempt begins after the deadline, and the pin lasts ``MARGIN_S`` longer.
2. The reply is acknowledged. The earlier attempts of this process were ahead of the answered one in the mailbox.
3. The guard of a released hold ends. Only a replaced process could still make the call. So such a call first checks
   that its process still owns its entity. The guard outlasts the call's retries, up to a day. A retry checks again,
   unless the callee was only too busy to look at the call. A queue of callers would otherwise flood the store.

There is one exception. A call may drop its hold at a full callee. It is then safe from a repeated run only for the
day for which any external id is remembered. A call with an ``idempotency_key`` keeps its hold.
"""

from __future__ import annotations

from itertools import count
from math import ceil, inf
from typing import Any, Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.atomic import wire
from barrel_p2p.entities.atomic.acks import Acks
from barrel_p2p.entities.atomic.outgoing import MARGIN_S, WITHOUT_TIMEOUT_S, AtomicCall
from barrel_p2p.entities.atomic.running import Run, current_run
from barrel_p2p.entities.atomic.verdicts import Verdict, final_error, in_doubt, is_turned_away, judge, public_error
from barrel_p2p.entities.atomic.wire import NOT_ATOMIC, CallHeader, digest
from barrel_p2p.entities.keys import id_of
from barrel_p2p.entities.record.record import HOLD_S
from barrel_p2p.entities.request import ATOMIC
from barrel_p2p.errors import CallError, EncodeError, Refused, StateUnavailable
from barrel_p2p.process.call import GEN_CALL, gen_call
from barrel_p2p.process.names import ServerName
from barrel_p2p.process.reasons import TIMEOUT, is_signal, is_word
from barrel_p2p.support.backoff import Backoff

BACKOFF: Final = Backoff(0.02, 1.0)


class AtomicCalls:
    """The atomic calls that one node makes."""

    def __init__(self, context: ServiceContext, acks: Acks) -> None:
        self._context = context
        self._runtime = context.runtime
        self._acks = acks
        self._prefix = context.rng.randbytes(wire.ID_BYTES - 6)
        self._numbers = count()

    async def call(
        self, to: ServerName, request: Any, names: tuple[str, ...], timeout: float | None, given_id: Any
    ) -> Any:
        if timeout is None:
            timeout = inf  # A call with None would bypass the router of entities.
        run = current_run()
        if run is not None and run.reminder is None:
            raise TypeError(
                f"an atomic method of {run.entity.activity} can't call an atomic method of {to!r}, because that call "
                "would stay in effect if its own failed. Use an outbox: `await self.remind_after(idempotency_key(), 0, "
                "payload=...)` here, and the call with `request_id=idempotency_key()` in handle_reminder"
            )
        call = AtomicCall(to, id_of(to.name), request, names, timeout, given_id, self._header(request, given_id))
        if run is not None and given_id is not None:  # Without an id, a second run would make a new call.
            if run.entity.freeze is not None:  # A backup could have this step, and lack the step before it.
                await run.entity.freeze.wait()
            call.join(run)
        try:
            return await self._make(call)
        except CallError as error:
            error._with_outcome(may_have_run=call.may_have_run)
            raise

    async def _make(self, call: AtomicCall) -> Any:
        """Return the reply of the program's method, or raise the error that the program gets."""
        to = call.to
        try:
            reply = await self._retry(call)
        except Refused as refusal:
            self._answered(call, refusal.reason)  # The refusal may be stored.
            may_be_plain = call.given_id is None and call.header.is_first
            if is_word(refusal.reason, NOT_ATOMIC) and may_be_plain:  # The host runs an older version of the class.
                return await gen_call(GEN_CALL, to, call.request, call.timeout, self._runtime, call.names)
            raise public_error(to, refusal) from None
        call.may_have_run = True
        self._answered(call, reply)
        if is_signal(reply, wire.STOPPED, 2):
            _, reason = reply
            raise CallError(reason, f"the call has taken effect, and {to!r} has stopped without a reply")
        return reply

    def _header(self, request: Any, given_id: Any) -> CallHeader:
        unique = self._prefix + next(self._numbers).to_bytes(6)
        if given_id is None:
            return CallHeader(unique)
        return CallHeader(
            wire.external_id(given_id), digest(request)[: wire.DIGEST_BYTES], is_external=True, ticket=unique
        )

    async def _retry(self, call: AtomicCall) -> Any:
        deadline = self._context.now() + call.retry_s
        # A recent answer spares the first attempt a visit to the store. The guard's margin covers its age.
        trusted_since = self._context.now() - MARGIN_S / 2
        for attempt in count(1):
            try:
                if call.run is not None:
                    await self._check_claim(call.run, trusted_since, deadline)
                timeout = self._timeout_for(call, attempt, deadline)
                if timeout is None:
                    break
                return await self._attempt(call, timeout)
            except CallError as error:
                call.may_have_run |= error.may_have_run
                pause = BACKOFF.nth(attempt) * self._context.rng.uniform(0.25, 0.5)
                verdict = judge(call, error, attempt, has_time=self._context.now() + pause < deadline)
                if verdict is Verdict.RAISE:
                    raise
                if verdict is Verdict.RAISE_IN_DOUBT:
                    raise in_doubt(error) from None
                call.record_failure(error)
                if verdict is Verdict.GIVE_UP:
                    break
                if verdict is Verdict.RETRY_WITHOUT_HOLD:
                    call.hold = None
                if not is_turned_away(error):
                    trusted_since = self._context.now()
            await self._context.sleep(pause)
        raise final_error(call)

    async def _check_claim(self, run: Run, since: float, deadline: float) -> None:
        """Raise unless the store has confirmed, after ``since``, that the process of a call's run owns its entity."""
        entity = run.entity
        max_age_s = min(self._context.now() - since, WITHOUT_TIMEOUT_S)
        try:
            async with self._context.timeout(deadline - self._context.now()):
                await entity.record(max_age_s=max_age_s)
        except TimeoutError as error:
            what = f"{entity.activity} can't reach its own store"
            raise StateUnavailable._unsent(TIMEOUT, what, str(error) or "it doesn't answer") from None

    def _timeout_for(self, call: AtomicCall, attempt: int, deadline: float) -> float | None:
        """The timeout of an attempt. None if it must not be made, because the callee may have forgotten the reply."""
        if call.run is None and attempt == 1:  # No time has passed.
            return call.timeout
        time_left = deadline - self._context.now()
        if time_left <= 0:  # This node has paused.
            return None
        return inf if call.timeout == inf else round(time_left, 3)

    async def _attempt(self, call: AtomicCall, timeout: float) -> Any:
        header = call.header
        header.acknowledged = self._acks.to_carry(call.address, call.ticket)  # those of earlier calls to this callee
        header.pinned_s = min(ceil(call.pinned_s), wire.MAX_PINNED_S)
        if call.run is not None:
            header.step = len(call.run.holds)  # A callee gives more room to a run that keeps many replies.
        if call.hold is not None:
            header.pinned_s = max(header.pinned_s, HOLD_S)
            header.step -= 1  # The reply of this call doesn't count.
        request = ATOMIC, (wire.encode_header(header), call.given_id), call.request
        reply = await gen_call(GEN_CALL, call.to, request, timeout, self._runtime, call.names)
        self._acks.remove(call.address, header.acknowledged)
        return reply

    def _answered(self, call: AtomicCall, reply: Any) -> None:
        """Acknowledge a reply, or leave that to the run that may ask for it again."""
        try:
            size = len(self._context.codec.encode(reply))
        except EncodeError:  # The reason of a refusal on this node may be any value.
            size = 0
        run, hold = call.run, call.hold
        # A call in a task may end after its run. If that run's result isn't stored, it is repeated, so its hold stays.
        if run is None or hold is None or (run.is_stored and not run.is_open):
            self._acks.add(call.to, call.address, call.ticket, size)
        elif run.is_open:
            run.reply_bytes[hold] = size
