"""One atomic call as its caller sees it: its id, and for how long the called entity must store its reply.

The called entity, or *key*, stores each reply under the id of its call. A retry then gets that reply, and doesn't take
effect again. The key has little room, so a caller says for how long it may ask, and then *acknowledges* the reply.

Usually only the caller itself retries. But a call may be part of a *run*: the execution of an atomic method or of a
reminder. After a crash, another process repeats the run, and its calls with the same ids. So there are three cases:

=============================================  ======================  ========================================
who may ask again                              the reply is kept by    the reply is acknowledged
=============================================  ======================  ========================================
only this caller                               a *pin*                 as soon as it has arrived
a repetition of the run, until a known time    a pin until that time   when the run has ended for good
a repetition of the run, at any time           a *hold*                by releasing the hold, after that end
=============================================  ======================  ========================================

A pin ends by itself, after ``pinned_s``. A hold is stored by the run's entity, which renews it (``holds.py``). After
its release the reply stays for a *guard* time, because a replaced process may still be in the same run.

An id is *external* if it may be used again at any time, as an id of the program may. Several callers can share such an
id. So each has a *ticket*, and acknowledges only that.
"""

from __future__ import annotations

from math import ceil, inf
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.entities.atomic.running import KEY_PREFIX, Run
from barrel_p2p.entities.atomic.wire import CallHeader, digest
from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.record.record import HOLD_S, Hold
from barrel_p2p.errors import CallError, Overloaded, Refused
from barrel_p2p.process.names import ServerName

WITHOUT_TIMEOUT_S: Final = 3600.0  # How long a call without a timeout is retried.
MARGIN_S: Final = 10.0  # How long a reply stays after the timeout of its caller.


class AtomicCall(Struct):
    """One call, with all its attempts.

    Invariant: ``header.is_first`` is true only while no attempt can have taken effect, in this run or an earlier one.

    Invariant: only a call with a ``run`` and an external id has a ``hold``.

    Attributes:
        given_id: The id that the program has chosen, or None.
        run: The run that would repeat this call with the same id.
        hold: It exists while the reply is to be held for that run.
        repeatable_s: How long that run may be repeated, if the id holds only within it.
        last_error: That of the latest attempt that has failed.
        was_rejected: An attempt has raised ``Overloaded``.
        may_have_run: The method may have begun with an attempt, in this run or an earlier one.
        may_have_effect: An attempt of this run may have taken effect. A refused one has run, but has no effect.
    """

    to: ServerName
    request: Any
    names: tuple[str, ...]
    timeout: float
    given_id: Any
    header: CallHeader
    run: Run | None = None
    hold: Hold | None = None
    repeatable_s: float = 0.0
    last_error: CallError | None = None
    was_rejected: bool = False
    may_have_run: bool = False
    may_have_effect: bool = False

    @property
    def retry_s(self) -> float:
        """How long this caller retries."""
        return WITHOUT_TIMEOUT_S if self.timeout == inf else max(self.timeout, 0)

    @property
    def pinned_s(self) -> float:
        """How long the reply is needed if it isn't held."""
        return self.retry_s + MARGIN_S + self.repeatable_s

    @property
    def ticket(self) -> bytes:
        return self.header.ticket or self.header.id

    @property
    def has_idempotency_key(self) -> bool:
        return isinstance(self.given_id, str) and self.given_id.startswith(KEY_PREFIX)

    def is_derived_from(self, run: Run) -> bool:
        """Whether the given id is or contains the ``request_id`` of a run, as programs of 0.3.0 make their ids."""
        if run.request_id is None or self.has_idempotency_key:
            return False
        if self.given_id == run.request_id:
            return True
        return isinstance(self.given_id, tuple) and run.request_id in self.given_id

    def join(self, run: Run, now: float) -> None:
        """Become part of a run. The ticket is the same whenever that run is repeated, and differs for other runs."""
        header = self.header
        self.run = run
        header.is_first = run.is_first
        self.may_have_run = not run.is_first
        is_derived = self.is_derived_from(run)
        if is_derived:  # Another entity may run a call with the same ``request_id``, so the id needs the run's scope.
            header.id = digest((run.scope(), self.given_id))
            header.is_external = run.is_external
            self.repeatable_s = max(run.pinned_until - now, 0)
        if not header.is_external:  # A pin suffices, and the id is its own ticket.
            header.ticket = b""
            return
        is_key_of_run = self.has_idempotency_key and self.given_id in run.keys
        if is_derived or is_key_of_run:
            # The id is unique to this run, so the ticket needs no id of the run. Stored holds depend on this formula.
            header.ticket = digest(((run.entity.kind, run.row()), header.id))
        else:
            header.ticket = digest((run.scope(), header.id))
        self.hold = self._new_hold()
        run.holds[self.hold] = None

    def _new_hold(self) -> Hold:
        kind, key = self.to.name
        plain_kind = kind.encode().decode()  # It may be an atom, and a hold is stored with a ``str``.
        guard_s = min(ceil(self.retry_s + MARGIN_S), HOLD_S)
        return Hold(plain_kind, Key(key).row(), self.header.ticket, guard_s)

    def note_failure(self, error: CallError) -> None:
        self.last_error = error.with_traceback(None)
        if isinstance(error, Overloaded):
            self.was_rejected = True
        is_without_effect = isinstance(error, Refused) or error._unsent_because
        if not is_without_effect:
            self.may_have_effect = True
            self.header.is_first = False
