"""Carries requests to other nodes, and their outcomes back."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextvars import Context
from typing import Any, Final

import msgspec

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.arbiter_events import DownReason
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.admin import wire
from barrel_p2p.errors import BarrelError, NodeDown, Refused, StateUnavailable, StoreError
from barrel_p2p.membership.expired_leases import PING_TIMEOUT_S, is_gone, is_lease_expired
from barrel_p2p.membership.peer import PeerChanged
from barrel_p2p.membership.service import Membership
from barrel_p2p.storage.contract import unavailable
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.futures import set_result
from barrel_p2p.support.tables import PendingRequests, remove_inner
from barrel_p2p.support.tasks import Tasks, cancel_and_wait
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.entities")

MAX_SERVED: Final = 256  # The most concurrent requests, of up to one state each. Enough for eight operators.
WORKING_S: Final = 2.0  # The interval between keepalives for a running request.
SILENCE_S: Final = 60.0  # The timeout of a silent request. A keepalive may queue behind many states.

_ERRORS: Final[dict[str, Callable[[str], BarrelError]]] = {
    "refused": Refused,
    "unavailable": unavailable,
    "disk": StoreError,
}


class Exchange(PeerListener):
    """Sends an operator's requests to other nodes, and answers those of other nodes.

    Args:
        check: Raises ``Refused`` if a peer may not make a request.
        perform: Does what a peer has asked for.
    """

    def __init__(
        self,
        context: ServiceContext,
        membership: Membership,
        check: Callable[[Channel, str, wire.Request], None],
        perform: Callable[[Atom, str, wire.Request], Awaitable[wire.Result]],
    ) -> None:
        self._context = context
        self._members = membership.table
        self._check = check
        self._perform = perform
        # An answer to an earlier incarnation of this node fits no request.
        self._asked = PendingRequests[Atom, asyncio.Future[wire.Result | BarrelError]](context.creation << 30)
        self._served = Tasks(context.runtime.loop)
        self._watches = Tasks(context.runtime.loop)  # of asked peers that may be gone
        self._timers = Timers(context)
        self._is_stopped = False
        context.serve(wire.SERVICE, self._received)
        context.listen(self)
        membership.watch(self._peer_changed)

    async def stop(self) -> None:
        self._is_stopped = True
        self._context.serve(wire.SERVICE, None)
        peers = {number: peer for peer in self._asked for number in self._asked[peer]}
        for number, peer in sorted(peers.items()):
            set_result(self._asked[peer][number], _lost(peer, f"{self._context.name} has stopped"))
        await cancel_and_wait(*self._served, *self._watches)
        self._timers.close()

    # --- asking -------------------------------------------------------------------------------------------------------

    async def ask(self, peer: Atom, kind: str, request: wire.Request) -> wire.Result:
        """Raises what the peer's ``perform`` raised, or ``NodeDown``."""
        if self._is_stopped:
            raise Refused(f"{self._context.name} has stopped")
        answer = self._context.runtime.loop.create_future()
        number = self._asked.add(peer, answer)
        try:
            self._expect_more(peer, number)
            self._context.send(peer, wire.SERVICE, wire.encode(wire.Question(number, str(kind), request)), dial=True)
            if (channel := self._context.channel(peer)) is not None:
                self.peer_up(channel)
            if is_lease_expired(self._members[peer]):
                self._watches.start(self._fail_if_gone(peer, [answer]), Context())
            outcome: wire.Result | BarrelError = await answer
        finally:
            remove_inner(self._asked, peer, number)
            self._timers.cancel(number)
        if isinstance(outcome, BarrelError):
            raise outcome
        return outcome

    def _expect_more(self, peer: Atom, number: int) -> None:
        error = _lost(peer, f"{peer} has been silent for {SILENCE_S:g} s")
        self._timers.start(number, SILENCE_S, set_result, self._asked[peer][number], error)

    def _answered(self, peer: Atom, message: wire.Answer) -> None:
        answer = self._asked.to(peer).get(message.number)
        match message.outcome:
            case wire.Working() if answer is not None:
                self._expect_more(peer, message.number)
            case wire.Result() as result:
                set_result(answer, result)
            case wire.Failure(error, text):
                set_result(answer, _ERRORS[error](text))

    def _peer_changed(self, change: PeerChanged) -> None:
        answers = self._asked.to(change.node)
        if answers and is_lease_expired(change.after) and not is_lease_expired(change.before):
            self._watches.start(self._fail_if_gone(change.node, list(answers.values())), Context())

    async def _fail_if_gone(self, peer: Atom, answers: list[asyncio.Future[wire.Result | BarrelError]]) -> None:
        """A peer without a lease may only be computing. Then its transport answers, and so will its event loop."""

        def is_needed() -> bool:
            return is_lease_expired(self._members[peer]) and not all(answer.done() for answer in answers)

        if await is_gone(self._context, peer, PING_TIMEOUT_S, is_needed):
            for answer in answers:
                set_result(answer, _lost(peer, f"{peer} has lost its lease, and its connection doesn't answer"))

    def peer_up(self, channel: Channel) -> None:
        if not channel.is_python:
            for answer in self._asked.to(channel.name).values():
                set_result(answer, Refused(f"{channel.name} is an Erlang node, and has no saved states: ask a host"))

    def peer_down(self, channel: Channel, reason: DownReason, *, lost: bool) -> None:
        if lost:
            self.peer_unreachable(channel.name)
        for number, answer in self._asked.to(channel.name).items():  # it has stopped, or the channel was just idle
            error = _lost(channel.name, f"{channel.name} has closed the connection")
            self._timers.start(number, 3 * WORKING_S, set_result, answer, error)

    def peer_unreachable(self, peer: Atom) -> None:
        for answer in self._asked.to(peer).values():
            set_result(answer, _lost(peer, f"there is no connection to {peer}"))

    # --- answering ----------------------------------------------------------------------------------------------------

    def _received(self, channel: Channel, data: Any) -> None:
        try:
            message = wire.decode(data)
        except (msgspec.DecodeError, TypeError, UnicodeDecodeError, RecursionError) as error:
            log.debug("a malformed message of %s is ignored: %s", channel.name, error)
            return
        if isinstance(message, wire.Answer):
            self._answered(channel.name, message)
            return
        try:
            self._check(channel, message.kind, message.request)
            if len(self._served) >= MAX_SERVED:
                raise Refused(f"{self._context.name} works on {MAX_SERVED} requests for states already: try later")
        except Refused as error:
            self._reply(channel.name, message, wire.Failure("refused", str(error)))
            return
        self._served.start(self._serve(channel.name, message), Context())

    async def _serve(self, peer: Atom, question: wire.Question) -> None:
        timer = object()

        def still_working() -> None:
            self._reply(peer, question, wire.Working())
            self._timers.start(timer, WORKING_S, still_working)

        self._timers.start(timer, WORKING_S, still_working)
        try:
            self._reply(peer, question, await self._perform(peer, question.kind, question.request))
        except (StateUnavailable, NodeDown) as error:
            self._reply(peer, question, wire.Failure("unavailable", str(error)))
        except BarrelError as error:
            failure = wire.Failure("disk" if isinstance(error, StoreError) else "refused", str(error))
            self._reply(peer, question, failure)
        except Exception as error:  # of a store that the program has made
            log.exception("a request of %s for the states of %r has failed", peer, question.kind)
            text = f"{type(error).__name__} on {self._context.name}, whose log has the details"
            self._reply(peer, question, wire.Failure("unavailable", text))
        finally:
            self._timers.cancel(timer)

    def _reply(self, peer: Atom, question: wire.Question, outcome: wire.Result | wire.Failure | wire.Working) -> None:
        data = wire.encode(wire.Answer(question.number, outcome))
        self._context.send(peer, wire.SERVICE, data, dial=self._context.is_connected(peer))


def _lost(peer: Atom, why: str) -> NodeDown:
    text = f"{why}. The operation may or may not have taken effect, and is safe to repeat"
    return NodeDown((Atom("nodedown"), peer), text)
