"""Takes a snapshot of a reply to another node, or of an entity, when its method returns.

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
from barrel_p2p.servers.results import CALLER_LEFT, NO_VALUES, Marker, Reply, Stop
from barrel_p2p.support import fast
from barrel_p2p.term.codec import is_term
from barrel_p2p.term.refusals import copy_as
from barrel_p2p.term.types import Atom, Pid, Reference


class AnswerSnapshot(Struct):
    """The usual form, for a ``Remote.call``. That call ends with the connection that has made the encoding."""

    value: Any
    encoded: object

    def send(self, process: Process, address: Any) -> bool:
        return process.runtime.answer_remote(process, address, self.encoded)


class MessageSnapshot(Struct):
    """The form ``{Tag, Reply}``."""

    value: Any
    try_to_send: Callable[[], bool]

    def send(self, process: Process, address: Any) -> bool:
        return self.try_to_send()


class CopySnapshot(Struct):
    """An entity's reply to a caller of its own node. It passes the ``CopyingWaiter``, which would copy it again."""

    value: Any

    def send(self, process: Process, address: Any) -> bool:
        copying = _copying_waiter(process, address)
        if copying is None:
            return False
        copying.waiter.set_result(self.value)
        return True


#: Their ``send`` returns False if the encoding is of no use any more, as when the caller has left.
SNAPSHOTS: Final = frozenset((AnswerSnapshot, MessageSnapshot, CopySnapshot))
SCALARS: Final = frozenset((type(None), bool, int, float, str, bytes, Atom, Pid))
UNCHANGING: Final = frozenset((*SCALARS, Marker, *SNAPSHOTS))


def snapshot_reply(process: Process, from_: Any, result: Any) -> Any:
    """The result of a call in a form that no later change affects. A plain server shares it with a local caller."""
    is_plain = not issubclass(type(result), NO_VALUES)
    try:
        encoded = fast.encode_answer(process.runtime, from_[1], result) if is_plain else None
        if encoded is not None:
            return AnswerSnapshot(result, encoded)
        return _snapshot_unusual(process, from_, result)
    except EncodeError:  # Sending it reports the error.
        return result


def _snapshot_unusual(process: Process, from_: Any, result: Any) -> Any:
    caller, tag = from_
    runtime = process.runtime
    is_local = caller.node == runtime.name
    if (is_local and process.isolation is None) or runtime.remote is None:
        return result
    alias = alias_in(tag)
    copying = _copying_waiter(process, alias) if is_local else None
    if is_one_way(tag) or (is_local and copying is None):
        return result
    if isinstance(result, Stop):
        return result if type(result.reply) in UNCHANGING else Stop(result.reason, _snapshot(process, result.reply))
    value = result.value if isinstance(result, Reply) else result
    if isinstance(value, Refused):  # It stays a refusal for the metrics.
        refusal = _snapshot(process, value)
        return Reply(refusal) if isinstance(result, Reply) else refusal
    if copying is not None:
        return CopySnapshot(copying.isolation.copy(value))
    encoded = None if alias is None else runtime.remote.encode_answer(alias, value)
    if encoded is not None:
        return AnswerSnapshot(value, encoded)
    send = runtime.remote.encode_reply(process, from_, value)
    return Reply(runtime.snapshot_reply(value)) if send is None else MessageSnapshot(value, send)


def _snapshot(process: Process, reply: Any) -> Any:
    if reply is CALLER_LEFT or isinstance(reply, BaseExceptionGroup):  # ``copy_as`` can't allocate a group.
        return reply
    if not isinstance(reply, Refused):
        return process.runtime.snapshot_reply(reply)
    if not is_term(reply.reason):  # A local caller gets it uncopied, so nobody would rebuild its objects.
        return reply
    return copy_as(type(reply), reply, process.runtime.snapshot)


def _copying_waiter(process: Process, alias: object) -> CopyingWaiter | None:
    waiter = process.runtime.aliases.get(alias._etf) if type(alias) is Reference else None
    return waiter if type(waiter) is CopyingWaiter and not waiter.done() else None


async def run_and_snapshot(
    process: Process, from_: Any, handler: Callable[..., Awaitable[Any]], *arguments: Any
) -> Any:
    result = await handler(*arguments)
    return result if type(result) in UNCHANGING else snapshot_reply(process, from_, result)


async def run_and_snapshot_buffer(
    process: Process, from_: Any, handler: Callable[..., Awaitable[Any]], *arguments: Any
) -> Any:
    """Take only an array or a buffer. Middleware may still complete another result, as a commit gives a row its id."""
    result = await handler(*arguments)
    value = result.value if type(result) is Reply else result
    is_buffer = isinstance(value, (bytearray, memoryview)) or hasattr(type(value), "__array_interface__")
    return snapshot_reply(process, from_, result) if is_buffer else result
