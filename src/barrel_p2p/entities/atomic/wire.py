"""The form of an atomic call, and of the answers that only its handle sees.

The request is ``{'$atomic', {Header, Given}, Request}``. ``Header`` is a ``CallHeader`` in MessagePack, and ``Given``
is the id as the program has given it, or None.
"""

from __future__ import annotations

import re
from hashlib import blake2b
from typing import Annotated, Any, Final

from msgspec import DecodeError, Meta, Struct, msgpack

from barrel_p2p.errors import CallError
from barrel_p2p.process.reasons import is_signal
from barrel_p2p.servers.server_loop import REPLY_NOT_SENT
from barrel_p2p.term.keys import canonical
from barrel_p2p.term.refusals import CODE
from barrel_p2p.term.types import Atom

RETRY: Final = Atom("$again")  # The refusal ``{RETRY, Text}``: the method has not run, and the caller should retry.
NOT_ATOMIC: Final = Atom("$not_atomic")  # The refusal of a host whose version of the method is not atomic.
STOPPED: Final = Atom("$stopped")  # ``{STOPPED, Reason}`` is stored for a method that has stopped without a reply.
FULL: Final = "full"  # The code of a ``RETRY``: the record has no room for the reply.
ID_REUSED: Final = "request_id_reused"  # The code of a refusal: the key has had the id with other arguments.
# Hosts of 0.14.0 send no code, and its callers read none. These texts can't change while it may be in the cluster.
FULL_TEXT: Final = "it is overloaded: too many of its calls may still be repeated"
ID_REUSED_TEXT: Final = "{} has had the request_id {} with other arguments"

ID_BYTES: Final = 16
DIGEST_BYTES: Final = 8  # The size of the hash of a call's arguments.
ACK_DELAY_S: Final = 1.0  # The longest time that a ticket waits for a call that could carry it.
MAX_PINNED_S: Final = 1 << 40


class CallHeader(Struct, array_like=True, gc=False):
    """What a caller says about its call.

    Attributes:
        id: The same in each retry.
        arguments: A digest of the request, if the id was given.
        is_external: The id may be used again after this caller has ended.
        is_first: No other copy of this call can be under way.
        pinned_s: How long the call may be retried.
        acknowledged: The tickets of earlier calls to the key that their callers won't retry.
        ticket: It tells the callers of an external id apart. Any other id is its own ticket.
        step: The number of other replies that are kept for the caller's run.
    """

    id: Annotated[bytes, Meta(min_length=ID_BYTES, max_length=ID_BYTES)]
    arguments: Annotated[bytes, Meta(max_length=ID_BYTES)] = b""
    is_external: bool = False
    is_first: bool = True
    pinned_s: Annotated[int, Meta(gt=0, le=MAX_PINNED_S)] = 1
    acknowledged: list[bytes] = []
    ticket: Annotated[bytes, Meta(max_length=ID_BYTES)] = b""
    step: Annotated[int, Meta(ge=0)] = 0


class Ack(Struct, array_like=True, gc=False):
    """What a node tells one key about its replies.

    Attributes:
        tickets: Their callers won't retry.
        released: The tickets of holds that end. Each has its guard: the seconds for which a late call may arrive.
        renewed: The tickets of holds that are still needed.
    """

    tickets: list[bytes] = []
    released: dict[bytes, Annotated[int, Meta(ge=0)]] = {}
    renewed: list[bytes] = []

    def __len__(self) -> int:
        return len(self.tickets) + len(self.released) + len(self.renewed)

    def extend(self, other: Ack) -> None:
        self.tickets += other.tickets
        self.released |= other.released
        self.renewed += other.renewed


encode_acks: Final = msgpack.Encoder().encode
_decode_acks: Final = msgpack.Decoder(list[Ack]).decode
encode_header: Final = msgpack.Encoder().encode
_decode_header: Final = msgpack.Decoder(CallHeader).decode


def read_header(term: Any) -> CallHeader | None:
    try:
        return _decode_header(term[0]) if type(term) is tuple and len(term) == 2 else None
    except (DecodeError, TypeError, ValueError):
        return None


def read_acks(data: bytes) -> list[Ack] | None:
    try:
        return _decode_acks(data)
    except DecodeError:
        return None


def code_of(error: CallError) -> Any:
    """The code of a host's refusal. It is None for the program's refusals, and for other errors."""
    return vars(error).get(CODE) or _code_in_0_14(error.reason)


def _code_in_0_14(reason: Any) -> str | None:
    if type(reason) is not str:
        return FULL if is_signal(reason, RETRY, 2) and reason == (RETRY, FULL_TEXT) else None
    if reason.startswith("the request was handled, but the reply was not sent"):
        return REPLY_NOT_SENT
    return ID_REUSED if re.fullmatch(ID_REUSED_TEXT.format(".+", ".{1,200}"), reason) else None


def external_id(given: Any) -> bytes:
    return digest(((), given))


def digest(term: Any) -> bytes:
    """Records and other systems store these digests, so they must be the same in every release."""
    return blake2b(canonical(term), digest_size=ID_BYTES).digest()
