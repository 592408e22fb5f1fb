"""Keeps a dial from waiting at the old address of a node that has restarted elsewhere.

A replaced pod keeps its name, and its old address falls silent. All messages for the new pod would wait behind that
dial until its timeout.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from math import inf
from typing import NamedTuple

from msgspec import Struct

from barrel_p2p.errors import NotConnected
from barrel_p2p.net.connection import Connection
from barrel_p2p.net.discovery.lookup import Found
from barrel_p2p.options import Address
from barrel_p2p.support.tasks import start_task
from barrel_p2p.term.types import Atom


class Reached(NamedTuple):
    """A new connection, and the addresses that are left if it turns out to lead to another node."""

    connection: Connection
    untried: list[Address]


class _Dial(Struct):
    found: Found
    scope: asyncio.Timeout  # It ends the dial by expiring.
    check: asyncio.Task[None] | None = None


class Dials:
    """The dials that wait for the first answer of their nodes."""

    def __init__(self) -> None:
        self._waiting: dict[Atom, _Dial] = {}

    async def run(self, name: Atom, found: Found, connecting: Awaitable[Reached]) -> Reached | None:
        """Return the result of ``connecting``, or None if the node has moved."""
        dial = _Dial(found, asyncio.timeout(None))
        self._waiting[name] = dial
        try:
            async with dial.scope:
                return await connecting
        except TimeoutError:
            if dial.scope.expired():
                return None
            raise
        finally:
            if self._waiting.get(name) is dial:
                del self._waiting[name]
            if dial.check is not None:
                dial.check.cancel()

    def check_address(self, name: Atom, lookup: Callable[[Atom], Awaitable[Found]]) -> None:
        dial = self._waiting.get(name)
        if dial is not None and dial.check is None:
            dial.check = start_task(self._check(name, dial, lookup))

    async def _check(self, name: Atom, dial: _Dial, lookup: Callable[[Atom], Awaitable[Found]]) -> None:
        with suppress(NotConnected, OSError):
            found = await lookup(name)
            if set(found.addresses) != set(dial.found.addresses):
                dial.scope.reschedule(-inf)
