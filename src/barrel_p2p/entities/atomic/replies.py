"""Which replies a record keeps: those that are pinned, and those of the latest external ids.

An *external* id is one that the program has chosen. Several callers may share it, so each has a *ticket*.
A reply is *pinned* until its callers have acknowledged it, or can't retry any more. That time is counted on the
monotonic clock of the process, and begins again in the next process. The wall clock only ends it an hour later, so
hosts may disagree by that much.

The reply to an external id is *settled* once no caller pins it. It stays for a day. Settled replies leave the record
in batches, for the segments of the key (``archive``).

A *held* reply belongs to a run of an entity, which releases it (``holds``). It expires only if nobody renews it, see
``Reply.aged``. Held replies have a budget of their own, so unfinished work doesn't block other callers.

A process that was replaced may still have a call under way when its successor releases the reply. So a release may
leave a *guard*: the id stays until that call has timed out, even if its value is forgotten.

A run keeps its earlier replies while it waits for room, so runs could fill a budget and wait for each other. Therefore
the budget grows with each step of a run, towards twice its size. The run that has come furthest finds room that no
other run can have taken.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.atomic.wire import DIGEST_BYTES, Ack, CallHeader
from barrel_p2p.entities.record.record import (
    EXTERNAL_MS,
    HOLD_S,
    SKEW_MS,
    Chain,
    EncodedReplies,
    Record,
    Reply,
    encode_entry,
    living,
)

#: The number of settled replies that go to one segment. Each write carries them, and a segment costs two writes.
MAX_SETTLED: Final = 64
MAX_SETTLED_BYTES: Final = 64 << 10
MAX_PINNED: Final = 1024  # The most replies that a key keeps for retries. Further calls wait.
MAX_HELD: Final = 4096  # The most replies held for entities. Small ones then take a sixth of the largest record.
MAX_BYTES: Final = 512 << 10  # The limit for the values in each of the last two groups.
GUARD_BYTES: Final = 4  # A guard is stored among the tickets, as its number of seconds.
MAX_CALLERS: Final = 8  # With more tickets than this, a reply stays pinned until the timeouts of its callers.
SWEEP_S: Final = 1.0  # The shortest interval between two searches for expired pins.
_OTHERS: Final = b"*"  # Nobody acknowledges this ticket.


class _Group(Struct, gc=False):
    """The replies that share a budget, oldest first."""

    limit: int
    max_bytes: int
    sizes: dict[bytes, int] = {}
    total: int = 0

    def add(self, id_: bytes, size: int) -> None:
        self.total += size - self.sizes.get(id_, 0)
        self.sizes[id_] = size

    def discard(self, id_: bytes) -> None:
        self.total -= self.sizes.pop(id_, 0)

    def usage(self, more: int = 0) -> float:
        return max((len(self.sizes) + more) / self.limit, self.total / self.max_bytes)


class Replies:
    """The replies of one key, indexed so that a call touches only those that it changes.

    Attributes:
        stored: The replies as the record has them. If the record has others, this object is outdated.
        chains: The segments of the key. They change in one write with the replies.
        has_aged: Holds have aged since the last ``store_in``.
    """

    def __init__(self, context: ServiceContext, record: Record) -> None:
        self._context = context
        self.stored = record.replies
        self.chains = record.chains
        self.has_aged = False
        self._all: dict[bytes, Reply] = {}
        self._entries: dict[bytes, bytes] = {}  # The encoded form of each reply.
        self._deadlines: dict[bytes, float] = {}  # of pinned and held replies
        self._aging_ms: dict[bytes, int] = {}  # of held replies
        self._ids: dict[bytes, bytes] = {}  # by ticket
        self._recent: dict[bytes, None] = {}  # The external replies that aren't held, oldest first.
        self._settled = _Group(MAX_SETTLED, MAX_SETTLED_BYTES)  # Those of them that have at most a guard.
        self._pinned = _Group(MAX_PINNED, MAX_BYTES)
        self._held = _Group(MAX_HELD, MAX_BYTES)
        self._sweep_at = context.now()
        for id_, reply in record.replies.items():
            self._put(id_, reply)

    def find(self, id_: bytes) -> Reply | None:
        """The reply to an id. Its value is empty if only its guard is left."""
        reply = self.stored.get(id_)
        if reply is not None and not reply.value:
            self._sweep()
            return self._all.get(id_)
        return reply

    def has_room(self, header: CallHeader) -> bool:
        self._sweep()
        group = self._held if header.pinned_s >= HOLD_S else self._pinned
        return group.usage(1) <= _allowance(header)

    def is_pinned_for(self, header: CallHeader) -> bool:
        """Whether a retry needs no write. It renews a hold that has begun to age."""
        reply = self._all.get(header.id)
        if reply is None or (header.ticket or header.id) not in self._ids:
            return False
        return not reply.age_h and reply.aged(self._context.calendar.wall_ms()) is reply

    def is_burden(self) -> bool:
        """Whether an acknowledgement is worth a write of its own. The next process would pin its reply again."""
        return bool(self._held.sizes) or self._pinned.usage() > 1 / 16

    def pin(self, header: CallHeader, reply: Reply) -> None:
        """Keep a new or a stored reply for the caller of ``header``."""
        if header.id in self._all:
            self._unindex(header.id)
            reply = replace(self._all[header.id], value=reply.value)
        callers = reply.callers
        if header.ticket and header.ticket not in callers:
            if len(callers) >= MAX_CALLERS:
                callers = (*_digests(reply), _OTHERS)
            callers += (header.ticket,)
        kept_ms = header.pinned_s * 1000 + SKEW_MS
        if reply.is_external and not reply.until_ms:
            kept_ms = max(kept_ms, EXTERNAL_MS)
        until_ms = max(reply.until_ms, self._context.calendar.wall_ms() + kept_ms)
        pinned_s = max(reply.pinned_s, header.pinned_s)
        self._put(header.id, replace(reply, pinned_s=pinned_s, until_ms=until_ms, callers=callers, age_h=0))

    def apply(self, ack: Ack) -> None:
        self.acknowledge(ack.tickets)
        for ticket, guard_s in ack.released.items():
            self._release(ticket, guard_s)
        for ticket in ack.renewed:
            id_ = self._ids.get(ticket, b"")
            if id_ in self._deadlines:
                self._set(id_, self._all[id_].renewed(self._context.calendar.wall_ms()))

    def acknowledge(self, tickets: Iterable[bytes]) -> None:
        for ticket in tickets:
            self._release(ticket, 0)

    def fills_segment(self) -> bool:
        return self._settled.usage() >= 1

    def settled(self) -> Iterator[tuple[bytes, Reply]]:
        """Yield the settled replies as a segment has them. A segment outlasts any guard."""
        for id_ in self._settled.sizes:
            reply = self._all[id_]
            yield id_, replace(reply, pinned_s=0, callers=tuple(_digests(reply)))

    def move_to(self, chains: tuple[Chain, ...], ids: Iterable[bytes]) -> None:
        """A new segment of these chains has the replies to these ids."""
        self.chains = chains
        for id_ in ids:
            if id_ in self._all:  # It may have expired meanwhile.
                self._unindex(id_)
                self._recent.pop(id_, None)
                self._delete(id_)

    def store_in(self, record: Record) -> Record:
        wall_ms = self._context.calendar.wall_ms()
        while self._recent:
            oldest = next(iter(self._recent))
            if self._all[oldest].until_ms > wall_ms:
                break
            self._evict(oldest)
        self.chains = living(self.chains, wall_ms)
        aging_ms = min(self._aging_ms.values()) if self._aging_ms else None
        self.stored = EncodedReplies(self._all, self._entries.values(), aging_ms)
        self.has_aged = False
        return replace(record, replies=self.stored, chains=self.chains)

    def _evict(self, id_: bytes) -> None:
        reply = self._all[id_]
        self._recent.pop(id_, None)
        self._settled.discard(id_)
        if id_ not in self._deadlines:
            self._delete(id_)
        elif _is_only_guarded(reply):
            wall_ms = self._context.calendar.wall_ms()
            until_ms = min(reply.until_ms, wall_ms + 1000 * reply.pinned_s + SKEW_MS)
            self._set(id_, replace(reply, value=b"", until_ms=until_ms))

    def _sweep(self) -> None:
        now = self._context.now()
        if now < self._sweep_at:
            return
        self._sweep_at = now + SWEEP_S
        wall_ms = self._context.calendar.wall_ms()
        for id_, deadline in list(self._deadlines.items()):
            reply = self._all[id_]
            aged = reply.aged(wall_ms)
            if aged is None or (deadline <= now and not reply.is_held):
                self._unpin(id_, 0)
            elif aged is not reply:
                self._set(id_, aged)
                self.has_aged = True

    def _release(self, ticket: bytes, guard_s: int) -> None:
        id_ = self._ids.pop(ticket, b"")
        if id_ not in self._deadlines:
            return
        reply = self._all[id_]
        guard_s = min(max(guard_s, _guard_s(reply)), HOLD_S - 1)
        others = [each for each in _tickets(reply) if each != ticket]
        if others:
            self._set(id_, replace(reply, callers=(*_digests(reply), *_guard(guard_s), *others)))
        else:
            self._unpin(id_, guard_s)

    def _unpin(self, id_: bytes, guard_s: int) -> None:
        """A held reply stays for a day from now on, because its entity may have passed the id on."""
        reply = self._all[id_]
        self._unindex(id_)
        if id_ not in self._recent:
            self._delete(id_)
            if not (reply.is_external and (reply.is_held or guard_s)):
                return
            until_ms = self._context.calendar.wall_ms() + EXTERNAL_MS
            reply = replace(reply, until_ms=until_ms, age_h=0)
        self._put(id_, replace(reply, pinned_s=guard_s, callers=(*_digests(reply), *_guard(guard_s))))

    def _put(self, id_: bytes, reply: Reply) -> None:
        self._set(id_, reply)
        size = len(reply.value)
        is_held = reply.is_held
        is_only_guarded = bool(reply.pinned_s) and _is_only_guarded(reply)
        if reply.is_external and size and not is_held:
            self._recent[id_] = None
            if not reply.pinned_s or is_only_guarded:
                self._settled.add(id_, size)
        else:
            self._recent.pop(id_, None)
        if not reply.pinned_s:
            return
        self._deadlines[id_] = self._context.now() + reply.pinned_s
        if is_held:
            self._held.add(id_, size)
        elif is_only_guarded:
            self._held.add(id_, 0)
        else:
            self._pinned.add(id_, size)
        tickets = _tickets(reply) if reply.is_external else [id_]
        self._ids.update(dict.fromkeys(tickets, id_))

    def _unindex(self, id_: bytes) -> None:
        self._deadlines.pop(id_, None)
        self._settled.discard(id_)
        self._held.discard(id_)
        self._pinned.discard(id_)
        for ticket in (id_, *self._all[id_].callers):
            self._ids.pop(ticket, None)

    def _set(self, id_: bytes, reply: Reply) -> None:
        self._all[id_] = reply
        self._entries[id_] = encode_entry(id_, reply)
        aging_ms = reply.aging_ms()
        if aging_ms is None:
            self._aging_ms.pop(id_, None)
        else:
            self._aging_ms[id_] = aging_ms

    def _delete(self, id_: bytes) -> None:
        del self._all[id_]
        del self._entries[id_]
        self._aging_ms.pop(id_, None)


def outlasts_retries(reply: Reply, header: CallHeader, wall_ms: int) -> bool:
    """Whether a reply in a segment needs no pin for this caller."""
    return header.pinned_s < HOLD_S and reply.until_ms >= wall_ms + 1000 * header.pinned_s + SKEW_MS


def restored(reply: Reply, wall_ms: int) -> Reply:
    """Time in a backup doesn't count. Even a released reply is needed if the backup of its outbox is a little older."""
    if reply.is_external and reply.value:
        reply = replace(reply, until_ms=max(reply.until_ms, wall_ms + EXTERNAL_MS))
    return reply.renewed(wall_ms)


