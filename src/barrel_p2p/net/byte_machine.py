"""The part that the machines of the key exchange and of the distribution handshake share.

A byte machine takes bytes (``receive_data``), offers bytes (``data_to_send``) and reports one event at a time
(``next_event``). Nothing that a peer sends makes it raise: a broken rule is the event ``Failed``. After ``Failed`` or
its last event a machine ignores its input.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, ClassVar, Final, Generic, TypeVar

from msgspec import Struct

from barrel_p2p.term.types import Atom

EventT = TypeVar("EventT")


class Bad(Struct, frozen=True):
    """An invalid message. ``reason`` becomes that of ``Failed``, and ``detail`` says what the peer has sent."""

    reason: str
    detail: str


class NeedData(Struct, frozen=True):
    """There is nothing to tell until more bytes, an answer of the driver or the deadline come."""


@dataclass(frozen=True, slots=True)
class Failed:
    """The exchange is over. Send what ``data_to_send`` still holds, then close the connection.

    Attributes:
        reason: A short word for metrics and for ``AuthError`` and ``HandshakeError``.
        message: Whose fault it is, and what to do.
        details: The values of the message, for programs.
    """

    reason: str
    message: str
    details: Mapping[str, Any] = field(default_factory=dict, compare=False)


NEED_DATA: Final = NeedData()


class ByteMachine(Generic[EventT]):
    """Collects the bytes of a peer and cuts frames off them. Keeps the deadline, and the events for the driver.

    Attributes:
        peer: The name that the peer claims, once it is known.
        deadline: Time of the next ``tick``, in monotonic seconds. It can move.
    """

    _STRANGER: ClassVar[str]  # says who else might send bytes that make no sense

    def __init__(self, deadline: float) -> None:
        self.peer: Atom | None = None
        self.deadline = deadline
        self._over = False
        self._in = bytearray()
        self._events: deque[EventT | Failed] = deque()

    def next_event(self) -> EventT | Failed | NeedData:
        """Return the next event, or ``NeedData``."""
        return self._events.popleft() if self._events else NEED_DATA

    def peek(self) -> EventT | Failed | NeedData:
        """Return what ``next_event`` will."""
        return self._events[0] if self._events else NEED_DATA

    def connection_lost(self, why: str = "") -> None:
        """Tell the machine that the connection is gone."""
        raise NotImplementedError

    def tick(self, now: float) -> None:
        """Fail if the deadline has passed."""
        if not self._over and now > self.deadline:
            self._timed_out()

    def _timed_out(self) -> None:
        raise NotImplementedError

    def _next_frame(self, largest: int, width: int = 2) -> bytes | None:
        """Return the body of the next complete frame, whose length has ``width`` bytes. Fail if it is too long."""
        size = int.from_bytes(self._in[:width], "big")
        if size > largest:
            self._fail("malformed", f"{self._who} announced a message of {size} bytes. {self._STRANGER}")
        if len(self._in) < width + size:
            return None
        body = bytes(self._in[width : width + size])
        del self._in[: width + size]
        return body

    def _fail(self, reason: str, message: str, **details: Any) -> None:
        self._in.clear()
        self._end(Failed(reason, message, details))

    def _end(self, event: EventT | Failed) -> None:
        self._over = True
        self._events.append(event)

    @property
    def _who(self) -> str:
        return "The peer" if self.peer is None else str(self.peer)
