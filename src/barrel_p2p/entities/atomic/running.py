"""The state of one *run*: one execution of an atomic method or of ``handle_reminder``.

The same work may run again, for example after a crash. A reminder then repeats the calls that it has made.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from contextvars import ContextVar
from typing import Any, Final, Protocol

from msgspec import Struct

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.atomic.archive import Archive
from barrel_p2p.entities.atomic.replies import Replies
from barrel_p2p.entities.atomic.wire import digest
from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.record.freeze import Freeze
from barrel_p2p.entities.record.lease import StateLease
from barrel_p2p.entities.record.record import Change, Hold, Record, ReminderId
from barrel_p2p.entities.request import Call
from barrel_p2p.errors import NotInProcess
from barrel_p2p.process.current import current
from barrel_p2p.process.process import Process
from barrel_p2p.servers.gen_server import GenServer
from barrel_p2p.servers.results import Stop
from barrel_p2p.term.former_keys import warn_of_changed_key

KEY_PREFIX: Final = "bp2p-"


def idempotency_key(*parts: Any) -> str:
    """Return an id for one step of the running atomic method or ``handle_reminder``.

    >>> await Account.ref(payer, request_id=idempotency_key("debit")).add(-amount)

    The id is the same in each retry, and differs for any other call, reminder, key, kind or parts. It has 37 ASCII
    characters. You can store it, or pass it to another system.

    Args:
        parts: values that can be sent. They tell the steps of one run apart.

    Raises:
        NotInProcess: no atomic method or ``handle_reminder`` of an entity is running.
    """
    run = current_run()
    if run is None:
        raise NotInProcess("idempotency_key works only within a @method(atomic=True) or an entity's handle_reminder")
    key = KEY_PREFIX + digest((run.scope(), parts)).hex()
    warn_of_changed_key(parts)
    run.keys.add(key)
    return key


class EntityProcess(Protocol):
    """What atomic methods and reminders need of the process of an entity. ``EntityLoop`` describes the members."""

    process: Process
    key: Key
    server: GenServer
    activity: Any  # It names the entity in messages.
    lease: StateLease
    is_over: bool
    atomic: AtomicState | None
    freeze: Freeze | None

    @property
    def is_starting(self) -> bool: ...
    @property
    def kind(self) -> str: ...
    async def record(self, *, max_age_s: float = ...) -> Record: ...
    def change(self, change: Change) -> Awaitable[None]: ...
    async def write(self, change: Change) -> None: ...
    def run_method(self, call: Call) -> Awaitable[Any]: ...
    def has_other_work(self) -> bool: ...
    def has_wrong_arguments(self, call: Call) -> bool: ...
    def crash(self, callback: str, function: Any, about: Any, raised: BaseException) -> Stop: ...
    async def _callback(self, callback: str, *arguments: Any) -> Any: ...


class AtomicState(Struct):
    """What the atomic calls of one process share.

    Attributes:
        archive: It exists once the key has segments.
        run: The method that runs. Changes are staged in it.
        has_failed: The process ends, because its memory may differ from its record.
        starts_again: That was no crash, so its successor gets its timers.
        expects_acks: No call has waited in vain since the last acknowledgement.
        acked: A call that waits for room waits for this event.
    """

    replies: Replies
    archive: Archive | None = None
    run: Run | None = None
    has_failed: bool = False
    starts_again: bool = False
    expects_acks: bool = True
    acked: asyncio.Event | None = None

    def record_ack(self) -> None:
        self.expects_acks = True
        if self.acked is not None:
            self.acked.set()


def atomic_state(context: ServiceContext, entity: EntityProcess, record: Record) -> AtomicState:
    """Return the state of a process, with an index of the replies that this record has."""
    if entity.atomic is None:
        entity.atomic = AtomicState(Replies(context, record))
    elif entity.atomic.replies.stored is not record.replies:
        entity.atomic.replies = Replies(context, record)
    return entity.atomic


class Run(Struct):
    """What a run has done so far.

    Attributes:
        id: It identifies the call or the reminder within its entity.
        is_first: No other process can have begun the same work.
        request_id: ``Entity.request_id``. A reminder has none.
        changes: What an atomic method has staged.
        reminder: None for an atomic method, which makes no atomic calls, and so has no holds.
        former_row: The row in which its reminder was set, if the record has moved since.
        keys: The idempotency keys that it has made.
        holds: The replies that other keys may hold for it.
        reply_bytes: The size of each held reply that has arrived.
        ended: Tasks outside the method wait for it with their changes. It exists only if there are any.
    """

    entity: EntityProcess
    id: Any
    is_first: bool
    request_id: Any = None
    changes: list[Change] = []
    reminder: ReminderId | None = None
    former_row: bytes | None = None
    keys: set[str] = set()
    holds: dict[Hold, None] = {}
    reply_bytes: dict[Hold, int] = {}
    ended: asyncio.Event | None = None
    is_open: bool = True  # The handler has not returned yet.
    is_stored: bool = False

    def scope(self) -> tuple[str, bytes, Any]:
        """The term that identifies the run in the cluster. Stored ids derive from it."""
        return self.entity.kind, self.row(), self.id

    def row(self) -> bytes:
        return self.former_row or self.entity.key.row()

    def digest(self) -> bytes:
        """The key of its holds in the record."""
        return digest(self.id)

    async def perform(self, handler: Awaitable[Any]) -> Any:
        token = running.set(self)
        try:
            return await handler
        finally:
            self.is_open = False
            running.reset(token)


#: The tasks and processes that a handler starts inherit it.
running: Final[ContextVar[Run | None]] = ContextVar("barrel_p2p_run", default=None)


def current_run() -> Run | None:
    run = running.get()
    return run if run is not None and run.is_open and run.entity.process is current.get() else None
