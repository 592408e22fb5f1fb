"""Fixes a reply to another node when its method returns.

Other code runs before the reply of a task leaves, and may reuse a buffer that the reply holds. To send the reply at
once would change its order with that code's messages, and with a crash of the server. So only its encoding comes first.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.errors import EncodeError, Refused
from barrel_p2p.process.call import is_one_way
from barrel_p2p.process.process import Process, alias_in
from barrel_p2p.servers.results import NO_VALUES, Marker, Reply
from barrel_p2p.term.types import Atom, ImproperList, Pid, Reference


class FixedAnswer(Struct):
    """The usual form, for a ``Remote.call``. That call ends with the connection that has made the encoding."""

    value: Any
    encoded: object

    def send(self, process: Process, address: Any) -> bool:
        return process.runtime.answer_remote(process, address, self.encoded)


class FixedMessage(Struct):
    """The form ``{Tag, Reply}``."""

    value: Any
    try_to_send: Callable[[], bool]

    def send(self, process: Process, address: Any) -> bool:
        return self.try_to_send()


#: Their ``send`` returns False if the encoding is of no use any more, as when the caller has left.
FIXED: Final = frozenset((FixedAnswer, FixedMessage))
UNCHANGING: Final = frozenset((type(None), bool, int, float, str, bytes, Atom, Pid, Marker, *FIXED))


def fixed(process: Process, from_: Any, result: Any) -> Any:
    """The result of a call in a form that no later change affects, if its caller is on another node."""
    caller, tag = from_
    runtime = process.runtime
    if type(result) in UNCHANGING or caller.node == runtime.name or runtime.remote is None:
        return result
    value = result
    if issubclass(type(result), NO_VALUES):
        if not isinstance(result, Reply) or isinstance(result.value, Refused):
            return result
        value = result.value
    is_usual = type(tag) is ImproperList and type(tag.tail) is Reference
    alias = tag.tail if is_usual else alias_in(tag)
    try:
        encoded = None if alias is None else runtime.remote.encode_answer(alias, value)
        if encoded is not None:
            return FixedAnswer(value, encoded)
        if is_one_way(tag):
            return result
        send = runtime.remote.encode_reply(process, from_, value)
    except EncodeError:  # Sending it reports the error.
        return result
    return Reply(runtime.snapshot(value)) if send is None else FixedMessage(value, send)


async def fixing(process: Process, from_: Any, handler: Callable[..., Awaitable[Any]], *arguments: Any) -> Any:
    return fixed(process, from_, await handler(*arguments))
