"""The host's side of ``acks``: it applies acknowledgements to records, whether or not their entities run."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable, Mapping
from contextvars import Context
from functools import partial
from typing import Any, Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.atomic import wire
from barrel_p2p.entities.atomic.replies import Replies
from barrel_p2p.entities.atomic.running import EntityProcess, atomic_state
from barrel_p2p.entities.atomic.wire import Ack
from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.record.record import Edit, Record
from barrel_p2p.entities.wire import ACKED, MAX_BYTES, MAX_KEYS
from barrel_p2p.support.tasks import Tasks, cancel_and_wait
from barrel_p2p.term.types import Atom

MAX_MESSAGES: Final = 256  # The most messages of one kind that wait for the store. Further releases are retried.


class AckReceiver:
    """Applies the acknowledgements for one kind. ``entities`` are its running processes."""

    def __init__(
        self,
        context: ServiceContext,
        entities: Mapping[Hashable, EntityProcess],
        edit: Edit,
        send: Callable[[Atom, Any], None],
    ) -> None:
        self._context = context
        self._entities = entities
        self._edit = edit
        self._send = send
        self._tasks = Tasks(context.runtime.loop)
        self._is_closed = False

    async def close(self) -> None:
        self._is_closed = True
        await cancel_and_wait(*self._tasks)

    def heard(self, peer: Atom, number: int, keys: list[Key], data: bytes) -> None:
        if self._is_closed or len(keys) > MAX_KEYS or len(data) > 2 * MAX_BYTES:
            return
        acks = wire.read_acks(data)
        if acks is None or len(acks) != len(keys):
            return
        results = bytearray(map(self._apply_in_memory, keys, acks))
        if all(results) or len(self._tasks) >= MAX_MESSAGES:
            self._send(peer, (ACKED, number, bytes(results)))
            return

        async def store(index: int) -> None:
            results[index] = await self._store(keys[index], acks[index])

        async def store_all() -> None:
            await asyncio.gather(*(store(index) for index, is_done in enumerate(results) if not is_done))
            self._send(peer, (ACKED, number, bytes(results)))

        self._tasks.start(store_all(), Context())

    def _apply_in_memory(self, key: Key, ack: Ack) -> bool:
        """Return whether the acknowledgement needs no write. A few pins may wait for the entity's next write."""
        is_for_holds = bool(ack.released or ack.renewed)
        entity = self._entities.get(key.id)
        if entity is None or not entity.lease.has_claim:
            return not is_for_holds
        state = atomic_state(self._context, entity, entity.lease.latest)
        is_burden = state.replies.is_burden()
        state.replies.apply(ack)
        state.record_ack()
        return not (is_for_holds or is_burden)

    async def _store(self, key: Key, ack: Ack) -> bool:
        try:
            await self._edit(key, partial(self._with_ack, key, ack))
        except Exception:  # The store may be the user's. It reports its outages, and the sender retries.
            return False
        return True

    def _with_ack(self, key: Key, ack: Ack, record: Record) -> Record:
        entity = self._entities.get(key.id)
        if entity is None:
            replies = Replies(self._context, record)
        else:
            replies = atomic_state(self._context, entity, record).replies
        replies.apply(ack)
        return replies.store_in(record)
