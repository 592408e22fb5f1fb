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
from barrel_p2p.maps.disk import MapFile
from barrel_p2p.replication.driver import STOP_PEER_TIMEOUT_S
from barrel_p2p.replication.replica_events import Outcome
from barrel_p2p.support.futures import set_result
from barrel_p2p.support.shown import printable
from barrel_p2p.support.tasks import Tasks, cancel_and_wait
from barrel_p2p.term.types import Atom

SERVICE: Final = Atom(Feature.MAP_FILES.value)
REMINDERS: Final = Atom("")  # No map has this name.
MAX_ERROR: Final = 2000  # characters
MAX_WAITING: Final = 10_000  # checks that wait for the disk. Further ones get no answer.

Answer = Outcome | StoreError


class FileChecks(PeerListener):
    """Both sides. ``find`` returns whether a map is open, and its file.

    Attributes:
        reminders: The file that the name ``REMINDERS`` stands for.
        late: The members that have not answered their last check, until they answer one or their connection ends.
    """

    def __init__(self, context: ServiceContext, find: Callable[[Atom], tuple[bool, MapFile | None]]) -> None:
        self._context = context
        self._find = find
        self._waiting = Tasks(context.runtime.loop)
        self.reminders: MapFile | None = None
        self.late: set[Atom] = set()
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
            async with self._context.timeout(STOP_PEER_TIMEOUT_S):
                return await answer
        except TimeoutError:  # After a pause of this node, the answer and the timeout come in the same turn.
            if not answer.cancelled():
                return answer.result()
            self.late.add(member)
            return "failed"
        finally:
            del self._asks[member, number]

    def peer_down(self, channel: Channel, reason: DownReason, *, lost: bool) -> None:
        self.late.discard(channel.name)
        for (member, _), answer in self._asks.items():
            if member == channel.name:
                set_result(answer, "failed")

    async def stop(self) -> None:
        await cancel_and_wait(*self._waiting)

    def _received(self, channel: Channel, message: Any) -> None:
        match message:
            case ("check", Atom() as name, int() as number):
                result = self._check(name)
                if isinstance(result, Atom):
                    self._answer(channel.name, number, result)
                elif len(self._waiting) < MAX_WAITING:
                    self._waiting.start(self._answer_when_written(channel.name, number, result))
            case ("checked", int() as number, str() as result):
                self.late.discard(channel.name)
                set_result(self._asks.get((channel.name, number)), _answer_of(result))

    def _check(self, name: Atom) -> Atom | MapFile:
        """Return the answer, or the file that it must wait for."""
        is_open, file = (True, self.reminders) if name == REMINDERS else self._find(name)
        if file is not None and not file.is_complete:
            return file
        return Atom("complete" if is_open else "absent")

    async def _answer_when_written(self, asker: Atom, number: int, file: MapFile) -> None:
        """A disk that hangs may still take the writes, so that is no refusal."""
        try:
            async with self._context.timeout(STOP_PEER_TIMEOUT_S):
                await file.complete()
        except StoreError as error:
            self._answer(asker, number, printable(str(error))[:MAX_ERROR])
        except TimeoutError:
            pass
        else:
            self._answer(asker, number, Atom("complete"))

    def _answer(self, asker: Atom, number: int, result: str) -> None:
        self._context.send(asker, SERVICE, (Atom("checked"), number, result))


def _answer_of(result: str) -> Answer:
    if result == "complete":
        return "complete"
    if result == "absent":
        return "absent"
    return StoreError(printable(result[:MAX_ERROR]))
