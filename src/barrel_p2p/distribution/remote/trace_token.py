"""Sends a trace context with a message, as the trace token of Erlang's control messages.

The ``_TT`` forms of sends and spawns have a field for the token of OTP's sequential tracing. Between Python nodes it
holds ``{barrel_p2p_trace, #{Name => Value}}``, the headers of OpenTelemetry's propagators. A Python node that doesn't
trace ignores the token, and every Python node ignores the tokens of Erlang nodes. Erlang nodes get no token from us,
because they would take it for their own.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any, Final

from barrel_p2p.distribution.channel import Channel, Control
from barrel_p2p.distribution.control import with_token
from barrel_p2p.distribution.pending import Pending
from barrel_p2p.process.call import GEN_CALL, GEN_CAST
from barrel_p2p.process.traced import Traced, Tracing, Within
from barrel_p2p.term.types import Atom

TRACE: Final = Atom("barrel_p2p_trace")
MAX_HEADERS: Final = 8  # in a token; OpenTelemetry's usual propagators need three
MAX_HEADER: Final = 8_192  # characters of a name or value; the limit of W3C baggage

Headers = dict[str, str]


class Propagation(Tracing):
    """The trace contexts of one node. Off until ``tracing.propagate`` sets the functions.

    Attributes:
        headers: Returns the headers of the current context, empty if there is none.
        within: Enters the context that some headers describe.
    """

    __slots__ = ("headers", "within")

    def __init__(self) -> None:
        super().__init__()
        self.headers: Callable[[], Headers] | None = None
        self.within: Callable[[Headers], AbstractContextManager[object]] | None = None

    def outgoing(self, way: Channel | Pending, control: Control) -> Control:
        """Add the current context to a control message, if there is one and the peer understands it."""
        if self.headers is None or (isinstance(way, Channel) and not way.is_python):
            return control
        headers = self.headers()
        return with_token(control, (TRACE, headers)) if headers else control

    def incoming(self, token: Any, message: Any) -> Any:
        """Add the context in ``token`` to a call or cast. Other messages and tokens stay as they are."""
        headers = self._read(token)
        if headers is None or self.within is None or not _is_request(message):
            return message
        return Traced.of(message, partial(self.within, headers))

    def trace_in(self, token: Any) -> Within:
        """What enters the context in ``token``, if it has one."""
        headers = self._read(token)
        if headers is None or self.within is None:
            return nullcontext
        return partial(self.within, headers)

    def _read(self, token: Any) -> Headers | None:
        if self.within is None or type(token) is not tuple or len(token) != 2 or token[0] != TRACE:
            return None
        headers = token[1]
        if type(headers) is not dict or len(headers) > MAX_HEADERS:
            return None
        if not all(type(text) is str and len(text) <= MAX_HEADER for pair in headers.items() for text in pair):
            return None
        return headers


def _is_request(message: Any) -> bool:
    """Whether a message is a call or a cast. Only these have a handler that can run in a context."""
    return type(message) is tuple and bool(message) and type(message[0]) is Atom and message[0] in (GEN_CALL, GEN_CAST)
