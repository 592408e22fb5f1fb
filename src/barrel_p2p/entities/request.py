"""A call as an entity receives it. This is the only place that takes the wrappers off a request.

From the outside in, each wrapper is optional::

    {'$within', Seconds, _}      the timeout, see ``overload.admission``
    {'$atomic', Header, _}       see ``atomic.wire``
    {'$stream', Relay, _}        see ``servers.streamed``
    {'$keywords', _, Keywords}   see ``servers.methods``

Any server understands the last two, so they stay on the request.
"""

from __future__ import annotations

from typing import Any, Final

from msgspec import Struct

from barrel_p2p.process.accepted_calls import call_reference
from barrel_p2p.process.call import GEN_CALL, WITHIN, reply_address
from barrel_p2p.servers.methods import KEYWORDS
from barrel_p2p.servers.streamed import STREAM
from barrel_p2p.term.types import Atom, ImproperList, Pid, Reference

ATOMIC: Final = Atom("$atomic")
REMIND: Final = Atom("$barrel_p2p_reminder")  # {REMIND, Name} tells an entity that a reminder is due.


class Call(Struct):
    """One call.

    Attributes:
        request: What the server gets.
        ref: The reference of the caller's monitor. A hand-made call may have none.
        atomic: The header of a call that its caller retries.
        name: The method, or the word that the request begins with. It is empty if there is neither.
    """

    request: Any
    from_: Any
    ref: bytes | None
    timeout: float | None = None
    atomic: Any = None
    is_stream: bool = False
    name: str = ""

    @property
    def method(self) -> str:
        """The name, if it may be that of a method. A plain text may be data, which differs in each call."""
        return self.name if type(self.name) is Atom else ""


def read_call(request: Any, from_: Any = None) -> Call:
    call = Call(request, from_, from_ and reference_of(from_))
    for word in WITHIN, ATOMIC, STREAM, KEYWORDS:
        if type(request) is not tuple or len(request) != 3 or type(request[0]) is not Atom:
            break
        if request[0] != word:
            continue
        if word is WITHIN and type(request[1]) in (float, int):
            call.timeout = request[1]
            call.request = request = request[2]
        elif word is ATOMIC:
            call.atomic = request[1]
            call.request = request = request[2]
        elif word is STREAM:
            call.is_stream, request = True, request[2]
        elif word is KEYWORDS:
            request = request[1]
    name = request[0] if type(request) is tuple and request else request
    if isinstance(name, str):
        call.name = name
    return call


def call_in(message: Any) -> Call | None:
    """The call that a message is, if its caller has a monitor."""
    match message:
        case (Atom() as kind, (Pid(), _) as from_, request) if kind == GEN_CALL:
            call = read_call(request, from_)
            return call if call.ref else None
    return None


def reference_of(from_: Any) -> bytes | None:
    tag = from_[1]
    if type(tag) is ImproperList and type(tag.tail) is Reference and len(tag.elements) == 1:  # the usual form
        return tag.tail._etf
    ref = call_reference(from_, reply_address(*from_))
    return None if ref is None else ref._etf
