"""Carries the trace context of a sender to a server, and lets the library start spans."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from typing import Any, Final, Protocol

from barrel_p2p.process.names import ServerName

#: The message with which a stream is cancelled when its reader has left. That isn't an error of the server.
READER_LEFT: Final = "the reader has left"

Within = Callable[[], AbstractContextManager[object]]


class Traced(tuple[Any, ...]):
    """A message that has the trace context of its sender. Entering ``within()`` activates the context.

    It is equal to the tuple that was sent, so code that ignores the context sees a normal message.
    """

    within: Within

    @classmethod
    def of(cls, message: tuple[Any, ...], within: Within) -> Traced:
        traced = cls(message)
        traced.within = within
        return traced


class Span(Protocol):
    """A span that is the current one of the task that has started it."""

    def leave(self) -> None:
        """Stop being the current span of that task. Tasks that it has started meanwhile stay in the span."""

    def end(self, error_type: str | None) -> None: ...


class Spans(Protocol):
    """Starts the spans of callers and of entities."""

    def client(self, target: str, method: str) -> Span: ...
    def call(self, kind: str, key: str, method: str) -> Span: ...
    def save(self, kind: str, key: str) -> Span: ...


class Tracing:
    """The tracing of one node. It is off until ``tracing.propagate`` sets the attributes.

    Attributes:
        capture: Returns the current context, or None if it is empty.
    """

    __slots__ = ("capture", "spans")

    def __init__(self) -> None:
        self.capture: Callable[[], Within | None] | None = None
        self.spans: Spans | None = None

    async def calling(self, target: str, method: str, call: Awaitable[Any]) -> Any:
        """Await a call within a span that gets the caller's outcome. The library's own services get none."""
        if self.spans is None or target == "net_kernel" or target.startswith("barrel_p2p_"):
            return await call
        span = self.spans.client(target, method)
        error_type = None
        try:
            return await call
        except BaseException as error:
            error_type = error_type_of(error)
            raise
        finally:
            span.leave()
            span.end(error_type)

    def local(self, request: tuple[Any, ...]) -> tuple[Any, ...]:
        """Add the current context to a call or cast for a process of this node."""
        within = None if self.capture is None else self.capture()
        return request if within is None else Traced.of(request, within)


def target_name(to: Any, otherwise: str = "server") -> str:
    """The first part of the name of a caller's span. It has no pid and no key, because those are countless."""
    match to:
        case ServerName(registry="entities", name=(str(name), _)) | ServerName(registry="pool", name=str(name)):
            return str(name)
        case ("local", str(name)) | (str(name), _) | str(name):
            return str(name)
    return otherwise


def error_type_of(error: BaseException) -> str:
    return type(error).__name__ if isinstance(error, Exception) else "interrupted"


def is_left_by_reader(error: BaseException) -> bool:
    return isinstance(error, asyncio.CancelledError) and any(each is READER_LEFT for each in error.args)
