"""Finds the Erlang nodes before a name is used.

A new member hears of Erlang's leases only after seconds, and could take Erlang's names meanwhile. So each node names
one Erlang node to each new Python peer, whatever their options are. That Erlang node names the others.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.errors import BarrelError, NotSupported
from barrel_p2p.global_names.driver import GlobalDriver
from barrel_p2p.global_names.events import JoinAsked
from barrel_p2p.global_names.wire import GLOBAL, NONE, is_node
from barrel_p2p.membership.table import MembershipTable
from barrel_p2p.process.reasons import is_word
from barrel_p2p.term.types import Atom, Export, Pid

ERLANG_NODE: Final = Atom(Feature.ERLANG_NODE.value)


class ErlangNodes(PeerListener):
    def __init__(self, kernel: Kernel, driver: GlobalDriver, table: MembershipTable) -> None:
        self._kernel = kernel
        self._driver = driver
        self._table = table
        self._named: Atom | None = None  # by a peer, and not dialled since
        kernel.serve(ERLANG_NODE, self._received)
        kernel.listen(self)

    async def join(self) -> None:
        """With ``erlang_global``, wait until this node shares names with each Erlang node that it can reach.

        Raises:
            NotSupported: An Erlang node runs an OTP whose ``global`` is unknown.
        """
        if not self._driver.joins_erlang:
            return
        named = self._named
        members = self._erlang_members()
        for node in members if named is None else [named, *members]:
            if self._table[node].is_responsive:
                with suppress(BarrelError, OSError):
                    await self._kernel.connections.connect(node, ERLANG_NODE)
        if self._named == named:
            self._named = None
        await self._driver.operate(JoinAsked)
        if faults := self._driver.machine.unsupported:
            raise NotSupported(faults[0])

    async def register_there(self, name: Any, pid: Pid, method: Any, *, replace: bool) -> bool:
        """Let the node of an Erlang process register it, because that node reaches all who must know."""
        fun = Export(GLOBAL, NONE, 3) if method == NONE else method  # OTP requires a fun. This one fails.
        function = "re_register_name" if replace else "register_name"
        return is_word(await self._kernel.rpc(pid.node, "global", function, [name, pid, fun], None), "yes")

    def peer_up(self, channel: Channel) -> None:
        if not channel.is_python:
            return
        known = self._driver.erlang_peers or self._erlang_members()
        if known:
            self._kernel.send(channel.name, ERLANG_NODE, next(iter(known)))

    def _erlang_members(self) -> list[Atom]:
        if not self._table.mixed:
            return []
        return [peer.name for peer in self._table if peer.runs_erlang and peer.is_responsive]

    def _received(self, channel: Channel, term: Any) -> None:
        if is_node(term):
            self._named = term


def is_foreign(table: MembershipTable, node: Atom) -> bool:
    """Members settle their names among themselves. And Erlang lists the processes of dead nodes for minutes."""
    peer = table[node]
    return peer.library != "python" and (peer.is_connected or not table.is_gone(peer))
