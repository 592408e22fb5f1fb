"""The budget of the replies in a busy channel.

A call can wait before it is encoded. A reply can't, because its value may change, and a batch or many concurrent calls
may end at once. No await of the program would help. So replies have a budget beside ``send_hard_limit``. Beyond that
budget a large reply fails its own call, and the connection stays.
"""

from __future__ import annotations

from typing import Any, Final

from barrel_p2p.distribution.control import Op
from barrel_p2p.distribution.limits import Limit, Limits
from barrel_p2p.net.connection import Connection
from barrel_p2p.options import MIN_MESSAGE
from barrel_p2p.process.reasons import is_signal, is_word
from barrel_p2p.servers.streamed import ITEM

#: Replies may take this multiple of ``send_hard_limit``. By default that holds a batch of 32 results of 16 MiB.
REPLY_FACTOR: Final = 2


def is_reply(control: tuple[Any, ...], message: Any) -> bool:
    """Whether a message is the reply to a call, the result of an rpc, or an item of a stream."""
    if control[0] == Op.PAYLOAD_MONITOR_P_EXIT:
        return is_result(control, message)
    return control[0] in (Op.ANSWER, Op.ALIAS_SEND, Op.ALIAS_SEND_TT) or is_signal(message, ITEM, 3)


def is_result(control: tuple[Any, ...], message: Any) -> bool:
    """Whether a message is the exit reason that carries the result of an rpc."""
    is_down = control[0] == Op.PAYLOAD_MONITOR_P_EXIT
    return is_down and type(message) is tuple and len(message) == 3 and is_word(message[1], "return")


class UnsentReplies:
    """The replies in one channel, for as long as it is busy.

    Attributes:
        bytes: By how much they have made the queue grow.
    """

    def __init__(self, connection: Connection, limits: Limits, hard_limit: int) -> None:
        self._connection: Final = connection
        self._limits: Final = limits
        self._hard_limit: Final = hard_limit
        self._queued = 0
        self._is_full = False
        self.bytes = 0

    def count(self, queued: int, excess: int, *, is_reply: bool) -> None:
        """Update the budget after a send. Of the ``queued`` bytes, ``excess`` count towards no limit."""
        if is_reply and not self._is_full:
            self.bytes += max(0, queued - self._queued)
        self.bytes = min(self.bytes, queued)
        self._queued = queued
        is_full = self.bytes > REPLY_FACTOR * self._hard_limit + excess
        if is_full != self._is_full:
            self._is_full = is_full
            self._connection.limit_sends(self._short_limit() if is_full else self._limits.user, self._limits.service)

    def clear(self) -> None:
        self.count(0, 0, is_reply=False)

    def _short_limit(self) -> Limit:
        name = (
            f"the room in its channel, whose unsent replies take {REPLY_FACTOR} times "
            f"send_hard_limit={self._hard_limit}: run fewer calls at once, or raise that option"
        )
        return Limit(MIN_MESSAGE, name)
