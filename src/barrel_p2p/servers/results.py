"""Special results for the callbacks of a server."""

from __future__ import annotations

from typing import Any, Final

from barrel_p2p.errors import Refused
from barrel_p2p.metrics.meter import Outcome
from barrel_p2p.process.reasons import NORMAL, as_reason, is_orderly


class Marker:
    """A special result of a server's callback.

    ``handle_call`` returns ``NOREPLY`` if ``reply`` will send the reply later. ``init`` returns ``IGNORE`` if the
    server should not start.
    """

    __slots__ = ("_name",)

    def __init__(self, name: str) -> None:
        self._name = name

    def __repr__(self) -> str:
        return self._name


NOREPLY: Final = Marker("NOREPLY")
"""A result of ``handle_call``: ``GenServer.reply`` will send the reply later."""
IGNORE: Final = Marker("IGNORE")
"""A result of ``init``: don't start the server. ``start`` raises ``StartError`` with reason ``ignore``."""
#: The result of a cancellable method whose caller has left. Nobody receives it.
CALLER_LEFT: Final = Refused("the caller has left")


class Reply:
    """A result of ``handle_call``: reply with ``value``, even if it is ``NOREPLY`` or a ``Stop``.

    >>> return Reply(Stop("a reply like any other"))
    """

    __slots__ = ("value",)

    def __init__(self, value: Any) -> None:
        self.value: Final = value
        """The reply that the caller gets."""


class Stop(Exception):
    """Stops the server. Any callback can return or raise it.

    >>> return Stop("shutdown", reply="bye")

    Args:
        reason: the exit reason (default ``normal``). A plain ``str`` means the atom.
        reply: the reply to the caller, from ``handle_call`` only. It is sent after ``terminate``. Without it the
            caller gets a ``CallError``.
    """

    def __init__(self, reason: Any = NORMAL, reply: Any = NOREPLY) -> None:
        super().__init__(reason)
        self.reason: Final = as_reason(reason)
        """The exit reason of the server."""
        self.reply: Final = reply
        """The reply that the caller gets after ``terminate``, or ``NOREPLY``."""


#: Results that can't be sent as they are. The form of a refusal depends on the peer.
NO_VALUES: Final = (Reply, Stop, Refused)


def outcome_of(result: object) -> Outcome:
    """How the metrics of a service count the result of a callback."""
    if isinstance(result, Refused):
        return "interrupted" if result is CALLER_LEFT else "refused"
    if isinstance(result, Stop) and not is_orderly(result.reason):
        return "crashed"
    return "ok"
