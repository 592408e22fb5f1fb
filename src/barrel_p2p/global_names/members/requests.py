"""Requests to other nodes, which end with the lease of a node and don't count as a use of its connection.

::

    {request, Number, Request}  {reply, Number, Reply}

A ``call`` would wait for the net tick of a dead host, and would start a process for each step of a wave.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from itertools import count
from typing import Any, Final, TypeVar

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.arbiter_events import DownReason
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import CallError, EncodeError
from barrel_p2p.membership.lease_table import NodeDead
from barrel_p2p.membership.service import Membership
from barrel_p2p.process.reasons import SHUTDOWN
from barrel_p2p.support.futures import set_result
from barrel_p2p.support.tables import remove_inner
from barrel_p2p.support.tasks import Tasks, cancel_and_wait
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.global")

NAME: Final = Atom(Feature.GLOBAL_NAMES.value)
UNSUPPORTED: Final = Atom("unsupported")  # stands for the reply of a node that has only OTP's protocol
MAX_TASKS: Final = 10_000  # requests in progress, some 30 MB. Further ones fail, and their senders retry

T = TypeVar("T")


class Requests(PeerListener):
    """``serve(request)`` returns the reply to a peer, or a coroutine for it. The reply None stands for a failure."""

    def __init__(self, context: ServiceContext, membership: Membership, serve: Callable[[Any], Any]) -> None:
        self._context = context
        self._serve = serve
        self._numbers = count(context.creation << 32)  # a reply to an earlier run matches no request
        self._waiting: dict[Atom, dict[int, asyncio.Future[Any]]] = {}
        self._tasks = Tasks(context.runtime.loop)
        self._stopped = False
        context.serve(NAME, self._received)
        context.listen(self)
        membership.watch(lambda change: self._end(change.node) if isinstance(change, NodeDead) else None)

    def ask(self, peer: Atom, request: Any) -> asyncio.Future[Any]:
        """Return the future of a reply. It is None if the peer is lost first. The peer is dialled if necessary."""
        self.check_running()
        number, reply = next(self._numbers), self._context.runtime.loop.create_future()
        self._waiting.setdefault(peer, {})[number] = reply
        reply.add_done_callback(lambda _: remove_inner(self._waiting, peer, number))
        if not self._send(peer, (Atom("request"), number, request), dial=True):
            reply.set_result(None)
        elif (channel := self._context.channel(peer)) is not None:
            self.peer_up(channel)
        return reply

    def start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run ``work`` until it ends or the node stops."""
        task = self._tasks.start(work)
        if self._stopped:
            task.cancel()
        return task

    def check_running(self) -> None:
        if self._stopped:
            raise CallError(SHUTDOWN, f"{self._context.name} stops")

    async def stop(self) -> None:
        self._stopped = True
        for peer in self._waiting:
            self._end(peer)
        await cancel_and_wait(*self._tasks)

    def peer_up(self, channel: Channel) -> None:
        if not channel.understands(Feature.GLOBAL_NAMES):
            self._end(channel.name, UNSUPPORTED)

    def peer_down(self, channel: Channel, reason: DownReason, *, lost: bool) -> None:
        self._end(channel.name)

    def peer_unreachable(self, peer: Atom) -> None:
        self._end(peer)

    def _end(self, peer: Atom, result: Any = None) -> None:
        for reply in self._waiting.get(peer, {}).values():
            set_result(reply, result)

    def _received(self, channel: Channel, term: Any) -> None:
        peer = channel.name
        match term:
            case ("request", int() as number, request):
                result = None if self._stopped or len(self._tasks) >= MAX_TASKS else self._serve(request)
                if isinstance(result, Coroutine):
                    task = self.start(result)
                    task.add_done_callback(lambda _: task.cancelled() or self._reply(peer, number, task.result()))
                else:
                    self._reply(peer, number, result)
            case ("reply", int() as number, result):
                set_result(self._waiting.get(peer, {}).get(number), result)

    def _reply(self, peer: Atom, number: int, result: Any) -> bool:
        return self._send(peer, (Atom("reply"), number, result)) or self._send(peer, (Atom("reply"), number, None))

    def _send(self, peer: Atom, message: Any, *, dial: bool = False) -> bool:
        try:
            self._context.send(peer, NAME, message, dial=dial)
        except EncodeError as error:
            log.warning("%s misses a message about a global name: %s", peer, error, extra={"peer": peer})
            return False
        return True
