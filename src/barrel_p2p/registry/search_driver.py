"""Searches the overlay for services, and answers other nodes that search."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import Any, Final

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.distribution.peer_driver import PeerDriver
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.process.api import receive
from barrel_p2p.registry import search
from barrel_p2p.registry.search import PROCESS
from barrel_p2p.registry.state import Service
from barrel_p2p.support.futures import set_result, waiting_in
from barrel_p2p.term.types import Atom, Reference

MAX_ANSWERS: Final = 1000  # that wait in the mailbox; only nodes that were not asked can send more


class SearchDriver(PeerDriver):
    """The searches of one node.

    Args:
        known: The service of a name, if this node knows one.

    Attributes:
        refused: How many messages were malformed, late or too many.
    """

    def __init__(self, context: ServiceContext, overlay: Overlay, known: Callable[[Any], Service | None]) -> None:
        self._search = search.Search(context.name, rng=context.rng, new_ref=context.runtime.reference)
        super().__init__(self._search, context, PROCESS)
        self._overlay = overlay
        self._known = known
        self.refused: Counter[str] = Counter()
        self._waiting: dict[asyncio.Future[search.Where | None], None] = {}
        runtime = context.runtime
        self._pid = runtime.spawn(self._take_answers, name=PROCESS, max_mailbox=MAX_ANSWERS, when_full="drop").pid
        runtime.protected[self._pid] = None

    async def find(self, name: Any, *, is_rate_limited: bool = False) -> search.Where | None:
        """Ask the overlay. None if nobody knows the name; that takes ``search.WAIT_S`` at most."""
        if self._stopped:
            return None
        with waiting_in(self._waiting) as future:
            try:
                self.tell(search.SearchStarted(future, name, self._neighbours(), is_rate_limited))
                return await future
            finally:
                self.tell(search.Abandoned(future))

    def stop(self) -> None:
        super().stop()
        for future in self._waiting:
            set_result(future, None)

    def received(self, channel: Channel, term: Any) -> None:
        read = search.decode_request(term, channel.name)
        if read is None:
            self.refused[f"{PROCESS}: malformed"] += 1
            return
        request, reply_to = read
        known = self._known(request.name)
        here = None if known is None else (known.node, known.pid)
        self.tell(search.Requested(channel.name, request, reply_to, here, self._neighbours()))

    def _neighbours(self) -> list[Atom]:
        """Members know the services of their clients, so clients are asked only if there is no member."""
        return self._overlay.active or self._overlay.responsive

    async def _take_answers(self) -> None:
        while True:
            match await receive():
                case (Reference() as ref, answer) if ref in self._search.asks:
                    self.tell(search.Answered(ref, search.decode_answer(answer)))
                case _:
                    self.refused[f"{PROCESS}: late"] += 1

    def _perform(self, action: search.Action) -> None:
        match action:
            case search.Ask(ref, peer, request):
                if not self._context.is_connected(peer):
                    self.tell(search.PeerLost(peer))
                else:
                    self._send(peer, search.encode_request(request, (self._pid, ref)))
            case search.Reply((pid, ref), answer):
                if answer == "overloaded":
                    self.refused[f"{PROCESS}: overloaded"] += 1
                if self._context.is_connected(pid.node):
                    self._context.runtime.send(None, pid, (ref, search.encode_answer(answer)))
            case search.Found(future, where):
                set_result(future, where)
