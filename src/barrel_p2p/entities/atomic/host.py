"""The entity's side of an atomic call: it answers a repetition from the record, or runs the method and stores all.

A method that fails may have changed the entity's attributes, so its process ends, and the next one starts from the
record. That would make each refusal slow. So a method that has refused before gets a look at the attributes before it
runs, and a refusal that has left them alone ends nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable
from functools import partial
from typing import Any, Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.atomic import replies
from barrel_p2p.entities.atomic.interface import EntityProcess
from barrel_p2p.entities.atomic.running import AGAIN, ID_BYTES, NOT_ATOMIC, Running, Terms, read_terms, running
from barrel_p2p.entities.record.layout import Layout
from barrel_p2p.entities.record.record import Change, Record
from barrel_p2p.entities.record.record import Reply as StoredReply
from barrel_p2p.errors import BarrelError, EncodeError, Refused, StaleEpoch, StateUnavailable
from barrel_p2p.process.gen_server import GenServer
from barrel_p2p.process.methods import KEYWORDS, Method, methods_of
from barrel_p2p.process.reasons import SHUTDOWN, is_signal
from barrel_p2p.process.results import NOREPLY, Reply, Stop

Replies = dict[bytes, StoredReply]

_OURS: Final = ("_loop", "key", "node")  # These attributes of an entity are the library's.


def atomic_method(server: GenServer, request: Any) -> Method | None:
    """The atomic method that a request calls."""
    if is_signal(request, KEYWORDS, 3):
        request = request[1]
    name = request[0] if type(request) is tuple and request else request
    method = methods_of(type(server)).get(name) if isinstance(name, str) else None
    return method if method is not None and method.atomic else None


async def stage(call: Running, change: Change) -> None:
    """Add a change to the write of an atomic call. Another task's change may show what the method has done so far."""
    call.changes.append(change)
    if running.get() is not call:
        call.ended = call.ended or asyncio.Event()
        await call.ended.wait()
        if not call.is_stored:
            raise StaleEpoch(
                f"entity({call.entity.kind!r}, {call.entity.key!r}) can't save, as an atomic call has failed"
            )


class AtomicMethods:
    """Runs the atomic methods of one kind.

    Args:
        acknowledge: Tells an entity that nobody will repeat some calls.
    """

    def __init__(
        self, context: ServiceContext, layout: Layout, acknowledge: Callable[[Hashable, list[bytes]], None]
    ) -> None:
        self._context = context
        self._layout = layout
        self._acknowledge = acknowledge
        self._has_refused: set[str] = set()

    async def call(self, entity: EntityProcess, term: Any, request: Any, from_: Any) -> Any:
        """Return the result of a call. ``term`` is None if its caller doesn't repeat it, such as one in Erlang."""
        method = atomic_method(entity.server, request)
        if method is None:
            return Refused(NOT_ATOMIC)
        terms = read_terms(term)
        if terms is None and term is not None:
            return Refused("this is no atomic call")
        try:
            if not self._layout.has_records:
                await self._layout.require_records()
            record = await entity.record()
            if terms is not None and terms.ticket:
                await self._pin(entity, record, terms)
        except BarrelError as error:
            is_passing = terms is not None and isinstance(error, (StateUnavailable, StaleEpoch))
            return error if isinstance(error, Refused) else Refused((AGAIN, str(error)) if is_passing else str(error))
        now, kept, given = self._context.now(), None, term and term[1]
        if terms is None:
            terms = Terms(self._context.rng.randbytes(ID_BYTES), b"", False, True, 0, [])
        elif (stored := record.replies.get(terms.id)) is not None:
            if stored.arguments != terms.arguments:
                return Refused(f"{entity.activity} has had the request_id {given!r:.200} with other arguments")
            return self._context.codec.decode(stored.value)
        else:
            entity.pins = entity.pins or {}
            if (
                kept := replies.with_room(record.replies, terms, entity.pins, now, self._context.calendar.wall_ms())
            ) is None:
                return Refused((AGAIN, "it is overloaded: too many of its calls may still be repeated"))
        return await self._run(
            entity, Running(entity, terms, given, now + terms.pinned_s), method, request, from_, kept
        )

    async def _pin(self, entity: EntityProcess, record: Record, terms: Terms) -> None:
        """A further caller of an id may lose its answer too, so the stored reply has to wait for that caller."""
        stored, context = record.replies.get(terms.id), self._context
        if stored is not None and stored.arguments == terms.arguments and terms.ticket not in stored.callers:
            entity.pins = entity.pins or {}
            kept = replies.with_caller(record.replies, terms, entity.pins, context.now(), context.calendar.wall_ms())
            await entity.write(partial(_apply, [], kept))

    async def _run(
        self, entity: EntityProcess, call: Running, method: Method, request: Any, from_: Any, kept: Replies | None
    ) -> Any:
        before = self._memory_of(entity.server) if method.name in self._has_refused else None
        entity.atomic, mark = call, running.set(call)
        try:
            try:
                result = await entity.run_method(request, from_)
            finally:
                entity.atomic, call.is_open = None, False
                running.reset(mark)
            value = result.reply if isinstance(result, Stop) else result.value if isinstance(result, Reply) else result
            if isinstance(result, Refused) and call.ended is None:
                if entity.has_wrong_arguments(request, from_):
                    return result
                self._has_refused.add(method.name)
                if before is not None and before == self._memory_of(entity.server):
                    return result
            if isinstance(value, Refused) or (isinstance(result, Stop) and value is NOREPLY):
                entity.start_again()
                return result if isinstance(result, Stop) else Stop(SHUTDOWN, value)
            await self._store(entity, call, method, request, value, kept)
        except BaseException as end:
            entity.discard()
            if isinstance(end, Stop) and entity.is_over:  # It was replaced, so its caller should ask the successor.
                raise Stop(SHUTDOWN) from None
            raise
        finally:
            if call.ended is not None:
                call.ended.set()
        return result

    async def _store(
        self, entity: EntityProcess, call: Running, method: Method, request: Any, value: Any, kept: Replies | None
    ) -> None:
        terms = call.terms
        try:
            if kept is not None:
                kept[terms.id] = replies.new_reply(
                    terms, self._context.codec.encode(value), self._context.calendar.wall_ms()
                )
                assert entity.pins is not None
                entity.pins[terms.id] = call.pinned_until
            if call.changes or kept is not None:
                await entity.write(partial(_apply, call.changes, kept))
        except StaleEpoch:
            raise Stop(SHUTDOWN) from None
        except Exception as error:  # the store may be the user's
            fault = error.in_content() if isinstance(error, EncodeError) else error
            raise entity.crash("handle_call", method.function, request, fault) from None
        call.is_stored = True
        for address, ticket in call.nested:
            self._acknowledge(address, [ticket])

    def _memory_of(self, server: GenServer) -> bytes | None:
        """Bytes that change with the attributes of a server. None if some of them can't be compared."""
        if any(vars(base).get("__slots__") for base in type(server).__mro__):
            return None
        try:
            return self._context.codec.encode([item for item in vars(server).items() if item[0] not in _OURS])
        except EncodeError:
            return None


def _apply(changes: list[Change], kept: Replies | None, record: Record) -> Record:
    for change in changes:
        record = change(record)
    return record if kept is None else Record(record.state, record.key, record.reminders, kept)
