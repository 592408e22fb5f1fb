"""One atomic call as its caller sees it: its id, and for how long the callee must store its reply.

The callee stores each reply under the id of its call. A retry then gets that reply, and doesn't take effect again. The
callee has little room. So a caller says for how long it may ask, and *acknowledges* the reply once it won't.

Usually only the caller itself retries, until its timeout. It *pins* the reply for that time.

But the caller may be a *run* of a reminder. After a crash, another process repeats the run, perhaps much later, and
repeats the ids that the program gives to its calls. So a run *holds* those replies until it has ended for good. Its
entity stores the holds, and renews them (``holds.py``). A released hold leaves the reply for a *guard* time, because a
replaced process may still be in the same run.

=================================  ========  =======  ===================
the id                             external  kept by  acknowledged
=================================  ========  =======  ===================
none given: the library makes one  no        a pin    at once
given outside a run                yes       a pin    at once
given in a run                     yes       a hold   at the end of a run
=================================  ========  =======  ===================

An *external* id is one that a program has chosen. Several callers may share it, so each has a *ticket*, and
acknowledges only that. The callee then still remembers the id for a day.

``idempotency_key()`` makes an id that is unique to a run, and the same in each repetition. ``run.keys`` has those of
this run. A key of another run counts as any given id, except that no key ever drops its hold.
"""

from __future__ import annotations

from collections.abc import Hashable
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
        address: The ``id_of`` the callee.
        given_id: The id that the program has chosen, or None.
        run: The run that would repeat this call with the same id.
        hold: It exists while the reply is to be held for that run.
        last_error: That of the latest attempt that has failed.
        was_rejected: An attempt has raised ``Overloaded``.
        may_have_run: The method may have begun, in this run or an earlier one. The program's error gets this value.
        may_have_effect_in_run: An attempt may have taken effect, not counting refused ones and earlier runs. It
            chooses the class and the text of that error.
    """

    to: ServerName
    address: Hashable
    request: Any
    names: tuple[str, ...]
    timeout: float
    given_id: Any
    header: CallHeader
    run: Run | None = None
    hold: Hold | None = None
    last_error: CallError | None = None
    was_rejected: bool = False
    may_have_run: bool = False
    may_have_effect_in_run: bool = False

    @property
    def retry_s(self) -> float:
        """How long this caller retries."""
        return WITHOUT_TIMEOUT_S if self.timeout == inf else max(self.timeout, 0)

    @property
    def pinned_s(self) -> float:
        """How long the reply is needed if it isn't held."""
        return self.retry_s + MARGIN_S

    @property
    def ticket(self) -> bytes:
        return self.header.ticket or self.header.id

    @property
    def has_idempotency_key(self) -> bool:
        return isinstance(self.given_id, str) and self.given_id.startswith(KEY_PREFIX)

    def join(self, run: Run) -> None:
        """Become part of a run. The ticket is the same whenever that run is repeated, and differs for other runs."""
        self.run = run
        self.header.is_first = run.is_first
        self.may_have_run = not run.is_first
        if self.has_idempotency_key and self.given_id in run.keys:
            self._hold_for(run, self._ticket_of_unique_id(run))
        else:
            self._hold_for(run, digest((run.scope(), self.header.id)))

    def _ticket_of_unique_id(self, run: Run) -> bytes:
        """An id that is unique to a run needs no id of the run in its ticket. Stored holds depend on this formula."""
        return digest(((run.entity.kind, run.row()), self.header.id))

    def _hold_for(self, run: Run, ticket: bytes) -> None:
        kind, key = self.to.name
        plain_kind = kind.encode().decode()  # It may be an atom, and a hold is stored with a ``str``.
        guard_s = min(ceil(self.retry_s + MARGIN_S), HOLD_S)
        self.header.ticket = ticket
        self.hold = Hold(plain_kind, Key(key).row(), ticket, guard_s)
        run.holds[self.hold] = None

    def record_failure(self, error: CallError) -> None:
        self.last_error = error.with_traceback(None)
        if isinstance(error, Overloaded):
            self.was_rejected = True
        is_without_effect = isinstance(error, Refused) or error._unsent_because
        if not is_without_effect:
            self.may_have_effect_in_run = True
            self.header.is_first = False
