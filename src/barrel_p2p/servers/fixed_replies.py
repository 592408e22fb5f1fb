"""Fixes a reply to another node when its method returns.

Other code runs before the reply of a task leaves, and may reuse a buffer that the reply holds. To send the reply at
once would change its order with that code's messages, and with a crash of the server. So only its encoding comes first.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

from barrel_p2p.errors import EncodeError, Refused
from barrel_p2p.process.call import is_one_way
from barrel_p2p.process.process import Process
from barrel_p2p.servers.results import NO_VALUES, Marker, Reply
from barrel_p2p.term.types import Atom, Pid

_UNCHANGING: Final = frozenset((type(None), bool, int, float, str, bytes, Atom, Pid, Marker))


class FixedReply(Reply):
    """``send`` returns False if the encoding is of no use any more, as when the caller has left."""

    __slots__ = ("send",)

    send: Callable[[], bool]


def fixed(process: Process, from_: Any, result: Any) -> Any:
    """The result of a call in a form that no later change affects, if its caller is on another node."""
    runtime = process.runtime
    if type(result) in _UNCHANGING or from_[0].node == runtime.name or runtime.remote is None:
        return result
    if is_one_way(from_[1]):
        return result
    value = result
    if issubclass(type(result), NO_VALUES):
        if type(result) is not Reply or isinstance(result.value, Refused):
            return result
        value = result.value
    try:
        send = runtime.remote.encode_reply(process, from_, value)
    except EncodeError:  # Sending it reports the error.
        return result
    if send is None:
        return Reply(runtime.snapshot(value))
    reply = FixedReply(value)
    reply.send = send
    return reply


async def fixing(process: Process, from_: Any, handler: Callable[..., Awaitable[Any]], *arguments: Any) -> Any:
    return fixed(process, from_, await handler(*arguments))
