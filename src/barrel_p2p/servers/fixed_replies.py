"""Fixes a reply to another node, or of an entity, when its method returns.

Other code runs before the reply of a task leaves, and may reuse a buffer that the reply holds. To send the reply at
once would change its order with that code's messages, and with a crash of the server. So only its encoding comes first.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.errors import EncodeError, Refused
from barrel_p2p.process.call import is_one_way
from barrel_p2p.process.isolation import CopyingWaiter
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


class FixedCopy(Struct):
    """An entity's reply to a caller of its own node. It passes the ``CopyingWaiter``, which would copy it again."""

    value: Any

    def send(self, process: Process, address: Any) -> bool:
        copying = _copying_waiter(process, address)
        if copying is None:
            return False
        copying.waiter.set_result(self.value)
        return True


#: Their ``send`` returns False if the encoding is of no use any more, as when the caller has left.
FIXED: Final = frozenset((FixedAnswer, FixedMessage, FixedCopy))
UNCHANGING: Final = frozenset((type(None), bool, int, float, str, bytes, Atom, Pid, Marker, *FIXED))


def fixed(process: Process, from_: Any, result: Any) -> Any:
    """The result of a call in a form that no later change affects. A plain server shares it with a local caller."""
    caller, tag = from_
    runtime = process.runtime
    is_local = caller.node == runtime.name
    if type(result) in UNCHANGING or (is_local and process.isolation is None) or runtime.remote is None:
        return result
    value = result
    if issubclass(type(result), NO_VALUES):
        if not isinstance(result, Reply) or isinstance(result.value, Refused):
            return result
        value = result.value
    is_usual = type(tag) is ImproperList and type(tag.tail) is Reference
    alias = tag.tail if is_usual else alias_in(tag)
    if is_local:
        copying = _copying_waiter(process, alias)
        return result if copying is None else FixedCopy(copying.isolation.copy(value))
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


def _copying_waiter(process: Process, alias: object) -> CopyingWaiter | None:
    waiter = process.runtime.aliases.get(alias._etf) if type(alias) is Reference else None
    return waiter if type(waiter) is CopyingWaiter and not waiter.done() else None


async def fixing(process: Process, from_: Any, handler: Callable[..., Awaitable[Any]], *arguments: Any) -> Any:
    return fixed(process, from_, await handler(*arguments))
