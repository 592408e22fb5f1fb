"""Decides the order of the requests in a send queue, by fair queuing.

Each request gets a *round*, and the lowest round leaves first. A sender's large requests are a whole turn apart, and
its short ones are counted separately. So senders take turns, and a short request goes before its sender's large ones.
But no call gets a lower round than an earlier call to the same server.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final, NamedTuple

from msgspec import Struct

from barrel_p2p.term.types import Atom, Pid

#: Bytes from which a request or a streamed item takes a whole turn.
LARGE: Final = 16 << 10
#: Rounds in a turn. A short request takes one, so a turn of them has at most the default ``send_high_water``.
TURN: Final = 64


class Server(NamedTuple):
    """The receiver of a call. Calls that agree in either field keep their order.

    Attributes:
        address: A pid, or a registered name with its node.
        name: The text of a name in a registry. It outlasts the pid if the server restarts.
    """

    address: Pid | tuple[Atom, Atom]
    name: str | None = None

    def identities(self) -> list[Hashable]:
        return [self.address] if self.name is None else [self.address, self.name]


class _Calls(Struct):
    """Waiting calls that a later call must not go before."""

    count: int = 0
    last_round: int = 0


class SenderQueue:
    """The waiting requests of one sender. A request without a ``Server`` has no order, like the call of a pool.

    Only the other node knows which pid has a name. So neither form of address goes before the other.
    """

    def __init__(self) -> None:
        self._length = 0
        self._last_short = 0
        self._last_large = 0
        self._by_server: Final[dict[Hashable, _Calls]] = {}
        self._by_pid: Final = _Calls()
        self._by_name: Final = _Calls()

    @property
    def is_empty(self) -> bool:
        return not self._length

    def may_reach(self, server: Server | None) -> bool:
        """Whether a waiting call may be for this server."""
        if server is None:
            return False
        return self._other_form(server).count > 0 or any(key in self._by_server for key in server.identities())

    def add(self, server: Server | None, current_round: int, *, is_short: bool) -> int:
        """Return the round of a new request."""
        self._length += 1
        if is_short:
            self._last_short = max(self._last_short, current_round) + 1
        else:
            self._last_large = max(self._last_large, current_round) + TURN
        round_ = self._last_short if is_short else self._last_large
        if server is None:
            return round_
        same_server = [self._by_server.setdefault(key, _Calls()) for key in server.identities()]
        for calls in (*same_server, self._other_form(server)):
            round_ = max(round_, calls.last_round)
        for calls in (*same_server, self._same_form(server)):
            calls.count += 1
            calls.last_round = max(calls.last_round, round_)
        return round_

    def remove(self, server: Server | None) -> None:
        self._length -= 1
        if server is None:
            return
        self._same_form(server).count -= 1
        for key in server.identities():
            self._by_server[key].count -= 1
            if not self._by_server[key].count:
                del self._by_server[key]

    def _same_form(self, server: Server) -> _Calls:
        return self._by_pid if isinstance(server.address, Pid) else self._by_name

    def _other_form(self, server: Server) -> _Calls:
        return self._by_name if isinstance(server.address, Pid) else self._by_pid
