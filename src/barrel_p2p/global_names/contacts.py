"""Makes sure that a node's contacts have joined their own cluster, before the node takes a lock.

A node is ready once its contacts are members. If they are still joining, they are a small cluster of their own, which
knows none of the locks that are held. So before its first lock, a node asks its contacts, then their contacts, and so
on. Each answers when it could take a lock itself. The first node follows the chain, so contacts may name each other::

    joined  ->  {Contacts, Members} | false

The question and its answer travel as those of ``Requests``. Erlang nodes aren't asked.
"""

from __future__ import annotations

import asyncio
from typing import Any, Final

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.global_names.members.requests import RETRY, Requests
from barrel_p2p.global_names.wire import is_node
from barrel_p2p.membership.joining.service import Entry, JoiningService
from barrel_p2p.membership.peer import State
from barrel_p2p.membership.service import Membership
from barrel_p2p.support.waiting import wait_until
from barrel_p2p.term.types import Atom

JOINED: Final = Atom("joined")


class Contacts:
    """Asks the contacts of this node whether they have joined.

    It asks once for each time that this node has entered a cluster, and answers the same question of other nodes.
    """

    def __init__(self, context: ServiceContext, membership: Membership, joining: JoiningService) -> None:
        self._context = context
        self._table = membership.table
        self._joining = joining
        self._requests = Requests(context, membership, self._serve, Feature.JOINED_CONTACTS)
        self._checking = asyncio.Lock()
        self._checked: Entry | None = None
        self._unjoined: Atom | None = None  # the contact that has failed the last check
        self._changed = asyncio.Event()
        self._is_stopped = False
        membership.watch(lambda change: self._changed.set())

    async def stop(self) -> None:
        self._is_stopped = True
        self._changed.set()
        await self._requests.stop()

    @property
    def are_checked(self) -> bool:
        return self._checked == self._joining.entry

    async def have_joined(self) -> bool:
        """Wait for the contacts that are starting, and for the members that they know. False: one finds no cluster."""
        if self.are_checked:
            return True
        async with self._checking:
            if self.are_checked:
                return True
            entry = self._joining.entry
            self._unjoined = await self._find_unjoined()
            if self._unjoined is None:
                self._checked = entry
            return self._unjoined is None

    def wait_reasons(self) -> list[str]:
        """For the text of a timeout."""
        if self._unjoined is not None:
            return [f"the contact {self._unjoined} has not joined its own cluster: see its log"]
        return ["a contact may still be joining its own cluster"] if self._checking.locked() else []

    async def _find_unjoined(self) -> Atom | None:
        seen = {self._context.name}
        batch = self._joining.living_contacts()
        while batch:
            seen.update(batch)
            replies = await self._ask_all(batch)
            further: set[Atom] = set()
            for node, reply in replies.items():
                match reply:
                    case False:
                        return node
                    case (list() as contacts, list() as members):
                        await self._hear_of(list(filter(is_node, members)))
                        further.update(filter(is_node, contacts))
            batch = sorted(further - seen)
        return None

    async def _ask_all(self, nodes: list[Atom]) -> dict[Atom, Any]:
        """A contact that is gone, or can't be asked, has no reply. One that is only silent may be busy starting."""
        replies: dict[Atom, Any] = {}
        pause = 0.0
        while True:
            asks = {node: self._requests.ask_directly(node, JOINED, outlasts_silence=True) for node in nodes}
            replies.update(zip(asks, await asyncio.gather(*asks.values()), strict=True))
            nodes = [node for node in nodes if replies[node] is None and self._may_answer(node)]
            if not nodes:
                return replies
            pause = RETRY.after(pause)
            await self._context.sleep(pause)

    def _may_answer(self, node: Atom) -> bool:
        channel = self._context.channel(node)
        if channel is None or self._table.is_gone(self._table[node]):
            return False
        return channel.is_python

    async def _hear_of(self, members: list[Atom]) -> None:
        """A reply can overtake the leases of these members. One that isn't heard of for a lease counts as dead."""

        def are_known() -> bool:
            return all(self._table[node].state is not State.UNKNOWN for node in members)

        await wait_until(lambda: self._is_stopped or are_known(), self._changed, self._context.options.lease_ms / 1000)
        self._requests.check_running()

    # --- for other nodes ----------------------------------------------------------------------------------------------

    def _serve(self, request: Any) -> Any:
        if request != JOINED:
            return None
        return self._report() if self._joining.ready else self._report_when_settled()

    async def _report_when_settled(self) -> Any:
        await self._joining.status.settled()
        return self._report()

    def _report(self) -> Any:
        if not self._joining.status.is_attached:
            return False
        return self._joining.living_contacts(), self._table.python_members()
