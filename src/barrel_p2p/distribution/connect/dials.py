"""Keeps a dial from waiting at the old address of a node that has restarted elsewhere.

A replaced pod keeps its name, and its old address falls silent. All messages for the new pod would wait behind that
dial until its timeout. So a dial begins again when a lookup gives another answer, and it also tries an address that
other members have seen.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from math import inf
from typing import Any, Final, NamedTuple

from msgspec import Struct

from barrel_p2p.errors import NotConnected
from barrel_p2p.net.connection import GAVE_WAY, Connection
from barrel_p2p.net.discovery.lookup import Found
from barrel_p2p.options import Address
from barrel_p2p.support.tasks import start_task
from barrel_p2p.term.types import Atom

HEAD_START_S: Final = 0.25  # of one way over the next, as in Happy Eyeballs (RFC 8305, section 5)


class Reached(NamedTuple):
    """A new connection, and the addresses that are left if it turns out to lead to another node."""

    connection: Connection
    untried: list[Address]


Connecting = Callable[[], Coroutine[Any, Any, Reached]]


class _Dial(Struct):
    found: Found
    scope: asyncio.Timeout  # It ends the dial by expiring.
    check: asyncio.Task[None] | None = None

    def restart(self) -> None:
        if not self.scope.expired():
            self.scope.reschedule(-inf)


class Dials:
    """The dials that wait for the first answer of their nodes."""

    def __init__(self) -> None:
        self._waiting: dict[Atom, _Dial] = {}  # until the dial ends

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

    def offer_address(self, name: Atom, address: Address) -> None:
        """Let a dial that waits begin again, unless its lookup has found this address too."""
        dial = self._waiting.get(name)
        if dial is not None and address not in dial.found.addresses:
            dial.restart()

    async def _check(self, name: Atom, dial: _Dial, lookup: Callable[[Atom], Awaitable[Found]]) -> None:
        with suppress(NotConnected, OSError):
            found = await lookup(name)
            if set(found.addresses) != set(dial.found.addresses):
                dial.restart()


async def race(first: Connecting, second: Connecting) -> Reached:
    """Return the connection that comes sooner. ``second`` begins when ``first`` has failed or used its head start.

    If both fail, this raises the error of ``first``.
    """
    tasks = [start_task(first())]
    winner = None
    try:
        await asyncio.wait(tasks, timeout=HEAD_START_S)
        if not _has_connected(tasks[0]):
            tasks.append(start_task(second()))
        while not any(map(_has_connected, tasks)) and (running := [task for task in tasks if not task.done()]):
            await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
        winner = next(filter(_has_connected, tasks), tasks[0])
        return winner.result()
    finally:
        for task in tasks:
            if task is not winner:
                task.cancel()
                task.add_done_callback(_discard)


def _has_connected(task: asyncio.Task[Reached]) -> bool:
    return task.done() and not task.cancelled() and task.exception() is None


def _discard(task: asyncio.Task[Reached]) -> None:
    if _has_connected(task):
        task.result().connection.close(GAVE_WAY, "another address has answered first")
