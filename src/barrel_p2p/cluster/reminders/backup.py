"""The pending reminders of ``node.reminders``, as a backup of the cluster has them.

The key is a term. The value is the term ``{DueMs, Payload, Version}``. The reminder of a function is *parked*:
its stored time is far ahead, so that no Erlang node fires it (see ``kinds``). It has its real time and no version here.
If attempts have failed, a second term follows: ``{Failures, Crashes, RetryMs}``.
Schedules are left out, because each start of the program makes them again.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import Any, Final

from barrel_p2p.cluster.reminders.absence import ALONE_S
from barrel_p2p.cluster.reminders.kinds import OURS, due_ms, is_parked, kind_of, parked
from barrel_p2p.cluster.reminders.ledger import Count
from barrel_p2p.cluster.reminders.service import RemindersService
from barrel_p2p.errors import Refused
from barrel_p2p.replication.entry import Entry
from barrel_p2p.support.waiting import wait_until
from barrel_p2p.term.keys import is_same_term, term_key
from barrel_p2p.term.tolerance import passing_on

POLL_S: Final = 0.1


class ReminderBackup:
    def __init__(self, service: RemindersService) -> None:
        self._runner = service.runner
        self._copy = service.copy
        self._context = service.copy.context
        self.replica = service.copy.replica

    async def entries(self) -> AsyncGenerator[tuple[bytes, bytes], None]:
        """Yield the reminders of one moment."""
        encode = self._context.codec.encode
        for entry in self._copy.entries():
            if not (kind_of(entry.key) or "").startswith(OURS):
                _, payload, version = entry.value
                value = (due_ms(entry), payload, () if is_parked(entry) else version)
                count = self._runner.ledger.count_of(entry)
                attempts = encode((count.failures, count.crashes, count.retry_ms)) if count.failures else b""
                yield passing_on(encode, entry.key), passing_on(encode, value) + attempts

    def restore(self, entries: list[tuple[bytes, bytes]], *, overwrites: bool) -> tuple[int, list[bytes]]:
        """Return the number of keys that keep their reminders, and those of them whose reminders differ."""
        codec, wall_ms = self._context.codec, self._context.calendar.wall_ms()
        kept = 0
        differing = []
        for encoded, data in entries:
            key = codec.decode(encoded)
            (at_ms, payload, version), end = codec.decode_prefix(data)
            old = self._copy.find(term_key(key))
            if old is not None and not overwrites:
                kept += 1
                if not _is_same(old, at_ms, payload, wall_ms):
                    differing.append(encoded)
                continue
            if not version or self._runner.is_for_function(key):
                at_ms = parked(at_ms, wall_ms)
            try:
                self._copy.put(key, at_ms, payload, version)
            except ValueError as error:
                raise Refused(f"the reminders of the backup find no room: {error}") from None
            if end < len(data) and (restored := self._copy.find(term_key(key))) is not None:
                attempts, _ = codec.decode_prefix(data, end)
                self._runner.ledger.restore(restored, Count(0, *attempts))
        return kept, differing

    async def catch_up(self) -> None:
        """Reminders from before the start of this node may have fired elsewhere. A lone node can't find out."""
        await wait_until(lambda: not self._runner.has_old, POLL_S, ALONE_S)

    async def flush(self) -> None:
        await self._copy.sync()


def _is_same(old: Entry, at_ms: int, payload: Any, wall_ms: int) -> bool:
    """Parking moves a time in the past to the present."""
    return max(due_ms(old), wall_ms) == max(at_ms, wall_ms) and is_same_term(old.value[1], payload)
