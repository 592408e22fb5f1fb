"""The record of a key: its state, its reminders and its recent replies. One write stores them, so they can't disagree.

A record that has only a state is the bytes of that state, as in all releases. Any other record is a header and
MessagePack. The header is that of ``storage.due`` if the record needs attention at some time, and else ``UNTIMED``.

The header has the version of the layout. Within a version, a structure may only gain last fields that have defaults:
each release skips the fields that it doesn't know, so hosts of two releases can share a record.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Final

import msgspec
from msgspec import Struct, msgpack
from msgspec.structs import replace

from barrel_p2p.entities.keys import Key
from barrel_p2p.errors import DecodeError
from barrel_p2p.storage import due

UNTIMED: Final = b"BR1-"  # A state begins with the byte 131.
#: A restore *holds* its reminders until all states are stored, by adding this to their times. No program can set a
#: time beyond half of it.
HOLD_MS: Final = 1 << 61
_MAP_32: Final = b"\xdf"  # The tag of a map in MessagePack.
_NONE: Final[Mapping[Any, Any]] = {}


class Reminder(Struct, frozen=True, array_like=True, gc=False):
    """``payload`` is a stored term, or empty.

    ``nonce`` tells reminders with one name and time apart. A host of 0.3.0 skips it, and writes none.
    """

    at_ms: int
    payload: bytes = b""
    nonce: int = 0

    def released(self) -> Reminder:
        return replace(self, at_ms=self.at_ms - HOLD_MS) if self.at_ms > HOLD_MS // 2 else self

    def held(self) -> Reminder:
        return replace(self, at_ms=self.released().at_ms + HOLD_MS)


class Reply(Struct, frozen=True, array_like=True, gc=False):
    """What an atomic call has returned.

    Attributes:
        arguments: A digest of the request, if the program has chosen the id.
        is_external: Others may use the id again, after its caller has ended.
        pinned_s: How long its caller may retry the call. 0 if no retry can come.
        until_ms: After this time nobody needs it.
        callers: The tickets of those who may retry an external id. Any other id is the ticket of its one caller.
            An entry of 8 bytes is the digest of the request without its defaults. To a host of 0.3.0, it is a ticket
            that nobody acknowledges.
    """

    value: bytes
    arguments: bytes
    is_external: bool
    pinned_s: int
    until_ms: int
    callers: tuple[bytes, ...] = ()


class EncodedReplies(dict[bytes, Reply]):
    """Replies with their MessagePack, so that a write doesn't encode all of them again.

    Args:
        entries: The result of ``encode_entry`` for each reply.
    """

    __slots__ = ("raw",)

    def __init__(self, replies: dict[bytes, Reply], entries: Iterable[bytes]) -> None:
        super().__init__(replies)
        self.raw = msgspec.Raw(_MAP_32 + len(replies).to_bytes(4) + b"".join(entries))


def encode_entry(id_: bytes, reply: Reply) -> bytes:
    return _encode(id_) + _encode(reply)


class Record(Struct, frozen=True, array_like=True, gc=False):
    """``key`` is the stored term of a key that its row would give back with other types. Reminders wake that key."""

    state: bytes
    key: bytes
    reminders: Mapping[str, Reminder]
    replies: Mapping[bytes, Reply]

    @property
    def is_bare(self) -> bool:
        return not (self.reminders or self.replies)

    @property
    def has_history(self) -> bool:
        """Whether a process that has not read this record is outdated."""
        return bool(self.state or self.replies)

    def due_ms(self) -> int | None:
        """When a reminder runs next, or when a record that has only replies can be deleted."""
        if self.reminders:
            return min([reminder.at_ms for reminder in self.reminders.values()])
        return max([reply.until_ms for reply in self.replies.values()]) if self.replies and not self.state else None

    def encode(self) -> bytes:
        if self.is_bare:
            return self.state
        due_ms = self.due_ms()
        fields = self.state, self.key, self.reminders, getattr(self.replies, "raw", self.replies)
        return (UNTIMED if due_ms is None else due.header(due_ms)) + _encode(fields)

    def with_state(self, state: bytes) -> Record:
        return Record(state, self.key, self.reminders, self.replies)

    def with_reminder(self, key: bytes, name: str, reminder: Reminder) -> Record:
        return Record(self.state, key, {**self.reminders, name: reminder}, self.replies)

    def without_reminder(self, name: str) -> Record:
        reminders = {other: reminder for other, reminder in self.reminders.items() if other != name}
        return Record(self.state, self.key if reminders else b"", reminders, self.replies)

    def map_reminders(self, change: Callable[[Reminder], Reminder]) -> Record:
        return replace(self, reminders={name: change(reminder) for name, reminder in self.reminders.items()})

    def without_old_replies(self, wall_ms: int) -> Record:
        kept = {id_: reply for id_, reply in self.replies.items() if reply.until_ms > wall_ms}
        return self if len(kept) == len(self.replies) else replace(self, replies=kept)


Change = Callable[[Record], Record]
Edit = Callable[[Key, Change], Awaitable[None]]  # changes the record of a key without starting its process

EMPTY: Final = Record(b"", b"", _NONE, _NONE)
_encode: Final = msgpack.Encoder().encode
_decode: Final = msgpack.Decoder(Record).decode


def decode(data: bytes | None) -> Record:
    """Raises ``DecodeError``."""
    if not data:
        return EMPTY
    if not data.startswith((due.TIMED, UNTIMED)):
        return Record(data, b"", _NONE, _NONE)
    try:
        return _decode(memoryview(data)[len(UNTIMED) if data.startswith(UNTIMED) else due.HEADER :])
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise DecodeError(f"the stored record is damaged: {error}") from None
