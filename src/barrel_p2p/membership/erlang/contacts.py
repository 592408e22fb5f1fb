"""Warns of Erlang members that know only Python nodes.

Introducing them would be worse: two nodes of the Erlang library that dial each other at once can hang
(Erlang-0.1.0).
"""

from __future__ import annotations

import logging
from typing import Final

from barrel_p2p.distribution.context import NodeService, ServiceContext
from barrel_p2p.errors import BarrelError
from barrel_p2p.membership.erlang.tasks import ErlangTasks
from barrel_p2p.membership.service import Membership
from barrel_p2p.support.repeat_log import OnceLog
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.membership")

JOIN_S: Final = 10.0  # for an Erlang node to reach its other contacts: twice its ``contact_retry_ms``


class ErlangContacts(NodeService):
    """Asks each Erlang member once whether it is connected to another one."""

    def __init__(self, context: ServiceContext, membership: Membership) -> None:
        self._context = context
        self._table = membership.table
        self._once = OnceLog(log)
        self._checks = ErlangTasks(context, membership, self._check)

    async def stop(self) -> None:
        await self._checks.stop()

    async def _check(self, node: Atom) -> None:
        if not self._other_members(node):
            return
        await self._context.sleep(JOIN_S)
        try:
            connected = await self._context.rpc(node, "erlang", "nodes", [], None)
        except BarrelError:
            return
        others = self._other_members(node)
        if others and isinstance(connected, list) and not any(other in connected for other in others):
            text = (
                "the Erlang node %s isn't connected to any other Erlang member, so they share no global names, and "
                "split when the Python nodes stop. Add an Erlang node, such as %s, to its contact_nodes"
            )
            self._once.warning(text, node, others[0], extra={"peer": node})

    def _other_members(self, node: Atom) -> list[Atom]:
        erlang = [name for name, channel in self._context.channels.items() if not channel.is_python]
        return [name for name in erlang if name != node and self._table.alive(name)]
