"""Keeps a dial from waiting at the old address of a node that has restarted elsewhere.

A replaced pod keeps its name, and its old address falls silent. All messages for the new pod would wait behind that
dial until its timeout. So a dial begins again when a lookup gives another answer, and its fallbacks don't wait for that
timeout.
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
from barrel_p2p.net.discovery.lookup import FURTHER_ADDRESS_S, Found
from barrel_p2p.options import Address
from barrel_p2p.support.tasks import start_task
from barrel_p2p.term.types import Atom

HEAD_START_S: Final = 0.25  # of one way over the next, as in Happy Eyeballs (RFC 8305, section 5)
NOT_THERE: Final = ("unreachable", "no_answer", "unknown_address")  # the reasons of a dial that has met no such node


class Reached(NamedTuple):
    """A new connection to ``address``, and the addresses that are left if it turns out to lead to another node."""

    connection: Connection
    address: Address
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
        if dial is None:
            return
        if dial.check is not None:
            dial.check.cancel()
        dial.check = start_task(self._check(name, dial, lookup))

    def addresses(self, name: Atom) -> list[Address]:
        """Where a dial waits for a node."""
        dial = self._waiting.get(name)
        return [] if dial is None else _all_of(dial.found)

    async def _check(self, name: Atom, dial: _Dial, lookup: Callable[[Atom], Awaitable[Found]]) -> None:
        with suppress(NotConnected, OSError):
            found = await lookup(name)
            if set(_all_of(found)) != set(_all_of(dial.found)):
                dial.restart()


def _all_of(found: Found) -> list[Address]:
    return list(dict.fromkeys([*found.addresses, *found.fallbacks]))


async def race(first: Connecting, second: Connecting) -> Reached:
    """Return the connection that comes sooner. ``second`` begins when ``first`` has failed or used its head start.

    After a closed port at ``first``, ``second`` gets only a short time. A firewall may keep it silent for ever, and it
    must not hide for long that a node was killed. If both fail, this raises the error of ``first``, unless only
    ``second`` has met a node.
    """
    tasks = [start_task(first())]
    winner = None
    try:
        await asyncio.wait(tasks, timeout=HEAD_START_S)
        if not _has_connected(tasks[0]):
            tasks.append(start_task(second()))
        while not any(map(_has_connected, tasks)) and (running := [task for task in tasks if not task.done()]):
            timeout = FURTHER_ADDRESS_S if _failure_of(tasks[0]) == "unreachable" else None
            done, _ = await asyncio.wait(running, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
            if not done:
                break
        answered = [task for task in tasks if _failure_of(task) not in (None, "", *NOT_THERE)]
        winner = next(filter(_has_connected, tasks), answered[0] if answered else tasks[0])
        return winner.result()
    finally:
        for task in tasks:
            if task is not winner:
                task.cancel()
                task.add_done_callback(_discard)


def _has_connected(task: asyncio.Task[Reached]) -> bool:
    return task.done() and not task.cancelled() and task.exception() is None


def _failure_of(task: asyncio.Task[Reached]) -> str | None:
    """The reason of the ``NotConnected`` that a task has raised."""
    error = task.exception() if task.done() and not task.cancelled() else None
    return error.reason if isinstance(error, NotConnected) else None


def _discard(task: asyncio.Task[Reached]) -> None:
    if _has_connected(task):
        task.result().connection.close(GAVE_WAY, "another address has answered first")
