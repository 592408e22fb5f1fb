"""Starts ``global`` on a node, and resolves ``global_(name)``."""

from __future__ import annotations

import asyncio
from _thread import get_ident
from collections.abc import Awaitable, Hashable, Sequence
from contextvars import Context
from functools import partial
from typing import Any

from barrel_p2p.distribution.context import NodeService
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.errors import BarrelError
from barrel_p2p.global_names.api import Global
from barrel_p2p.global_names.driver import GlobalDriver, GlobalNameServer
from barrel_p2p.global_names.erlang.nodes import is_foreign
from barrel_p2p.global_names.members.names import MemberNames
from barrel_p2p.global_names.user_locks import UserLocks
from barrel_p2p.global_names.wire import SERVER
from barrel_p2p.membership.joining.early_messages import EarlyMessages
from barrel_p2p.membership.joining.status import JoinState
from barrel_p2p.membership.table import MembershipTable
from barrel_p2p.process.call import is_cast
from barrel_p2p.process.names import Resolver, ServerName
from barrel_p2p.process.process import Process
from barrel_p2p.support.tasks import cancel_and_wait, start_task
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import Pid


async def start_name_server(kernel: Kernel, table: MembershipTable) -> GlobalDriver:
    """Start ``global_name_server``. Erlang nodes expect it as soon as they are let in."""
    drivers: list[GlobalDriver] = []
    await GlobalNameServer.start(kernel, partial(is_foreign, table), drivers.append, name=SERVER, node=kernel.runtime)
    kernel.listen(drivers[0])
    return drivers[0]


class GlobalService(NodeService, Resolver):
    forgets_the_dead = True

    def __init__(
        self, kernel: Kernel, driver: GlobalDriver, names: MemberNames, locks: UserLocks, early: EarlyMessages
    ) -> None:
        self._kernel = kernel
        self._early = early
        self._lookups: dict[Hashable, asyncio.Task[None]] = {}  # for the casts that wait, until each has ended
        self._names = names
        self._locks = locks
        self.api = Global(kernel, driver, names, locks)
        kernel.runtime.name_resolvers["global"] = self

    async def stop(self) -> None:
        await cancel_and_wait(*self._lookups.values())
        await self._locks.stop()
        await self._names.stop()

    def register_name(self, name: Any, pid: Pid) -> Awaitable[bool]:
        return self.api.register_name(name, pid)

    def unregister_name(self, name: Any) -> Awaitable[None]:
        return self.api.unregister_name(name)

    def whereis_name(self, name: Any) -> Pid | None:
        pid = self.api.whereis_name(name)
        if self._lookups and pid is not None and get_ident() == self._kernel.runtime.thread:
            self._early.release(_destination(name), pid)  # No later message may pass them.
        return pid

    def keep_message(self, to: ServerName, sender: Process | None, message: Any) -> bool:
        """A node that joins knows no names yet, so its casts wait for a lookup."""
        self._early.use_cluster()
        if not self._early.is_joining or self._kernel.runtime.has_stopped or not is_cast(message):
            return False
        destination = _destination(to.name)
        self._early.keep_cast(destination, to, sender, message)
        if destination not in self._lookups:
            lookup = start_task(self._look_up(to.name), self._kernel.runtime.loop, context=Context())
            self._lookups[destination] = lookup
            self._early.wait_for(lookup)
        return True

    async def _look_up(self, name: Any) -> None:
        status, destination = self._early.status, _destination(name)
        try:
            pid = await self._names.find(name)
            if pid is None and status.state is JoinState.JOINING:
                await status.wait(lambda: status.state is not JoinState.JOINING)
                pid = await self._names.find(name)
        except BarrelError:  # The node stops.
            pid = None
        finally:
            del self._lookups[destination]
        if pid is None:
            self._early.give_up(destination)
        else:
            self._early.release(destination, pid)

    def known_pid(self, name: Any) -> Pid | None:
        return self.whereis_name(name)

    async def find_name(self, name: Any, missed: Sequence[Pid], timeout: float | None) -> Pid | None:
        if not missed and self._names.whereis(name) is None:
            async with self._names.deadline("the names of all nodes", timeout):
                await self._names.find(name)
        return await super().find_name(name, missed, timeout)


def _destination(name: Any) -> Hashable:
    return "global", term_key(name)
