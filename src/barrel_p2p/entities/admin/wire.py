"""The requests of operators to a host. Each message is one binary of MessagePack, sent to ``SERVICE``."""

from __future__ import annotations

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct, msgpack

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.entities.admin.reports import EntityHost, Forgetting
from barrel_p2p.entities.reminders.own import MAX_NAME
from barrel_p2p.storage.contract import MAX_KEY, MAX_RECORD
from barrel_p2p.storage.embedded.roster.roster import MAX_VOTERS
from barrel_p2p.term.types import Atom

SERVICE: Final = Atom(Feature.STATE_ADMIN.value)

Row = Annotated[bytes, Meta(min_length=2, max_length=MAX_KEY)]
State = Annotated[bytes, Meta(max_length=MAX_RECORD)]  # empty: there is none
Entry = tuple[bytes, bytes]  # a key and its value

PAGE_ROWS: Final = 256  # The most keys in one request.
PAGE_BYTES: Final = 256 << 10  # A page is full at this size. With one more record, it is still below ``MIN_ACCEPTED``.
Rows = Annotated[tuple[Row, ...], Meta(max_length=PAGE_ROWS)]


def size_of(entry: Entry) -> int:
    return len(entry[0]) + len(entry[1])


class Reminder(Struct, frozen=True, array_like=True):
    """A reminder of an entity. Backups have it in this form. ``key`` is the stored term, with its Python types."""

    row: Row
    key: bytes
    name: Annotated[str, Meta(min_length=1, max_length=MAX_NAME)]
    at_ms: Annotated[int, Meta(ge=-(1 << 62), le=1 << 62)]


class List(Struct, frozen=True, tag="list"):
    """Asks for the next keys or reminders of a listing. The cursor 0 begins one.

    The reminders are those that are in no record. A host of 0.14.0 must be told so with ``whole``.
    """

    cursor: int
    of_reminders: bool = False
    whole: bool = False


class Read(Struct, frozen=True, tag="read"):
    """Asks for the state of a key."""

    row: Row


class Delete(Struct, frozen=True, tag="replace"):
    """Delete a state, and end the key's process. The result says whether there was a state.

    ``state`` and ``overwrites`` never vary, but a host of 0.14.0 requires them.
    """

    row: Row
    removes_reminders: bool = False
    state: Annotated[bytes, Meta(max_length=0)] = b""
    overwrites: bool = True


class Locate(Struct, frozen=True, tag="locate"):
    """The result names the host that runs the key, if there is one.

    Attributes:
        restarts: That host also replaces the process.
        is_passed_on: Another host asks, so the receiver answers only for itself.
    """

    row: Row
    restarts: bool = False
    is_passed_on: bool = False


class RemindersOf(Struct, frozen=True, tag="reminders"):
    """The result has the times of a key's reminders, in the order in which they are due."""

    row: Row


class Hosts(Struct, frozen=True, tag="hosts"):
    pass


class Forget(Struct, frozen=True, tag="forget"):
    """``is_passed_on``: another host has chosen the receiver, which must not choose again."""

    names: Annotated[tuple[str, ...], Meta(max_length=2 * MAX_VOTERS)]
    accepts_loss: bool
    is_dry_run: bool
    is_passed_on: bool = False


class Init(Struct, frozen=True, tag="init"):
    """To any node, and for no kind. The result says whether it knew of an earlier one.

    ``is_passed_on``: the node initializes nothing. The result's ``names`` are errors about lost hosts.
    """

    is_passed_on: bool = False


class Scan(Struct, frozen=True, tag="scan"):
    """Asks for the next keys with their states, or for the ``whole`` entries of a backup. The cursor 0 begins."""

    cursor: int
    whole: bool


class RestoreAll(Struct, frozen=True, tag="restore all"):
    """Store entries of a backup. The result counts the keys that keep their states, and has those that differ."""

    entries: Annotated[
        tuple[tuple[Row, Annotated[bytes, Meta(min_length=1, max_length=MAX_RECORD)]], ...], Meta(max_length=PAGE_ROWS)
    ]
    overwrites: bool


class ReleaseAll(Struct, frozen=True, tag="release all"):
    """Give the reminders that a restore has held their real times."""

    rows: Rows
    is_passed_on: bool = False


class EvictAll(Struct, frozen=True, tag="evict all"):
    """Between hosts: end the processes of these keys at once.

    The result has the keys that may have begun to save. Only the records of the keys in ``timed`` may be due.
    """

    rows: Rows
    timed: Rows


