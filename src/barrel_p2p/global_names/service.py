"""Starts ``global`` on a node, and resolves ``global_(name)``."""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from functools import partial
from typing import Any

from barrel_p2p.distribution.context import NodeService
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.global_names.api import Global
from barrel_p2p.global_names.driver import GlobalDriver, GlobalNameServer
from barrel_p2p.global_names.erlang.nodes import is_foreign
from barrel_p2p.global_names.members.names import MemberNames
from barrel_p2p.global_names.user_locks import UserLocks
from barrel_p2p.global_names.wire import SERVER
from barrel_p2p.membership.table import MembershipTable
from barrel_p2p.process.names import Resolver
from barrel_p2p.term.types import Pid


async def start_name_server(kernel: Kernel, table: MembershipTable) -> GlobalDriver:
    """Start ``global_name_server``. Erlang nodes expect it as soon as they are let in."""
    drivers: list[GlobalDriver] = []
    await GlobalNameServer.start(kernel, partial(is_foreign, table), drivers.append, name=SERVER, node=kernel.runtime)
    kernel.listen(drivers[0])
    return drivers[0]


class GlobalService(NodeService, Resolver):
    forgets_the_dead = True

    def __init__(self, kernel: Kernel, driver: GlobalDriver, names: MemberNames, locks: UserLocks) -> None:
        self._names = names
        self._locks = locks
        self.api = Global(kernel, driver, names, locks)
        kernel.runtime.name_resolvers["global"] = self

    async def stop(self) -> None:
        await self._locks.stop()
        await self._names.stop()

    def register_name(self, name: Any, pid: Pid) -> Awaitable[bool]:
        return self.api.register_name(name, pid)

    def unregister_name(self, name: Any) -> Awaitable[None]:
        return self.api.unregister_name(name)

    def whereis_name(self, name: Any) -> Pid | None:
        return self.api.whereis_name(name)

    def known_pid(self, name: Any) -> Pid | None:
        return self.whereis_name(name)

    async def find_name(self, name: Any, missed: Sequence[Pid], timeout: float | None) -> Pid | None:
        if not missed and self._names.whereis(name) is None:
            async with self._names.deadline("the names of all nodes", timeout):
                await self._names.find(name)
        return await super().find_name(name, missed, timeout)