def leave_room(sizes: list[int], header: CallHeader) -> bool:
    """Whether a key that keeps only replies of these sizes has room for a call."""
    limit = MAX_HELD if header.pinned_s >= HOLD_S else MAX_PINNED
    return max((len(sizes) + 1) / limit, sum(sizes) / MAX_BYTES) <= _allowance(header)


def _allowance(header: CallHeader) -> float:
    """The multiple of its budget that a call may use."""
    return 2 - 1 / (header.step + 1)


def describe_limit(*, is_held: bool) -> str:
    """The limit that has kept a call from running, for its error."""
    size = f"{MAX_BYTES >> 10} KiB"
    if is_held:
        return (
            f"A key holds at most {MAX_HELD} replies or {size} for unfinished reminders, and up to "
            "twice as much for those that have begun. Return smaller replies, or split the work among several reminders"
        )
    return f"A key keeps at most {MAX_PINNED} replies or {size} for retries. Return smaller replies"


def _digests(reply: Reply) -> list[bytes]:
    return [each for each in reply.callers if len(each) == DIGEST_BYTES]


def _tickets(reply: Reply) -> list[bytes]:
    return [each for each in reply.callers if len(each) not in (DIGEST_BYTES, GUARD_BYTES)]


def _guard(seconds: int) -> list[bytes]:
    return [seconds.to_bytes(GUARD_BYTES)] if seconds else []


def _guard_s(reply: Reply) -> int:
    for each in reply.callers:
        if len(each) == GUARD_BYTES:
            return int.from_bytes(each)
    return 0


def _is_only_guarded(reply: Reply) -> bool:
    return _guard_s(reply) > 0 and not _tickets(reply)
