"""The form of an atomic call, and what its method has done so far.

The request is ``{'$atomic', {Terms, Given}, Request}``. ``Terms`` is that class in MessagePack, and ``Given`` is the id
as the program has given it, or None.
"""

from __future__ import annotations

import asyncio
from contextvars import ContextVar
from typing import Annotated, Any, Final, Protocol

from msgspec import DecodeError, Meta, Struct, field, msgpack

from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.record.record import Change, Record
from barrel_p2p.process.process import Process
from barrel_p2p.term.types import Atom

ATOMIC: Final = Atom("$atomic")
AGAIN: Final = Atom("$again")  # The refusal ``{AGAIN, Text}``: the method has not run, and the caller should repeat.
NOT_ATOMIC: Final = Atom("$not_atomic")  # The refusal of a host whose version of the method is not atomic.
ID_BYTES: Final = 16
LONGEST_S: Final = 1 << 40


class Terms(Struct, array_like=True, gc=False):
    """What a caller says about its call.

    Attributes:
        id: The same in each repetition.
        arguments: A digest of the request, if the id was given.
        is_outside: The id may be used again after this caller has ended.
        is_first: No other copy of this call can be under way.
        pinned_s: The call may be repeated for so long.
        done: The tickets of earlier calls to the key that their callers won't repeat.
        ticket: It tells the callers of an id from outside apart. Any other id is its own ticket.
    """

    id: Annotated[bytes, Meta(min_length=ID_BYTES, max_length=ID_BYTES)]
    arguments: Annotated[bytes, Meta(max_length=ID_BYTES)]
    is_outside: bool
    is_first: bool
    pinned_s: Annotated[int, Meta(gt=0, le=LONGEST_S)]
    done: list[bytes]
    ticket: Annotated[bytes, Meta(max_length=ID_BYTES)] = b""


encode_terms: Final = msgpack.Encoder().encode
_decode_terms: Final = msgpack.Decoder(Terms).decode


def is_atomic(request: Any) -> bool:
    return type(request) is tuple and len(request) == 3 and type(request[0]) is Atom and request[0] == ATOMIC


def read_terms(term: Any) -> Terms | None:
    try:
        return _decode_terms(term[0]) if type(term) is tuple and len(term) == 2 else None
    except (DecodeError, TypeError, ValueError):
        return None


class RunningEntity(Protocol):
    """What the calls of an atomic method need of its entity."""

    process: Process
    key: Key

    @property
    def kind(self) -> str: ...
    async def record(self, *, max_age_s: float = ...) -> Record: ...


class Running(Struct):
    """An atomic method that runs.

    Attributes:
        pinned_until: Its caller may repeat it until this time.
        changes: What it has staged.
        nested: The entities and tickets of the calls that it has made with ids derived from its own.
        ended: Tasks outside the method wait for it with their changes. It exists only if there are any.
    """

    entity: RunningEntity
    terms: Terms
    given: Any
    pinned_until: float
    changes: list[Change] = field(default_factory=list)
    nested: list[tuple[Any, bytes]] = field(default_factory=list)
    ended: asyncio.Event | None = None
    is_open: bool = True  # The method has not returned yet.
    is_stored: bool = False

    @property
    def request_id(self) -> Any:
        return self.terms.id.hex() if self.given is None else self.given


#: The tasks that a method starts inherit it.
running: Final[ContextVar[Running | None]] = ContextVar("barrel_p2p_atomic_call", default=None)
