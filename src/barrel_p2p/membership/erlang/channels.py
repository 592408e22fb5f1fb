"""Keeps a channel to every living node of the Erlang library, because such a node does not dial a second time.

Once a channel is lost, an Erlang node drops what it sends to that peer (``dist_auto_connect=once``), until the peer
dials. It may remember a channel to the former creation of this node. So this node dials each Erlang node that gets a
lease, and again when the channel is lost.

The Erlang library also disconnects nodes by the age of the channel, even if the channel is busy. It spares a channel
with an open byte stream, so this node keeps one open. The stream carries no data. It belongs to the process that looks
for old channels, which ignores messages that it doesn't know, and ends with its node only.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import Final

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.arbiter_events import DownReason
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.context import NodeService, ServiceContext
from barrel_p2p.errors import BarrelError, StreamLost, StreamReset
from barrel_p2p.membership.lease_table import NodeAlive, NodeDead
from barrel_p2p.membership.peer import OnLease
from barrel_p2p.membership.service import Membership
from barrel_p2p.net.quic_connection import QuicConnection
from barrel_p2p.net.quic_stream import ByteStream
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.tasks import cancel_and_wait, start_task
from barrel_p2p.term.types import Atom, Pid

log = logging.getLogger("barrel_p2p.connect")

CAUSE: Final = "erlang_channels"
DIAL_AFTER_S: Final = 1.0  # The delay of a dial. The peer may dial first, or be a Python node.
SPREAD_S: Final = 0.1  # The jitter per living node. A new Erlang node gets about ten dials per second.
REDIAL_S: Final = 8.0  # The retry delay of a failed dial. By then the lease of a dead node has expired.
HOLD_AFTER_S: Final = 5.0  # the Erlang library refuses streams in the first second, and disconnects after minutes
HOLD_TIMEOUT_S: Final = 10.0
TAG: Final = b"barrel_p2p:python"
COLLECTOR: Final = Atom("barrel_p2p_dist_gc")  # the process on an Erlang node that disconnects by age


class ErlangChannels(PeerListener, NodeService):
    def __init__(self, context: ServiceContext, membership: Membership) -> None:
        self._context = context
        self._membership = membership
        self._dials = Timers(context)
        self._holds: dict[Channel, asyncio.Task[None]] = {}  # until the channel closes
        membership.watch(OnLease(self._lease_changed))
        context.listen(self)

    async def stop(self) -> None:
        self._dials.close()
        await cancel_and_wait(*self._holds.values())

    # --- dialling -----------------------------------------------------------------------------------------------------

    def _lease_changed(self, change: NodeAlive | NodeDead) -> None:
        if isinstance(change, NodeAlive):
            self._dials.cancel(change.node)  # a retry for its former incarnation
            self._dial_later(change.node, DIAL_AFTER_S)

    def peer_down(self, channel: Channel, reason: DownReason, *, lost: bool) -> None:
        hold = self._holds.pop(channel, None)
        if hold is not None:
            hold.cancel()
        if reason != "disconnect":  # else this node wanted it
            self._dial_later(channel.name, DIAL_AFTER_S)

    def peer_unreachable(self, peer: Atom) -> None:
        self._dial_later(peer, REDIAL_S)

    def _dial_later(self, node: Atom, wait: float) -> None:
        if node not in self._dials:
            wait += self._context.rng.uniform(0, SPREAD_S * self._membership.table.count)
            self._dials.start(node, wait, self._dial, node)

    def _dial(self, node: Atom) -> None:
        if self._membership.table[node].runs_erlang:
            self._context.dial(node, CAUSE)

    # --- holding ------------------------------------------------------------------------------------------------------

    def peer_up(self, channel: Channel) -> None:
        if not channel.is_python and isinstance(channel.connection, QuicConnection):
            self._holds[channel] = start_task(self._hold(channel, channel.connection))

    async def _hold(self, channel: Channel, connection: QuicConnection) -> None:
        """Keep a byte stream open while the channel is up."""
        while True:
            await self._context.sleep(HOLD_AFTER_S)
            try:
                async with self._context.timeout(HOLD_TIMEOUT_S):
                    stream = await self._open(channel.name, connection)
                if stream is None:
                    return
                with suppress(StreamReset):  # the collector has ended, or the stream came too early
                    await stream.read()
                stream.reset(0)
            except StreamLost:
                return
            except (BarrelError, TimeoutError) as error:
                log.debug("%s may disconnect this node: %s", channel.name, error, extra={"peer": channel.name})

    async def _open(self, peer: Atom, connection: QuicConnection) -> ByteStream | None:
        """Open a stream to the collector. None: the node doesn't run the Erlang library."""
        collector = await self._context.rpc(peer, "erlang", "whereis", [COLLECTOR], None)
        if not isinstance(collector, Pid):
            return None
        await self._context.rpc(peer, "barrel_p2p_streams", "register_acceptor", [TAG, collector], None)
        stream = await connection.open_stream()
        stream.begin(TAG)
        return stream