class Survey(Struct, frozen=True, tag="survey"):
    """Asks what a node has. Unless it ``is_needed``, a node that has nothing answers any peer."""

    is_needed: bool


class Pause(Struct, frozen=True, tag="pause"):
    """Let all reminders of a node wait, or renew that pause.

    The result counts those that still run. It says ``found`` if one may have begun outside of the pause: in a kind that
    was registered since the last request, or at any time before the first one.
    """

    token: int
    is_restore: bool
    renews: bool


class Resume(Struct, frozen=True, tag="resume"):
    token: int


class ReadTable(Struct, frozen=True, tag="read table"):
    """Asks for the next entries of a persistent map. Without a name, the table is that of ``node.reminders``."""

    name: str | None
    cursor: int


class WriteTable(Struct, frozen=True, tag="write table"):
    """The result is as for ``RestoreAll``, but has the keys that differ in ``keys``."""

    name: str | None
    entries: Annotated[tuple[Entry, ...], Meta(max_length=PAGE_ROWS)]
    overwrites: bool


class SyncTable(Struct, frozen=True, tag="sync table"):
    """Answer when the node's copy has caught up with the other copies.

    ``sources``: it also merges the copies of these nodes, whose latest writes may still be on their way.
    ``flushes``: the copy must be on its disk too. A backup doesn't ask for that, so that it works on a full disk.
    """

    name: str | None
    sources: tuple[Annotated[str, Meta(max_length=255)], ...] = ()
    flushes: bool = False


PageRequest = Scan | RestoreAll | ReleaseAll | EvictAll
NodeRequest = Survey | Pause | Resume | ReadTable | WriteTable | SyncTable  # to any node, and for no kind
KindRequest = List | Read | Delete | Locate | RemindersOf | Hosts | Forget | PageRequest
Request = KindRequest | NodeRequest | Init


class Inventory(Struct, frozen=True):
    """What a node has, and what it knows of its cluster.

    Attributes:
        members: The living Python members.
        runners: The nodes that host a kind, or have a function or a subscriber for ``node.reminders``.
        kinds: Those that the node hosts.
        unused_kinds: Those of them that wait for ``init``, and so have never saved.
        saved_kinds: Those that have saved states in the embedded store, on whichever hosts.
        maps: The persistent maps that are open on the node.
        closed_maps: Those that only have a file there.
        deleted_maps: Those that the program has deleted there, each with other holders.
        unreached: The node's contacts and former members, if it has never met a member in this incarnation.
    """

    is_ready: bool
    members: tuple[str, ...]
    runners: tuple[str, ...]
    kinds: tuple[str, ...]
    unused_kinds: tuple[str, ...]
    saved_kinds: tuple[str, ...]
    maps: tuple[str, ...]
    closed_maps: tuple[str, ...]
    deleted_maps: dict[str, tuple[str, ...]]
    unreached: tuple[str, ...]


class Result(Struct, frozen=True, omit_defaults=True, tag="result"):
    """Each request fills its own fields. ``cursor`` is 0 on the last page."""

    rows: tuple[Row, ...] = ()
    reminders: tuple[Reminder, ...] = ()
    due: tuple[tuple[str, int], ...] = ()  # names of reminders, with their times in milliseconds
    cursor: int = 0
    state: State = b""
    found: bool = False
    runs_on: str | None = None
    hosts: tuple[EntityHost, ...] = ()
    forgetting: Forgetting | None = None
    entries: tuple[Entry, ...] = ()
    keys: tuple[bytes, ...] = ()
    count: int = 0
    expired: int = 0  # for ``WriteTable``: the entries that were left out, because their time is up
    names: tuple[str, ...] = ()  # for ``Pause``: the runners that the node has seen since the pause began
    inventory: Inventory | None = None


class Failure(Struct, frozen=True, tag="failure"):
    error: Literal["refused", "unavailable", "disk"]
    text: str


class Working(Struct, frozen=True, tag="working"):
    """The host is still at it. Copying a large store has no time limit."""


class Question(Struct, frozen=True, tag="question"):
    number: int
    kind: Annotated[str, Meta(max_length=100)]
    request: Request


class Answer(Struct, frozen=True, tag="answer"):
    number: int
    outcome: Result | Failure | Working


encode: Final = msgpack.encode
decode: Final = msgpack.Decoder(Question | Answer).decode
