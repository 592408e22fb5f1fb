"""Closing a connection drops what is under way. So a stop first pings the living peers that may lack something."""

from __future__ import annotations

import asyncio
from typing import Final

from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.membership.peer import PathState, Peer, PeerChanged, State
from barrel_p2p.membership.service import Membership
from barrel_p2p.support.tasks import cancel_and_wait, start_task
from barrel_p2p.term.types import Atom

FLUSH_S: Final = 5.0  # the default timeout of a call


async def flush(kernel: Kernel, membership: Membership) -> None:
    """Wait until each peer has taken the program's messages, or has died."""

    async def ping(peer: Atom) -> None:
        with membership.paths.waiting_for(peer):
            await kernel.ping(peer, FLUSH_S)

    def peer_changed(change: PeerChanged) -> None:
        if change.node in pings and _has_died(change.after):
            pings[change.node].cancel()

    pings = {peer: start_task(ping(peer)) for peer in _recipients(kernel, membership)}
    if not pings:
        return
    membership.watch(peer_changed)
    try:
        await asyncio.wait(pings.values())
    finally:
        membership.unwatch(peer_changed)
        await cancel_and_wait(*pings.values())


def _recipients(kernel: Kernel, membership: Membership) -> list[Atom]:
    """Services go around a silent path. The signals of processes have no other way, and their peer may just be busy."""
    peers = set(kernel.connections.with_queued_messages())
    for peer, channel in kernel.connections.open.items():
        answers = membership.table[peer].path is PathState.ANSWERS
        if channel.has_sent_signals or (channel.needs_flush and answers):
            peers.add(peer)
    return [peer for peer in sorted(peers) if not _has_died(membership.table[peer])]


def _has_died(peer: Peer) -> bool:
    """The lease alone doesn't tell, because a node that has left the cluster still takes messages.

    A run that has said goodbye has no processes, and may be waiting for our goodbye.
    """
    if peer.state is State.ENDED and peer.creation == peer.lease_creation:
        return True
    return peer.state in (State.DEAD, State.ENDED) and peer.path is PathState.SILENT
