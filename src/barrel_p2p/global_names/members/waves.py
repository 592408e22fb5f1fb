"""Asks every member a question, over the connections that the overlay has anyway.

A node passes a new *wave* on to its other neighbours, waits for their replies, and adds its own answer. It replies at
once to a wave that it has seen. This is the echo algorithm (Chang, "Echo Algorithms: Depth Parallel Operations on
General Graphs", IEEE Transactions on Software Engineering 8(4), 1982)::

    {wave, Origin, Creation, Number, Question}  ->  {#{Node => Answer}, #{RecentOrigin => Creation}}

The overlay can change under a wave, so the origin checks who has answered. It sends further waves until each member has
answered or is dead. These also go directly to a few of the missing nodes.

A client, or a member that has just joined, may not be on that list. So each node also reports the origins of recent
waves, and these must answer too. If the waves of two nodes pass any common node, the later one thus reaches the origin
of the earlier one.

A member without this protocol passes no wave on. Only a connection tells such a member from others, so a wave that has
met one doesn't insist on members that aren't connected. OTP's protocol doesn't reach them either.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from typing import Any, Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.global_names.members.requests import UNSUPPORTED, Requests
from barrel_p2p.global_names.wire import is_node
from barrel_p2p.membership.table import MembershipTable
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.clock import Timers
from barrel_p2p.term.node_name import is_visitor
from barrel_p2p.term.types import Atom

WAVE_S: Final = 30.0  # How long a node waits for a living neighbour, and remembers a wave: three default leases.
PROBE_S: Final = 1.5  # until a neighbour without a reply is pinged, and for its answer: many round trips
MAX_SEEN: Final = 100_000  # waves that are remembered, some 15 MB. A forgotten wave is only answered once more
MAX_DIALS: Final = 4  # missing nodes that a wave goes to directly. They pass it on to the others
RETRY: Final = Backoff(0.02, 1.0)

Answers = dict[Atom, Any]
Echo = tuple[Answers, dict[Atom, int]]


@dataclass(eq=False, repr=False)
class Waves:
    """``answer(question)`` returns the answer of this node. It may be asked the same question twice.

    Attributes:
        missed: The nodes that the latest wave of this node has missed, for the text of an error.
    """

    _context: ServiceContext
    _table: MembershipTable
    _requests: Requests
    _neighbours: Callable[[], list[Atom]]
    _answer: Callable[[Any], Any]

    def __post_init__(self) -> None:
        self._numbers = count()
        self._seen: dict[tuple[Atom, int, int], float] = {}
        self._origins: dict[Atom, int] = {}  # of these waves, with their creations
        self._timers = Timers(self._context)
        self.missed: list[Atom] = []

    async def ask_all(self, question: Any, also: Iterable[Atom] = ()) -> Answers:
        """Return the answers of all living members, of ``also``, and of the clients that the waves have reached."""
        context = self._context
        answers: Answers = {}
        missing: list[Atom] = []
        pause = 0.0
        while True:
            self._requests.check_running()
            wave = (context.name, context.creation, next(self._numbers))
            self._remember(wave)
            # Most nodes that one wave has missed were only behind a link that has changed, and need no dial.
            direct = context.rng.sample(missing, min(len(missing), MAX_DIALS)) if pause > RETRY.first else []
            heard, origins = await self._spread(wave, question, direct)
            # The first echo fixes the members to wait for, so that steady joins can't keep this from ending.
            awaited = set(missing) if len(answers) > 1 else None
            answers |= heard
            missing = self.missed = self._missing(answers, awaited, dict.fromkeys(also) | origins)
            if not missing:
                return answers
            await context.sleep(pause := RETRY.after(pause))

    def received(self, wave: tuple[Atom, int, int], question: Any) -> Any:
        """Return the reply to a wave of a peer, or a coroutine for it."""
        if wave in self._seen:
            return {}, {}
        self._remember(wave)
        return self._spread(wave, question, [])

    def is_gone(self, node: Atom, creation: int | None = None) -> bool:
        """Whether a run of a node is known to have ended. By default it is the latest known run."""
        creation = self._table.creation(node) if creation is None else creation
        table = self._table
        return creation is None or table.has_expired(node, creation) or table.has_closed_port(node, creation)

    def stop(self) -> None:
        self._timers.close()

    def _missing(self, answers: Answers, awaited: set[Atom] | None, others: dict[Atom, Any]) -> list[Atom]:
        # A node that joins has a neighbour before it has any lease.
        members = [node for node in self._table.recent_nodes() + self._neighbours() if not is_visitor(node)]
        if any(answers.get(node) == UNSUPPORTED for node in members):
            members = [node for node in members if self._context.is_connected(node)]
        required = {node: None for node in members if awaited is None or node in awaited} | others
        return [node for node, creation in required.items() if node not in answers and not self.is_gone(node, creation)]

    async def _spread(self, wave: tuple[Atom, int, int], question: Any, direct: list[Atom]) -> Echo:
        answers = {self._context.name: self._answer(question)}
        origins = {node: creation for node, creation in self._origins.items() if not self.is_gone(node, creation)}
        peers = dict.fromkeys([*(peer for peer in self._neighbours() if not self.is_gone(peer)), *direct])
        replies = {peer: self._requests.ask(peer, (Atom("wave"), *wave, question)) for peer in peers if peer != wave[0]}
        try:
            await self._await_replies(replies, direct)
        finally:
            arrived = {peer: reply.result() for peer, reply in replies.items() if not reply.cancel()}
        for peer, reply in arrived.items():
            match reply:
                case (dict() as theirs, dict() as recent):
                    answers |= theirs
                    origins |= {node: run for node, run in recent.items() if is_node(node) and type(run) is int}
                case "unsupported":
                    answers[peer] = UNSUPPORTED
        return answers, origins

    async def _await_replies(self, replies: dict[Atom, asyncio.Future[Any]], direct: list[Atom]) -> None:
        """Give up on a neighbour that is silent after a ping. One broken link must not hold up the whole cluster.

        Any bytes count as a sign of life. A busy neighbour answers late, and another wave would only add to its load.
        """
        pinged: dict[Atom, int] = {}
        for _ in range(round(WAVE_S / PROBE_S)):
            if not replies:
                break
            with suppress(TimeoutError):
                async with self._context.timeout(PROBE_S):
                    await asyncio.wait(replies.values())
            silent = [peer for peer, before in pinged.items() if self._arrived(peer) == before]
            replies = {peer: reply for peer, reply in replies.items() if not reply.done() and peer not in silent}
            pinged = {peer: self._arrived(peer) for peer in replies if peer not in direct}
            for peer in pinged:
                self._requests.ask(peer, Atom("ping")).cancel()

    def _arrived(self, peer: Atom) -> int:
        channel = self._context.channel(peer)
        return 0 if channel is None else channel.connection.arrived

    def _remember(self, wave: tuple[Atom, int, int]) -> None:
        if len(self._seen) >= MAX_SEEN:
            self._forget(MAX_SEEN // 2)
        if not self._seen:
            self._timers.start("forget", WAVE_S, self._forget)
        self._seen[wave] = self._context.now()
        self._origins[wave[0]] = wave[1]

    def _forget(self, at_least: int = 0) -> None:
        oldest = self._context.now() - WAVE_S
        self._seen = {wave: at for wave, at in list(self._seen.items())[at_least:] if at > oldest}
        self._origins = {origin: creation for origin, creation, _ in self._seen}
        if self._seen:
            self._timers.start("forget", WAVE_S, self._forget)
