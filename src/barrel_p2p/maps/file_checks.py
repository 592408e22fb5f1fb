"""Asks a member whether the file of its map has all that its memory has. ``flushing`` counts only such members.

These messages go to the name ``barrel_p2p_map_files``::

    {check, Map, Number}  {checked, Number, complete | absent | Error}

A copy without a file is complete. So is that of an Erlang node, because it can't tell.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from itertools import count
from typing import Any, Final

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.arbiter_events import DownReason
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import StoreError
from barrel_p2p.replication.driver import STOP_PATIENCE_S
from barrel_p2p.replication.replica_events import Outcome
from barrel_p2p.support.futures import set_result
from barrel_p2p.support.shown import printable
from barrel_p2p.term.types import Atom

SERVICE: Final = Atom(Feature.MAP_FILES.value)
MAX_ERROR: Final = 2000  # characters

Answer = Outcome | StoreError


class FileChecks(PeerListener):
    """Both sides. ``complete`` writes what the file of a map lacks, and returns whether the map is open."""

    def __init__(self, context: ServiceContext, complete: Callable[[Atom], bool]) -> None:
        self._context = context
        self._complete = complete
        self._numbers = count()
        self._asks: dict[tuple[Atom, int], asyncio.Future[Answer]] = {}  # An entry stays while its ``ask`` waits.
        context.serve(SERVICE, self._received)
        context.listen(self)

    async def ask(self, member: Atom, name: Atom) -> Answer:
        """The answer covers all that this node has sent to the member before. Each Python member is asked."""
        channel = self._context.channel(member)
        if channel is None:
            return "failed"
        if not channel.is_python:
            return "complete"
        number = next(self._numbers)
        answer: asyncio.Future[Answer] = self._context.runtime.loop.create_future()
        self._asks[member, number] = answer
        try:
            self._context.send(member, SERVICE, (Atom("check"), name, number))
            async with self._context.timeout(STOP_PATIENCE_S):
                return await answer
        except TimeoutError:  # After a pause of this node, the answer and the timeout come in the same turn.
            return "failed" if answer.cancelled() else answer.result()
        finally:
            del self._asks[member, number]

    def peer_down(self, channel: Channel, reason: DownReason, *, lost: bool) -> None:
        for (member, _), answer in self._asks.items():
            if member == channel.name:
                set_result(answer, "failed")

    def _received(self, channel: Channel, message: Any) -> None:
        match message:
            case ("check", Atom() as name, int() as number):
                self._context.send(channel.name, SERVICE, (Atom("checked"), number, self._check(name)))
            case ("checked", int() as number, str() as result):
                set_result(self._asks.get((channel.name, number)), _answer_of(result))

    def _check(self, name: Atom) -> str:
        try:
            return Atom("complete" if self._complete(name) else "absent")
        except StoreError as error:
            return printable(str(error))[:MAX_ERROR]


def _answer_of(result: str) -> Answer:
    if result == "complete":
        return "complete"
    if result == "absent":
        return "absent"
    return StoreError(printable(result[:MAX_ERROR]))
