"""The command's side of ``pauses``: it lets the reminders of all nodes wait, and notices when one may have run."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import Final

from barrel_p2p.entities.admin import wire
from barrel_p2p.entities.admin.cluster.pauses import LEASE_S
from barrel_p2p.entities.admin.cluster.survey import Cluster
from barrel_p2p.entities.admin.service import StateAdmin
from barrel_p2p.entities.admin.together import together
from barrel_p2p.errors import BarrelError, Refused
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.blocks import asynccontextmanager
from barrel_p2p.support.tasks import Tasks
from barrel_p2p.term.types import Atom

RENEW_S: Final = 2.0
POLL: Final = Backoff(0.02, 1.0)  # The poll interval while reminders still run.
RESUME_S: Final = 2.0  # The timeout of the last request. A node that misses it goes on when its lease ends.


class Pause:
    """The pause of all nodes that may run reminders.

    A node that comes later is paused when another node reports it. The pause holds if that node has begun no reminder.
    """

    def __init__(self, admin: StateAdmin, cluster: Cluster, *, is_restore: bool) -> None:
        self._admin = admin
        self._context = admin.context
        self._is_restore = is_restore
        self._token = admin.context.rng.getrandbits(62)
        # Any member would see a first runner come, so one is asked even if there is none.
        self._nodes = list(dict.fromkeys([next(iter(cluster.inventories)), *cluster.runners]))
        self._renewals = Tasks(admin.context.runtime.loop)
        self._adding = asyncio.Lock()
        self._is_relied_on = False
        self._late = 0  # The number of requests that have paused something which had begun reminders.
        self._failure: BarrelError | None = None

    @asynccontextmanager
    async def held(self, waiting: Callable[[int], None]) -> AsyncIterator[None]:
        """Enter when each reminder has ended or is frozen. ``waiting`` gets the number of the others."""
        try:
            await together(map(self._begin, self._nodes))
            delay = 0.0
            while not self._is_relied_on:
                late = self._late
                running = await self.confirm()
                self._is_relied_on = not running and late == self._late
                if running:
                    waiting(running)
                    delay = POLL.after(delay)
                    await self._context.sleep(delay)
            yield
        finally:
            await self._renewals.end()
            await asyncio.gather(*map(self._resume, self._nodes))

    def check(self) -> None:
        """Raise if a renewal has failed. So a long copy ends early."""
        if self._failure is not None:
            raise self._failure

    async def confirm(self) -> int:
        """Raise if a reminder may have begun in the pause. Return the number of earlier ones that still run."""
        asked: list[Atom] = []
        running = 0
        while asked != self._nodes:
            async with self._adding:
                asked = list(self._nodes)
            running = sum(await together(map(self._renew, asked)))
        self.check()
        return running

    async def _begin(self, node: Atom) -> None:
        await self._ask(node, renews=False)
        self._renewals.start(self._keep(node))

    async def _keep(self, node: Atom) -> None:
        with suppress(BarrelError):  # ``check`` raises it.
            while True:
                await self._context.sleep(RENEW_S)
                await self._renew(node)

    async def _renew(self, node: Atom) -> int:
        try:
            result = await self._ask(node, renews=True)
            for name in map(Atom, result.names):
                if name not in self._nodes:
                    await self._add(name)
        except BarrelError as error:
            self._failure = self._failure or self._broken(str(error).partition(". ")[0])
            raise self._failure from None
        return result.count

    async def _add(self, node: Atom) -> None:
        async with self._adding:
            if node not in self._nodes:
                self._nodes.append(node)
                await self._begin(node)

    async def _ask(self, node: Atom, *, renews: bool) -> wire.Result:
        try:
            async with self._context.timeout(LEASE_S):
                result = await self._admin.ask_node(node, wire.Pause(self._token, self._is_restore, renews))
        except TimeoutError:
            raise Refused(f"{node} has not answered for {LEASE_S:g} s") from None
        self._late += result.found
        if result.found and self._is_relied_on:
            raise Refused(f"{node} has joined or has registered a kind, and has begun a reminder")
        return result

    def _broken(self, why: str) -> Refused:
        work = "restore" if self._is_restore else "backup"
        return Refused(f"the {work} has broken off, because reminders may have run meanwhile: {why}. Run it again")

    async def _resume(self, node: Atom) -> None:
        with suppress(BarrelError, TimeoutError):
            async with self._context.timeout(RESUME_S):
                await self._admin.ask_node(node, wire.Resume(self._token))
