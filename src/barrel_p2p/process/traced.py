"""Carries the trace context of a sender to a server, and lets the library start spans."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, Protocol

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
    """Starts the spans of entities."""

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

    def local(self, request: tuple[Any, ...]) -> tuple[Any, ...]:
        """Add the current context to a call or cast for a process of this node."""
        within = None if self.capture is None else self.capture()
        return request if within is None else Traced.of(request, within)
