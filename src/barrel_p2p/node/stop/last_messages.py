"""Flushes the last messages of a stopping node.

Closing a connection drops what is under way. So a stop first pings the living peers that may lack something.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.membership.peer import PathState, Peer, PeerChanged, State
from barrel_p2p.membership.service import Membership
from barrel_p2p.support.tasks import cancel_and_wait, start_task
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.node")

FLUSH_S: Final = 5.0  # A peer may take nothing for this long. It is the default timeout of a call.
SAMPLE_S: Final = 0.1  # No event reports that a peer has taken bytes.


async def flush(kernel: Kernel, membership: Membership, limit_s: float) -> None:
    """Wait until each peer has taken the program's messages, has died, or has stopped taking bytes.

    A peer gets ``FLUSH_S`` in any case, and at most ``limit_s``.
    """

    async def flush_to(peer: Atom) -> None:
        with membership.paths.waiting_for(peer):
            await _flush_to(kernel, peer, max(FLUSH_S, limit_s))

    def peer_changed(change: PeerChanged) -> None:
        if change.node in flushes and _has_died(change.after):
            flushes[change.node].cancel()

    flushes = {peer: start_task(flush_to(peer)) for peer in _recipients(kernel, membership)}
    if not flushes:
        return
    membership.watch(peer_changed)
    try:
        await asyncio.wait(flushes.values())
    finally:
        membership.unwatch(peer_changed)
        await cancel_and_wait(*flushes.values())


class _Untaken:
    """The bytes that were queued for a peer when the flush began. Later ones, such as its ping, are no progress."""

    def __init__(self, kernel: Kernel, peer: Atom) -> None:
        self._kernel: Final = kernel
        self._peer: Final = peer
        self._channel: Channel | None = None
        self._end = 0
        self.bytes = 0
        self.update()

    def update(self) -> bool:
        """Count again, and return whether there is progress. A connection that has just been made counts as such."""
        channel = self._kernel.channel(self._peer)
        if channel is None:
            self.bytes = 0
            return False
        is_new = channel is not self._channel
        if is_new:
            self._channel = channel
            self._end = channel.connection.written
        before = self.bytes
        self.bytes = max(0, self._end - channel.connection.taken)
        return is_new or self.bytes < before

    @property
    def may_lose_signals(self) -> bool:
        return self.bytes > 0 and self._channel is not None and self._channel.has_untaken_signals


async def _flush_to(kernel: Kernel, peer: Atom, limit_s: float) -> None:
    untaken = _Untaken(kernel, peer)
    give_up_at = kernel.now() + FLUSH_S
    report = kernel.call_at(give_up_at + SAMPLE_S, _report_delay, kernel, peer, untaken)
    ping = start_task(kernel.ping(peer, limit_s))
    try:
        while not ping.done() and (now := kernel.now()) < give_up_at:
            await asyncio.wait([ping], timeout=min(SAMPLE_S, give_up_at - now))
            if untaken.update():
                give_up_at = now + FLUSH_S
    finally:
        report.cancel()
        await cancel_and_wait(ping)
    if untaken.may_lose_signals and (ping.cancelled() or not ping.result()):
        _warn(kernel, peer, untaken.bytes, is_stalled=ping.cancelled())


def _report_delay(kernel: Kernel, peer: Atom, untaken: _Untaken) -> None:
    if untaken.bytes == 0:  # The peer has everything, and is only too busy to answer the ping.
        return
    text = "the stop of %s is held up by its last messages, which %s takes slowly"
    log.warning(text, kernel.name, peer, extra={"peer": peer})


def _warn(kernel: Kernel, peer: Atom, lost: int, *, is_stalled: bool) -> None:
    if is_stalled:
        cause = f"That node has taken nothing for {FLUSH_S:g} s: check whether it is blocked or cut off"
    else:
        cause = "The stop has no time left: raise drain_timeout_ms for a slow link"
    text = "%s stops before %s has taken its last %d bytes, so replies or messages may be lost. %s"
    log.warning(text, kernel.name, peer, lost, cause, extra={"peer": peer})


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

    An incarnation that has sent its stop notice has no processes, and may be waiting for ours.
    """
    if peer.state is State.ENDED and peer.creation == peer.lease_creation:
        return True
    return peer.state in (State.DEAD, State.ENDED) and peer.path is PathState.SILENT
