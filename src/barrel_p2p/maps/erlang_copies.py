"""Links the copies of a map on Erlang members with those on Python nodes.

An Erlang node compares a map only with its neighbours, and tells no other node that it has opened the map. So one
holder of each map polls it. If none of its neighbours is a holder, that holder exchanges copies with it: at once, and
then once per period of anti-entropy. A copy that hasn't changed isn't sent again.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import Final

from msgspec import Struct

from barrel_p2p.copies.holders import Holders
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import BarrelError
from barrel_p2p.maps.map import PREFIX
from barrel_p2p.membership.erlang.tasks import ErlangTasks
from barrel_p2p.membership.service import Membership
from barrel_p2p.replication.driver import ReplicaDriver
from barrel_p2p.replication.replica_events import PushAsked
from barrel_p2p.term.keys import key_hash
from barrel_p2p.term.types import Atom, Export, Pid

log = logging.getLogger("barrel_p2p.maps")

POLL_S: Final = 5.0  # A new copy stays empty for up to this time. A poll takes two small calls, for any number of maps.
WHEREIS: Final = Export(Atom("erlang"), Atom("whereis"), 1)


class _Exchange(Struct, frozen=True):
    """The last exchange with one replica on an Erlang node. ``root`` is the digest of the copy that it was sent."""

    at: float
    root: bytes | None


class ErlangCopies:
    """Polls the Erlang members for their copies of this node's maps.

    ``replicas`` returns the replica of each open map of this node.
    """

    def __init__(
        self,
        context: ServiceContext,
        membership: Membership,
        holders: Holders,
        replicas: Callable[[], Mapping[Atom, ReplicaDriver]],
    ) -> None:
        self._context = context
        self._table = membership.table
        self._holders = holders
        self._replicas = replicas
        self._polls = ErlangTasks(context, membership, self._poll)

    async def stop(self) -> None:
        await self._polls.stop()

    async def _poll(self, node: Atom) -> None:
        exchanges: dict[Pid, _Exchange] = {}  # a map that is opened again has a new pid
        while True:
            await self._context.sleep(POLL_S)
            try:
                distant = await self._distant_copies(node)
            except BarrelError as error:
                log.debug("%s doesn't list its maps: %s", node, error, extra={"peer": node})
                continue
            exchanges = {pid: last for pid, last in exchanges.items() if pid in distant}
            for pid, replica in distant.items():
                exchanges[pid] = await self._exchange_if_due(node, replica, exchanges.get(pid))

    async def _distant_copies(self, node: Atom) -> dict[Pid, ReplicaDriver]:
        """The replicas on an Erlang node that rely on this node, each with ours."""
        ours = {name: replica for name, replica in self._replicas().items() if self._is_responsible(name, node)}
        if not ours:
            return {}
        pids = await self._context.rpc(node, "lists", "map", [WHEREIS, [Atom(PREFIX + name) for name in ours]], None)
        neighbours = await self._context.rpc(node, "barrel_p2p", "active_view", [], None)
        if not isinstance(pids, list) or not isinstance(neighbours, list):
            return {}
        distant = {}
        for name, pid in zip(ours, pids, strict=False):
            if isinstance(pid, Pid) and not any(holder in neighbours for holder in self._all_holders(name)):
                distant[pid] = ours[name]
        return distant

    def _is_responsible(self, name: Atom, node: Atom) -> bool:
        """Rendezvous hashing spreads the Erlang nodes over the holders. Clients come last."""

        def rank(holder: Atom) -> tuple[bool, int]:
            return self._table[holder].is_client, key_hash(f"{holder} {node}".encode())

        return min(self._all_holders(name), key=rank) == self._context.name

    def _all_holders(self, name: Atom) -> list[Atom]:
        return [self._context.name, *self._holders.of(name)]

    async def _exchange_if_due(self, node: Atom, replica: ReplicaDriver, last: _Exchange | None) -> _Exchange:
        period = replica.machine.anti_entropy_s
        if last is not None and (not period or self._context.now() < last.at + period):
            return last
        await replica.pull(node)
        root = replica.machine.root
        if last is None or root != last.root:
            replica.tell(PushAsked(node))
        return _Exchange(self._context.now(), root)
