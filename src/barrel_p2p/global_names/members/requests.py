"""Requests to other nodes, which end when a node is gone or silent, and don't count as a use of a connection.

::

    {request, Number, Request}  {reply, Number, Reply}

The direct path to a node is *silent* after a failed ping or dial, although the node may live. The request
``{via, Node, Request}`` asks a neighbour to go around such a path.

A ``call`` would wait for the net tick of a dead host, and would start a process for each step of a wave.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from contextlib import ExitStack
from typing import Any, Final, TypeVar

from msgspec import Struct

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.arbiter_events import DownReason
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import CallError, EncodeError
from barrel_p2p.membership.lease_table import NodeDead
from barrel_p2p.membership.peer import PathState, PeerChanged
from barrel_p2p.membership.service import Membership
from barrel_p2p.process.reasons import SHUTDOWN
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.futures import set_result
from barrel_p2p.support.tables import PendingRequests, remove_inner
from barrel_p2p.support.tasks import Tasks, cancel_and_wait
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.global")

CHECKSUM: Final = Atom("checksum")
VIA: Final = Atom("via")
RETRY: Final = Backoff(0.02, 1.0)
MAX_TASKS: Final = 10_000  # requests in progress, some 30 MB. Further ones fail, and their senders retry

T = TypeVar("T")


class _Request(Struct, frozen=True):
    reply: asyncio.Future[Any]
    outlasts_silence: bool  # it keeps waiting while the path to a living peer is silent


class Requests(PeerListener):
    """Sends requests to the service of global names on other members, and answers theirs.

    ``serve(request)`` returns the reply to a peer, or a coroutine for it. The reply None stands for a failure.

    The messages go to the name of ``feature``, and an Erlang node fails each request.
    """

    def __init__(
        self, context: ServiceContext, membership: Membership, serve: Callable[[Any], Any], feature: Feature
    ) -> None:
        self._context = context
        self._membership = membership
        self._serve = serve
        self._name = Atom(feature.value)
        # No reply to an earlier incarnation matches.
        self._waiting = PendingRequests[Atom, _Request](context.creation << 32)
        self._tasks = Tasks(context.runtime.loop)
        self._stopped = False
        context.serve(self._name, self._received)
        context.listen(self)
        membership.watch(self._peer_changed)

    def ask_directly(self, peer: Atom, request: Any, *, outlasts_silence: bool = False) -> asyncio.Future[Any]:
        """Return the future of a reply. It is None if the peer is lost or silent. The peer is dialled if necessary."""
        is_usable = self._membership.table[peer].path is PathState.ANSWERS
        return self._ask(peer, request, is_usable=is_usable, outlasts_silence=outlasts_silence)

    def ask_despite_silence(self, peer: Atom, request: Any) -> asyncio.Future[Any]:
        """Ask a peer that may only be busy. The reply is None once the peer has no lease or no channel."""
        record = self._membership.table[peer]
        return self._ask(peer, request, is_usable=record.is_alive and record.is_connected, outlasts_silence=True)

    def _ask(self, peer: Atom, request: Any, *, is_usable: bool, outlasts_silence: bool) -> asyncio.Future[Any]:
        self.check_running()
        reply = self._context.runtime.loop.create_future()
        if not is_usable:
            self._membership.paths.check(peer)
            reply.set_result(None)
            return reply
        number = self._waiting.add(peer, _Request(reply, outlasts_silence))
        waiting = ExitStack()
        waiting.callback(remove_inner, self._waiting, peer, number)
        waiting.enter_context(self._membership.paths.waiting_for(peer))
        reply.add_done_callback(lambda _: waiting.close())
        if not self._send(peer, (Atom("request"), number, request), dial=True):
            reply.set_result(None)
        elif (channel := self._context.channel(peer)) is not None:
            self.peer_up(channel)
        return reply

    async def ask_once(self, node: Atom, request: Any) -> Any:
        """Send a request that must not arrive after its retry, directly or around a silent path.

        So a harmless question tries the way first, and the request itself waits for as long as it could arrive.
        """
        if await self.ask_directly(node, CHECKSUM) is not None:
            return await self.ask_directly(node, request, outlasts_silence=True)
        late = self.ask_despite_silence(node, CHECKSUM)
        try:
            pause = 0.0
            while (relay := await self._try_relay(node)) is None and not late.done():
                pause = RETRY.after(pause)
                await self._context.sleep(pause)
        finally:
            late.cancel()
        if relay is not None:
            return await self.ask_directly(relay, (VIA, node, request), outlasts_silence=True)
        if late.result() is None:
            return None
        return await self.ask_despite_silence(node, request)

    async def _try_relay(self, node: Atom) -> Atom | None:
        """Choose a relay, and return it if the node answers through it."""
        relay = self._membership.relays.choose(node)
        if relay is None or self._membership.table.is_gone(self._membership.table[node]):
            return None
        if await self.ask_directly(relay, (VIA, node, CHECKSUM)) is None:
            self._membership.relays.failed(node, relay)
            return None
        return relay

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
        if not channel.is_python:
            self._end(channel.name)

    def peer_down(self, channel: Channel, reason: DownReason, *, lost: bool) -> None:
        self._end(channel.name)

    def peer_unreachable(self, peer: Atom) -> None:
        self._end(peer)

    def _peer_changed(self, change: PeerChanged) -> None:
        if isinstance(change.lease, NodeDead):
            self._end(change.node)
        elif change.after.path is not PathState.ANSWERS:
            for request in self._waiting.to(change.node).values():
                if not (request.outlasts_silence and change.after.is_alive):
                    set_result(request.reply, None)

    def _end(self, peer: Atom) -> None:
        for request in self._waiting.to(peer).values():
            set_result(request.reply, None)

    def _answer(self, request: Any) -> Any:
        if self._stopped or len(self._tasks) >= MAX_TASKS:
            return None
        match request:
            case ("via", _, ("via", *_)):
                return None
            case ("via", Atom() as node, inner) if node != self._context.name and self._membership.table.alive(node):
                return self._relay(node, inner)
        return self._serve(request)

    async def _relay(self, node: Atom, request: Any) -> Any:
        return await self.ask_directly(node, request, outlasts_silence=request != CHECKSUM)

    def _received(self, channel: Channel, term: Any) -> None:
        peer = channel.name
        match term:
            case ("request", int() as number, request):
                result = self._answer(request)
                if isinstance(result, Coroutine):
                    task = self.start(result)
                    task.add_done_callback(lambda _: task.cancelled() or self._reply(peer, number, task.result()))
                else:
                    self._reply(peer, number, result)
            case ("reply", int() as number, result) if number in self._waiting.to(peer):
                set_result(self._waiting[peer][number].reply, result)

    def _reply(self, peer: Atom, number: int, result: Any) -> bool:
        return self._send(peer, (Atom("reply"), number, result)) or self._send(peer, (Atom("reply"), number, None))

    def _send(self, peer: Atom, message: Any, *, dial: bool = False) -> bool:
        try:
            self._context.send(peer, self._name, message, dial=dial)
        except EncodeError as error:
            log.warning("%s misses a message about a global name: %s", peer, error, extra={"peer": peer})
            return False
        return True
