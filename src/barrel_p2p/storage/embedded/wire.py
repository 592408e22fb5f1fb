"""What hosts ask of the replicas of a state.

A message is ``{Kind, Bytes}`` to the name ``barrel_p2p_roster``. The bytes are MessagePack: a class of this file or of
``roster.messages``, as an array of its tag and its fields.
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta, Struct, msgpack

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.storage.contract import MAX_KEY, MAX_RECORD, PARTS
from barrel_p2p.storage.embedded.roster import messages
from barrel_p2p.storage.embedded.roster.roster import MAX_VOTERS, Number
from barrel_p2p.storage.embedded.versions import MAX_ANCESTRY, NO_VERSION, SIZE
from barrel_p2p.support.shown import encodable
from barrel_p2p.term.types import Atom

SERVICE: Final = Atom(Feature.ROSTER.value)
PAGE: Final = 256  # The rows per page. With the longest keys, a page is about as large as the largest state.
DIGESTS: Final = 16  # The page digests per reply. Reading the pages takes a few milliseconds.
MAX_BATCH: Final = 1024  # The most requests or replies in one message.

Key = Annotated[bytes, Meta(min_length=1, max_length=MAX_KEY)]
Version = Annotated[bytes, Meta(min_length=SIZE, max_length=SIZE)]
Ancestry = Annotated[bytes, Meta(max_length=MAX_ANCESTRY)]
Data = Annotated[bytes, Meta(max_length=MAX_RECORD)]


class Row(Struct, array_like=True, gc=False):
    """What a replica has of a key. Without a state, ``size`` is 0.

    Attributes:
        promise: The greatest epoch that the replica has seen. It refuses lower ones.
        data: None if it was not asked for, or is damaged. A row of unknown version has its remains, see ``rows``.
    """

    key: Key
    promise: Number = 0
    version: Version = NO_VERSION
    ancestry: Ancestry = b""
    size: Number = 0
    data: Data | None = None
    is_damaged: bool = False


class Get(Struct, frozen=True, array_like=True, tag=1):
    """Reply with the row. Include its data if the version is above ``known``."""

    key: Key
    known: Version = NO_VERSION


class Promise(Struct, frozen=True, array_like=True, tag=2):
    """Refuse lower epochs from now on, and reply as for ``Get``. Each epoch is granted once."""

    key: Key
    epoch: Number
    known: Version


class Write(Struct, frozen=True, array_like=True, tag=3, gc=False):
    """Store a state, unless a greater epoch is promised. No data: there is no state."""

    key: Key
    version: Version
    ancestry: Ancestry
    data: Data


class Check(Struct, frozen=True, array_like=True, tag=4):
    """Grant, unless a greater epoch is promised."""

    key: Key
    epoch: Number


class List(Struct, frozen=True, array_like=True, tag=5):
    """Reply with a page of rows after a key, without data. ``parts`` has one byte for each wanted partition."""

    after: Annotated[bytes, Meta(max_length=MAX_KEY)]
    parts: Annotated[bytes, Meta(max_length=PARTS)]


class Copy(Struct, frozen=True, array_like=True, tag=6):
    """Reply with the whole rows of the first of these keys, as many as fit into a message."""

    keys: Annotated[list[Key], Meta(min_length=1, max_length=PAGE)]


class Digest(Struct, frozen=True, array_like=True, tag=7):
    """As ``List``, but reply with one row for each of the next pages: its last key, and its digest as the data."""

    after: Annotated[bytes, Meta(max_length=MAX_KEY)]
    parts: Annotated[bytes, Meta(max_length=PARTS)]


class Collect(Struct, frozen=True, array_like=True, tag=8):
    """Store these rows without states, or delete them. Reply with those that have to stay. See ``collection``.

    It holds only during the sweep ``step``.
    """

    step: tuple[Number, Number]
    deletes: bool
    rows: Annotated[tuple[Row, ...], Meta(max_length=PAGE)]


class Due(Struct, frozen=True, array_like=True, tag=9):
    """Reply with a page of the keys that are due by ``until_ms``, in the order of time and key, after such a pair.

    Each row has the time in place of its promise.
    """

    parts: Annotated[bytes, Meta(max_length=PARTS)]
    until_ms: Number
    after_ms: Number
    after: Annotated[bytes, Meta(max_length=MAX_KEY)]


Request = Get | Promise | Write | Check | List | Copy | Digest | Collect | Due


class Reply(Struct, frozen=True, array_like=True, gc=False):
    """``failure`` says why the replica could not do it. It may be asked again."""

    grants: bool
    rows: Annotated[tuple[Row, ...], Meta(max_length=PAGE)] = ()
    failure: Annotated[str, Meta(max_length=2000)] | None = None


GRANTED: Final = Reply(True)
REFUSED: Final = Reply(False)
DAMAGED_COPY: Final = Reply(False, failure="its copy is damaged")


def failed(text: str) -> Reply:
    return Reply(False, failure=encodable(text)[:2000])


class Requests(Struct, frozen=True, array_like=True, tag="requests"):
    """Numbered requests to the voter ``voter_id``. It performs them only if it is at the same step of the roster."""

    step: tuple[Number, Number]
    voter_id: Number
    items: Annotated[list[tuple[Number, Request]], Meta(max_length=MAX_BATCH)]


class Replies(Struct, frozen=True, array_like=True, tag="replies"):
    voter_id: Number
    has_saved: bool
    items: Annotated[list[tuple[Number, Reply]], Meta(max_length=MAX_BATCH)]


class Inquiry(Struct, frozen=True, array_like=True, tag="inquiry"):
    """To any member, from a host that would bootstrap a roster: do you know of one?"""


class Known(Struct, frozen=True, array_like=True, tag="known"):
    """The answer: the hosts that were last known to hold saved states."""

    hosts: Annotated[tuple[Annotated[str, Meta(max_length=255)], ...], Meta(max_length=MAX_VOTERS)]


Message = messages.Message | Requests | Replies | Inquiry | Known

encode: Final = msgpack.Encoder().encode
decode: Final = msgpack.Decoder(Message).decode
