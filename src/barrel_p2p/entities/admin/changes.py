"""What a host does to restore or delete records, and to release the reminders that a restore has held."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from barrel_p2p.entities.admin import records, wire
from barrel_p2p.entities.admin.replacing import replace
from barrel_p2p.entities.admin.together import together
from barrel_p2p.entities.hosting.driver import HostDriver
from barrel_p2p.entities.keys import Key, term_of
from barrel_p2p.entities.record import segments
from barrel_p2p.entities.record.former import adopt
from barrel_p2p.entities.record.record import Change, Record, Reminder, decode
from barrel_p2p.entities.record.store import StateStore
from barrel_p2p.entities.service import EntitiesService
from barrel_p2p.errors import DecodeError, Refused, StaleEpoch, StateUnavailable
from barrel_p2p.support.slices import batched
from barrel_p2p.term.types import Atom

AT_ONCE: Final = 32  # The most concurrent requests for single keys. They share flushes, and hold up to 64 MiB.
SETTLE_S: Final = 5.0  # How long a release waits for a process that is starting or ending.
POLL_INTERVAL_S: Final = 0.1

_release: Final = partial(Record.map_reminders, change=Reminder.released)


class Changes:
    """The changes of one kind.

    Args:
        ask: Sends a request for this kind to a host, which may be this one.
    """

    def __init__(
        self,
        host: HostDriver,
        entities: EntitiesService,
        ask: Callable[[Atom, wire.Request], Awaitable[wire.Result]],
    ) -> None:
        self._context = host.context
        self._host = host
        self._states = host.states
        self._entities = entities
        self._ask = ask

    # --- restoring and deleting ---------------------------------------------------------------------------------------

    async def delete(self, request: wire.Delete) -> bool:
        """Return whether the key had a state."""
        row, states = request.row, self._states
        key = key_of(row)
        wall_ms = self._context.calendar.wall_ms()
        has_twin = await _adopt_before_deletion(states, key)
        change = records.deleting(removes_reminders=request.removes_reminders, has_twin=has_twin)
        if request.removes_reminders:
            await self._host.migration.cancel_all(key)
        (old,) = [old async for _, old in self._change({row: change}, overwrites=True)]
        await segments.delete_all(states.checked_store(), states.kind, row, old, wall_ms)
        return bool(old.state)

    async def restore(self, request: wire.RestoreAll) -> wire.Result:
        overwrites, wall_ms = request.overwrites, self._context.calendar.wall_ms()
        await together(self._restore_segment(row, data) for row, data in request.entries if segments.is_segment(row))
        saved = {row: await self._admitted(data) for row, data in request.entries if not segments.is_segment(row)}
        for row in saved:
            key_of(row)
        changes = {row: records.restoring(record, wall_ms, overwrites=overwrites) for row, record in saved.items()}
        kept = 0
        differing = []
        async for row, old in self._change(changes, overwrites=overwrites):
            if old.state and not overwrites:
                kept += bool(saved[row].state)
                if records.is_skipped(saved[row], old.state):
                    differing.append(row)
        return wire.Result(count=kept, rows=tuple(differing))

    async def _restore_segment(self, row: bytes, data: bytes) -> None:
        states = self._states
        await states.layout.require_records()
        await segments.restore(states.checked_store(), states.kind, row, data, self._context.calendar.wall_ms())

    async def _admitted(self, data: bytes) -> Record:
        """Decode a record of a backup, and prepare the kind for it."""
        record = decode(data)
        if record.state != data:
            await self._states.layout.require_records()
        return record

    def _change(self, changes: Mapping[bytes, Change], *, overwrites: bool) -> AsyncGenerator[tuple[bytes, Record]]:
        hosts = partial(self._entities.table.living, self._host.kind)
        return replace(self._states, changes, hosts, self._evict_on, overwrites=overwrites)

    # --- ending processes ---------------------------------------------------------------------------------------------

    async def _evict_on(self, peer: Atom, request: wire.EvictAll) -> Collection[bytes]:
        return (await self._ask(peer, request)).rows

    async def evict(self, rows: Sequence[bytes], timed: Sequence[bytes]) -> tuple[bytes, ...]:
        """End the processes of some keys on this host. Return the keys that may have begun to save."""
        host = self._host
        running = {}
        for row in timed:
            host.alarms.recheck(row)
        for row in rows:
            key = key_of(row)
            if host.has_process(key):
                running[row] = key
            else:
                await host.evict(key)  # This doesn't wait, and so needs no task.
        may_save = await together(map(host.evict, running.values()))
        return tuple(row for row, is_saving in zip(running, may_save, strict=True) if is_saving)

    # --- releasing reminders ------------------------------------------------------------------------------------------

    async def release(self, rows: Sequence[bytes], *, is_passed_on: bool) -> None:
        """The owner spares a key's process, which may be working for a reminder that was released earlier."""
        by_owner: dict[Atom | None, list[bytes]] = {}
        for row in rows:
            owner = None if is_passed_on else self._entities.owner(self._host.kind, key_of(row).part)
            by_owner.setdefault(owner, []).append(row)
        await together(self._release_on(owner, owned) for owner, owned in by_owner.items())

    async def _release_on(self, owner: Atom | None, rows: list[bytes]) -> None:
        if owner is not None and self._context.channel(owner) is not None:
            with suppress(Refused):  # The owner may not know yet that this node is a host.
                await self._ask(owner, wire.ReleaseAll(tuple(rows), is_passed_on=True))
                return
        for some in batched(rows, AT_ONCE):
            await together(map(self._release_here, some))

    async def _release_here(self, row: bytes) -> None:
        host, key = self._host, key_of(row)
        deadline = self._context.now() + SETTLE_S
        while host.states.is_ready() and host.machine.may_start(key) and self._context.now() < deadline:
            with suppress(StateUnavailable, StaleEpoch):  # The process is starting or ending.
                return await host.edit(key, _release)
            await self._context.sleep(POLL_INTERVAL_S)
        async for _ in self._change({row: _release}, overwrites=False):
            pass


async def _adopt_before_deletion(states: StateStore, key: Key) -> bool:
    """Give a key its own record, so that its deletion spares the plain key. Return whether it needs a tombstone."""
    store = states.checked_store()
    for row in key.former_rows():
        if await store.read(states.kind, row):
            claim, data = await store.take(states.kind, key.row())
            try:
                return (await adopt(states, key, claim, data)).has_twin
            except DecodeError:  # An operator can delete a record that is damaged.
                await states.layout.require_records()
                return True
    return False


def key_of(row: bytes) -> Key:
    try:
        return Key(term_of(row))
    except (DecodeError, ValueError) as error:
        raise Refused(f"this is not the key of an entity: {error}") from None
