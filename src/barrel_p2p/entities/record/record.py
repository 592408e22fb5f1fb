"""The record of a key: its state, its reminders and its recent replies. One write stores them, so they can't disagree.

A record that has only a state is the bytes of that state, as in all releases. Any other record is a header and
MessagePack. The header is that of ``storage.due`` if the record needs attention at some time, and else ``UNTIMED``.

A record with segments of replies has version 2, and that number follows its header. The header stays, because stores
index it, and because an earlier release would take any other one for a state.

Within a version, a structure may only gain last fields that have defaults: each release skips the fields that it
doesn't know, so hosts of two releases can share a record.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from enum import IntEnum
from typing import Any, Final

import msgspec
from msgspec import Struct, msgpack
from msgspec.structs import replace

from barrel_p2p.entities.keys import Key
from barrel_p2p.errors import DecodeError
from barrel_p2p.storage import due

VERSION: Final = 2
UNTIMED: Final = b"BR1-"  # A state begins with the byte 131.
#: A restore *holds* its reminders until all states are stored, by adding this to their times. No program can set a
#: time beyond half of it.
HOLD_MS: Final = 1 << 61
HOLD_S: Final = 86_400  # A reply that is pinned for this long is *held* for an entity that may run again.
HOUR_MS: Final = 3_600_000
SKEW_MS: Final = HOUR_MS  # The clocks of hosts may differ by this much.
EXTERNAL_MS: Final = 24 * HOUR_MS  # How long an external id is remembered.
MAX_AGE_H: Final = 24  # A hold that nobody renews or releases ends at this age.
AGING_STEP_MS: Final = 300_000  # The holds of a key whose hours end within one such step age in one write.
MAX_HOLDS_BYTES: Final = 256 << 10  # A record lists some 5,000 holds. Further holds are released from memory only.
_WITH_SEGMENTS: Final = bytes((VERSION,))
_MAP_32: Final = b"\xdf"  # The tag of a map in MessagePack.
_NONE: Final[Mapping[Any, Any]] = {}


class Reminder(Struct, frozen=True, array_like=True, gc=False):
    """A reminder as it is stored in the record of its key.

    ``payload`` is a stored term, or empty.

    ``nonce`` tells reminders with one name and time apart. A stored reminder may lack it. Its bits are
    inverted if the reminder has come from the former row of its key, from which its idempotency keys derive.

    The other fields count its attempts, see ``reminders.attempts``.

    Attributes:
        failures: The runs that have raised, or have ended with their host. ``crashes`` are the latter.
        retry_ms: The end of its backoff.
        runner: The host that may be running it, or 0.
    """

    at_ms: int
    payload: bytes = b""
    nonce: int = 0
    failures: int = 0
    crashes: int = 0
    retry_ms: int = 0
    runner: int = 0

    @property
    def due_ms(self) -> int:
        return max(self.at_ms, self.retry_ms)

    @property
    def has_moved(self) -> bool:
        return self.nonce < 0

    def moved(self) -> Reminder:
        return replace(self, nonce=~self.nonce)

    def id(self, name: str) -> ReminderId:
        nonce = ~self.nonce if self.has_moved else self.nonce
        return ReminderId(name, self.released().at_ms, nonce)

    def released(self) -> Reminder:
        return replace(self, at_ms=self.at_ms - HOLD_MS) if self.at_ms > HOLD_MS // 2 else self

    def held(self) -> Reminder:
        """The host that it had in the backup has not crashed."""
        return replace(self, at_ms=self.released().at_ms + HOLD_MS, runner=0)


class Reply(Struct, frozen=True, array_like=True, gc=False):
    """What an atomic call has returned.

    Attributes:
        arguments: A digest of the request, if the program has chosen the id.
        is_external: Others may use the id again, after its caller has ended.
        pinned_s: How long its caller may retry the call. 0 if no retry can come.
        until_ms: After this time nobody needs it.
        callers: The tickets of those who may retry an external id. Any other id is the ticket of its one caller.
            An entry of 8 bytes is the digest of the request without its defaults. An entry of 4 bytes is a guard, see
            ``atomic.replies``.
            ``atomic.host.PLAIN_ID`` is stored like a digest.
        age_h: The hours in which the store was serving since the hold was last renewed.
    """

    value: bytes
    arguments: bytes
    is_external: bool
    pinned_s: int
    until_ms: int
    callers: tuple[bytes, ...] = ()
    age_h: int = 0

    @property
    def is_held(self) -> bool:
        return self.pinned_s >= HOLD_S

    def aging_ms(self) -> int | None:
        """When the record is due for this hold to age. At its full age, a hold waits for the next use of its key."""
        if not self.is_held or self.age_h >= MAX_AGE_H:
            return None
        hour_ends_ms = self.until_ms - 1000 * HOLD_S
        return hour_ends_ms + -hour_ends_ms % AGING_STEP_MS

    def aged(self, wall_ms: int) -> Reply | None:
        """The reply as it is at this time. None: it has expired.

        A hold is stored with a day and an hour to go, and ages when that hour is over. It ages by one hour however
        much time has passed, because the cluster or its store may have been down.
        """
        if not self.is_held:
            return self if self.until_ms > wall_ms else None
        if self.until_ms - wall_ms > 1000 * HOLD_S:
            return self
        if self.age_h >= MAX_AGE_H:
            return None
        step_began_ms = wall_ms - wall_ms % AGING_STEP_MS  # Otherwise each hour would take a step longer.
        return replace(self.renewed(step_began_ms), age_h=self.age_h + 1)

    def renewed(self, wall_ms: int) -> Reply:
        if not self.is_held:
            return self
        return replace(self, until_ms=max(self.until_ms, wall_ms + 1000 * HOLD_S + HOUR_MS), age_h=0)


class Hold(Struct, frozen=True, array_like=True, gc=False):
    """A reply that another key may hold for this entity. A copy of its call may arrive up to ``guard_s`` late."""

    kind: str
    row: bytes
    ticket: bytes
    guard_s: int


class ReminderId(Struct, frozen=True, array_like=True, gc=False):
    name: str
    at_ms: int
    nonce: int


class RunHolds(Struct, frozen=True, array_like=True, gc=False):
    """The holds of one reminder or atomic call, see ``atomic.holds``.

    Attributes:
        reminder: The holds are needed while the record has this reminder.
        due_ms: Otherwise, the owner of the key releases them from this time on.
        wait_s: It first waits this long on its own clock, because a caller may still retry the run. Only stored
            holds of atomic methods have that.
    """

    holds: tuple[Hold, ...]
    reminder: ReminderId | None
    due_ms: int
    renewed_ms: int
    wait_s: int


class SegmentLink(Struct, frozen=True, array_like=True, gc=False):
    """A row with older replies, see ``segments``."""

    name: bytes
    until_ms: int


class Chain(Struct, frozen=True, array_like=True, gc=False):
    """Segments that are found from their newest one. A key has one chain, and after a restore also that of the backup.

    Attributes:
        until_ms: After this time nobody needs any of them.
        as_of_ms: The time of the backup that has frozen the chain, or 0. A frozen chain gets no further segments. All
            that it had then is kept until ``until_ms``, because time in a backup doesn't count.
    """

    newest: SegmentLink
    until_ms: int
    as_of_ms: int = 0

    def keeps(self, until_ms: int, wall_ms: int) -> bool:
        """Whether one of its segments or replies, which has that expiry, still counts."""
        return self.until_ms > wall_ms and until_ms > (self.as_of_ms or wall_ms)

    def frozen(self, wall_ms: int) -> Chain:
        return replace(self, as_of_ms=self.as_of_ms or wall_ms)


def living(chains: tuple[Chain, ...], wall_ms: int) -> tuple[Chain, ...]:
    """The chains that have not expired. Each write asks, and nearly always gets its argument back."""
    for chain in chains:
        if chain.until_ms <= wall_ms:
            return tuple(each for each in chains if each.until_ms > wall_ms)
    return chains


class EncodedReplies(dict[bytes, Reply]):
    """Replies with their MessagePack, so that a write doesn't encode all of them again.

    Args:
        entries: The result of ``encode_entry`` for each reply.
        aging_ms: The earliest ``Reply.aging_ms``.
    """

    __slots__ = ("aging_ms", "raw")

    def __init__(self, replies: dict[bytes, Reply], entries: Iterable[bytes], aging_ms: int | None) -> None:
        super().__init__(replies)
        self.aging_ms = aging_ms
        self.raw = msgspec.Raw(_MAP_32 + len(replies).to_bytes(4) + b"".join(entries))


def encode_entry(id_: bytes, reply: Reply) -> bytes:
    return _encode(id_) + _encode(reply)


class Origin(IntEnum):
    """Why a record belongs to a key with a list of plain numbers, and to no key with enums. See ``former``."""

    UNKNOWN = 0
    CONTINUED = 1  # The key has saved over the record of an earlier release.
    CREATED = 2


class Record(Struct, frozen=True, array_like=True, gc=False):
    """The stored record of one key.

    ``key`` is the stored term of a key that its row would give back with other types. Reminders wake that key.

    Most records leave out ``holds``, ``origin`` and ``chains``.
    """

    state: bytes
    key: bytes
    reminders: Mapping[str, Reminder]
    replies: Mapping[bytes, Reply]
    holds: Mapping[bytes, RunHolds] = msgspec.field(default_factory=lambda: _NONE)
    origin: Origin = Origin.UNKNOWN
    chains: tuple[Chain, ...] = ()

    @property
    def is_bare(self) -> bool:
        return not (self.reminders or self.replies or self.holds or self.chains)

    @property
    def has_history(self) -> bool:
        """Whether a process that has not read this record is outdated."""
        return bool(self.state or self.replies or self.chains)

    def due_ms(self) -> int | None:
        """When a reminder runs next, holds age or must be released, or a record with only replies can be deleted."""
        times = []
        if self.reminders or self.holds:
            times += [reminder.due_ms for reminder in self.reminders.values()]
            times += [listed.due_ms for listed in self.holds.values() if not self.may_run_again(listed)]
        elif not self.state and (self.replies or self.chains):
            expiries = [reply.until_ms for reply in self.replies.values()] + [each.until_ms for each in self.chains]
            times.append(max(expiries))
        aging_ms = self.aging_ms()
        if aging_ms is not None:
            times.append(aging_ms)
        return min(times) if times else None

    def aging_ms(self) -> int | None:
        """When the next held reply ages. Storing that step proves that the store was serving in that hour."""
        if isinstance(self.replies, EncodedReplies):
            return self.replies.aging_ms
        times = (reply.aging_ms() for reply in self.replies.values())
        return min((time for time in times if time is not None), default=None)

    def may_run_again(self, listed: RunHolds) -> bool:
        if listed.reminder is None or listed.reminder.name not in self.reminders:
            return False
        name = listed.reminder.name
        return self.reminders[name].id(name) == listed.reminder

    def encode(self) -> bytes:
        if self.is_bare and not (self.origin and self.state):
            return self.state
        due_ms = self.due_ms()
        fields = [self.state, self.key, self.reminders, getattr(self.replies, "raw", self.replies)]
        header = UNTIMED if due_ms is None else due.header(due_ms)
        if self.chains:
            return header + _WITH_SEGMENTS + _encode([*fields, self.holds, self.origin, self.chains])
        if self.holds or self.origin:
            fields.append(self.holds)
        if self.origin:
            fields.append(self.origin)
        return header + _encode(fields)

    def with_state(self, state: bytes) -> Record:
        return replace(self, state=state)

    def with_reminder(self, key: bytes, name: str, reminder: Reminder) -> Record:
        return replace(self, key=key, reminders={**self.reminders, name: reminder})

    def without_reminder(self, name: str) -> Record:
        reminders = {other: reminder for other, reminder in self.reminders.items() if other != name}
        return replace(self, key=self.key if reminders else b"", reminders=reminders)

    def map_reminders(self, change: Callable[[Reminder], Reminder]) -> Record:
        return replace(self, reminders={name: change(reminder) for name, reminder in self.reminders.items()})

    def without_old_replies(self, wall_ms: int) -> Record:
        kept = {}
        for id_, reply in self.replies.items():
            aged = reply.aged(wall_ms)
            if aged is not None:
                kept[id_] = aged
        chains = living(self.chains, wall_ms)
        return self if kept == self.replies and chains == self.chains else replace(self, replies=kept, chains=chains)

    def with_holds(self, run: bytes, listed: RunHolds) -> Record:
        holds = {**self.holds, run: listed}
        if not listed.holds or len(_encode(holds)) > MAX_HOLDS_BYTES:
            return self
        return replace(self, holds=holds)

    def without_holds(self, runs: Collection[bytes]) -> Record:
        return replace(self, holds={run: listed for run, listed in self.holds.items() if run not in runs})

    def with_renewed_holds(self, runs: Collection[bytes], wall_ms: int) -> Record:
        renewed = {run: replace(self.holds[run], renewed_ms=wall_ms) for run in runs if run in self.holds}
        return replace(self, holds={**self.holds, **renewed})


class _Tombstone(Record, frozen=True):
    def encode(self) -> bytes:
        return UNTIMED + _encode([b"", b"", _NONE, _NONE, _NONE, Origin.UNKNOWN])


Change = Callable[[Record], Record]
Edit = Callable[[Key, Change], Awaitable[None]]  # changes the record of a key without starting its process

EMPTY: Final = Record(b"", b"", _NONE, _NONE)
TOMBSTONE: Final[Record] = _Tombstone(b"", b"", _NONE, _NONE)  # An empty record that keeps its row, see ``former``.
_encode: Final = msgpack.Encoder().encode
_decode: Final = msgpack.Decoder(Record).decode


def decode(data: bytes | None) -> Record:
    """Raises ``DecodeError``."""
    if not data:
        return EMPTY
    if not data.startswith((due.TIMED, UNTIMED)):
        return Record(data, b"", _NONE, _NONE)
    try:
        return _decode(memoryview(data)[_header_size(data) + has_segments(data) :])
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise DecodeError(f"the stored record is damaged: {error}") from None


def has_segments(data: bytes) -> bool:
    return data.startswith((due.TIMED, UNTIMED)) and data.startswith(_WITH_SEGMENTS, _header_size(data))


def _header_size(data: bytes) -> int:
    return len(UNTIMED) if data.startswith(UNTIMED) else due.HEADER
