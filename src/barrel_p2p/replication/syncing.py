"""Waits until a replica has caught up with the cluster.

The replica pulls from its neighbours, and then from all other members, until one of them has a complete copy. If none
has, the replica has now merged all copies. A node that has lost all peers in the middle of a copy waits for a peer.
Erlang nodes don't say where a copy ends, so theirs counts as whole when nothing more arrives.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.replication.replica_events import CaughtUp, CopyAsked, Outcome
from barrel_p2p.replication.service import ReplicaDriver
from barrel_p2p.term.types import Atom

PING_S: Final = 10.0  # as long as a lease
QUIET_S: Final = 0.5  # without a part of a copy; not measured
RETRY_S: Final = 0.25  # after a peer has failed


async def catch_up(context: ServiceContext, replica: ReplicaDriver, peers: Callable[[], Sequence[Atom] | None]) -> None:
    """``peers`` returns the nodes that may have a copy, the nearest first. None: this node is not in its cluster."""
    asked: dict[Atom, None] = {}
    while not replica.is_closed:
        known = peers()
        outcomes = []
        for peer in [peer for peer in known or () if peer not in asked]:
            outcome = await _copy_from(context, replica, peer)
            if outcome == "complete":
                return
            if outcome != "failed":
                asked[peer] = None
            outcomes.append(outcome)
        if known is None or "failed" in outcomes or (not known and replica.machine.is_torn):
            await context.sleep(RETRY_S)
        elif not outcomes:
            replica.tell(CaughtUp())
            return


async def _copy_from(context: ServiceContext, replica: ReplicaDriver, peer: Atom) -> Outcome:
    if context.channel(peer) is None:
        await context.ping(peer, PING_S)  # dials
    channel = context.channel(peer)
    if channel is None:
        return "failed"
    if channel.understands(Feature.COPIES):
        return await replica.pull(peer)
    replica.tell(CopyAsked(peer))
    before = None
    while before != replica.machine.parts_merged:
        before = replica.machine.parts_merged
        await context.sleep(QUIET_S)
        if not await context.ping(peer, PING_S):  # the answer comes after the parts that are under way
            return "failed"
    return "partial" if context.channel(peer) is channel else "failed"
