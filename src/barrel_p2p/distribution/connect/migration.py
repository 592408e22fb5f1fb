"""Statistics about the path of a QUIC connection, and the move to another path while the connection is in use.

Only the node that dialled can move a connection (RFC 9000, 9), because the other one listens on a socket that all its
peers share. A node that was dialled by another node of this library asks that node to move the connection, with a call
to ``barrel_p2p_paths``.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final
from weakref import WeakKeyDictionary

from msgspec import Struct

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.carrier import Carrier
from barrel_p2p.distribution.connect.connections import Connections, PeerListener
from barrel_p2p.distribution.remote import own_answers
from barrel_p2p.errors import (
    CallError,
    MigrationDisabled,
    MigrationError,
    MigrationTimeout,
    NotConnected,
    NotDialer,
    NotSupported,
)
from barrel_p2p.net.host_watch import HostWatch, has_address, source_address
from barrel_p2p.net.quic_connection import QuicConnection
from barrel_p2p.options import Address, Way
from barrel_p2p.process.call import call, reply
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.process.spawning import spawn
from barrel_p2p.servers.gen_server import GenServer
from barrel_p2p.servers.results import NOREPLY
from barrel_p2p.support.shown import shown
from barrel_p2p.support.tables import add_count
from barrel_p2p.support.tasks import start_task
from barrel_p2p.term.types import Atom, Pid

log = logging.getLogger("barrel_p2p.paths")

NAME: Final = Atom("barrel_p2p_paths")
MIGRATE: Final = Atom("migrate")
OK: Final = Atom("ok")
ERROR: Final = Atom("error")
MAX_WAITING: Final = 16  # requests of one peer at once; all of them wait for the same move
FOLLOW_SECONDS: Final = 5.0  # for a move to a new address of this host; the next change begins another one
MAX_SECONDS: Final = 60.0  # the longest timeout of a peer; limits how long a peer can keep us busy

_ERRORS: Final[dict[str, type[MigrationError]]] = {
    "timeout": MigrationTimeout,
    "disabled": MigrationDisabled,
    "not_dialer": NotDialer,
}


@dataclass(frozen=True, slots=True)
class PathStats:
    """The path to a peer at one moment, as QUIC sees it from this side."""

    smoothed_rtt_ms: float
    """Moving average of the round-trip time (RFC 9002), in milliseconds."""
    latest_rtt_ms: float
    """The last round-trip time, including the time that the peer took to acknowledge."""
    min_rtt_ms: float
    """The shortest round-trip time on this path."""
    congestion_window: int
    """Bytes that may be in flight."""
    bytes_in_flight: int
    """Bytes that were neither acknowledged nor lost when the last packet was sent."""
    lost_packets: int
    """Packets that count as lost, since the connection was made."""
    sent_packets: int
    """Packets sent since the connection was made."""
    mtu: int
    """Size of the largest UDP payload that is sent, in bytes."""
    local_address: Address
    """The address of this node's end. The IP address is 0.0.0.0 if the socket is bound to all addresses."""
    peer_address: Address
    """The address from which the peer's packets arrive. That may be the address of a NAT or a relay."""
    migrations: int
    """How often either end changed its address."""
    streams: int
    """Open user streams, of both sides."""
    is_dialer: bool
    """Whether this side made the connection, and therefore can move it."""

    @classmethod
    def of(cls, channel: Channel) -> PathStats:
        """For the library. Programs call ``Node.path_stats``."""
        connection = quic(channel)
        if connection.closed:
            raise NotConnected(f"the connection to {channel.name} has just ended")
        stats = connection.stats()
        return cls(
            smoothed_rtt_ms=stats["rtt_us"] / 1000,
            latest_rtt_ms=stats["latest_rtt_us"] / 1000,
            min_rtt_ms=stats["min_rtt_us"] / 1000,
            congestion_window=stats["cwnd"],
            bytes_in_flight=stats["in_flight"],
            lost_packets=stats["packets_lost"],
            sent_packets=stats["packets_sent"],
            mtu=stats["mtu"],
            local_address=connection.local_address,
            peer_address=connection.peer_address,
            migrations=stats["migrations"],
            streams=stats["streams"],
            is_dialer=connection.is_dialer,
        )


class Migration:
    """Moves the connections of one node. The user's hook ``on_address`` chooses the new path.

    Attributes:
        on_host_change: Functions to call when this host has got or lost an address or a route.
    """

    def __init__(self, connections: Connections, runtime: Runtime, carrier: Carrier) -> None:
        self.connections = connections
        self.on_host_change: list[Callable[[], None]] = []
        self._runtime = runtime
        self._carrier = carrier
        self._moving: dict[Atom, asyncio.Future[None]] = {}  # until the move ends

    def stats(self, peer: Atom) -> PathStats:
        return PathStats.of(self._channel(peer))

    async def migrate(self, peer: Atom, timeout: float) -> None:
        """See ``Node.migrate_peer``."""
        channel = self._channel(peer)
        if quic(channel).is_dialer:
            await self.move(channel, timeout)
        else:
            await self._ask(channel, timeout)

    async def move(self, channel: Channel, timeout: float) -> None:
        """Move a connection that we made. If it is moving already, wait for that move."""
        while (moving := self._moving.get(channel.name)) is not None:
            await asyncio.wait([moving])
            if not moving.cancelled():  # Else its caller has given up, and this one needs a move of its own.
                return moving.result()
        moving = self._moving[channel.name] = start_task(self._move(quic(channel), channel.name, timeout))
        try:
            await moving
        finally:
            del self._moving[channel.name]

    async def await_move(self, peer: Atom) -> None:
        """Wait until the connection to a peer isn't moving, whatever the outcome."""
        while (moving := self._moving.get(peer)) is not None:
            await asyncio.wait([moving])

    async def _move(self, connection: QuicConnection, peer: Atom, timeout: float) -> None:
        address = connection.address or connection.peer_address
        before = connection.local_address
        try:
            async with asyncio.timeout(timeout):
                ways = await self._carrier.ways_to(peer, address)
        except TimeoutError:
            raise MigrationTimeout(f"on_address gave no way to {peer} within {timeout:g} s") from None
        except NotConnected as error:
            raise MigrationError(f"on_address gave no way to {peer}: {error}") from None
        # Of several addresses of one host, the present one is known to work.
        way = next((way for way in ways if way.address == connection.peer_address), ways[0])
        fd = None if way.socket is None else way.socket.fileno()
        await connection.migrate(timeout, to=way.address, fd=fd)
        connection.is_pinned = way != Way(address)
        log.info(
            "the connection to %s moved from %s:%d to %s:%d",
            peer,
            *before,
            *connection.local_address,
            extra={"peer": peer},
        )

    async def _ask(self, channel: Channel, timeout: float) -> None:
        peer = channel.name
        if not channel.is_python:
            raise NotDialer(
                f"only {peer} can move this connection, because it made it. It can't be asked to, since it is not "
                "a node of this library"
            )
        request = (MIGRATE, round(timeout * 1000))
        try:
            answer = await call((NAME, peer), request, timeout=timeout + 1.0, node=self._runtime)
        except TimeoutError:
            raise MigrationTimeout(f"{peer} did not say within {timeout + 1.0:g} s that it has moved") from None
        except CallError as error:
            raise NotConnected(f"{peer} could not be asked to move: {error}") from error
        match answer:
            case "ok":
                return
            case ("error", str(word), text):
                message = text if isinstance(text, str) else f"{peer} did not move"
                raise _ERRORS.get(word, MigrationError)(message)
            case _:
                raise MigrationError(f"{peer} gave an invalid answer: {shown(answer, 100)}")

    def _channel(self, peer: Atom) -> Channel:
        channel = self.connections.up(peer)
        if channel is None:
            raise NotConnected(f"{peer} is not connected")
        return channel


class _Route(Struct):
    """What the last check of this host has found for one connection.

    Attributes:
        source: The address from which the host sent to the peer. None: it had no route.
        left: The connection's own address when it last had to leave that.
        began_at_source: The connection began at the source of that time. A peer that has dialled another address of
            this host, such as that of a service, has chosen it.
        shown: The address that a peer which dialled us was told of, after ours had gone.
    """

    source: str | None
    left: str
    began_at_source: bool
    shown: str | None = None


class HostFollower(PeerListener):
    """Moves a connection when this host would no longer send to its peer from the connection's address.

    A new or lost address concerns every connection. A change of the routes concerns only those whose path the routes
    have chosen, and only if that move wasn't due at the last check too. So a move that fails isn't repeated for each
    route of a busy host.
    """

    def __init__(self, migration: Migration) -> None:
        self._migration = migration
        self._connections = migration.connections
        self._routes: WeakKeyDictionary[Channel, _Route] = WeakKeyDictionary()  # an entry ends with its channel

    def peer_up(self, channel: Channel) -> None:
        connection = quic(channel)
        local = connection.local_address[0]
        if connection.is_dialer:  # its socket has got the source of that time
            self._routes[channel] = _Route(local, local, began_at_source=True)
        else:
            source = _source_of(connection)
            self._routes[channel] = _Route(source, local, began_at_source=source == local)

    def addresses_changed(self) -> None:
        self._tell_watchers()
        for channel in self._connections.channels.values():
            connection, route = quic(channel), self._routes[channel]
            source = _source_of(connection)
            local = connection.local_address[0]
            if source is None:
                continue  # the next change may bring a way to the peer
            if connection.is_dialer:
                route.source, route.left = source, local
                if source != local:
                    spawn(self._move, channel)
            elif channel.is_python and not has_address(local) and not (route.shown and has_address(route.shown)):
                route.source = route.shown = source
                route.left = local
                self._connections.show_address(channel.name)

    def routes_changed(self) -> None:
        self._tell_watchers()
        for channel in self._connections.channels.values():
            connection, route = quic(channel), self._routes[channel]
            if connection.is_pinned or not route.began_at_source:  # The program or the peer has chosen this path.
                continue
            local = connection.local_address[0]
            last_move = (route.left, route.source)
            route.source = _source_of(connection, route.source)
            if route.source in (None, local) or (local, route.source) == last_move:
                continue
            route.left = local
            if connection.is_dialer:
                spawn(self._move, channel)
            elif channel.is_python:
                self._connections.show_address(channel.name)  # only the peer can move the connection

    def _tell_watchers(self) -> None:
        for watcher in self._migration.on_host_change:
            watcher()

    async def _move(self, channel: Channel) -> None:
        connection = quic(channel)
        await self._migration.await_move(channel.name)  # That move may have taken a route which is outdated now.
        if connection.closed or _source_of(connection) in (None, connection.local_address[0]):
            return
        try:
            await self._migration.move(channel, FOLLOW_SECONDS)
        except (MigrationError, NotConnected, OSError) as error:
            log.warning("the connection to %s did not follow the new address of this machine: %s", channel.name, error)


def _source_of(connection: QuicConnection, last_seen: str | None = None) -> str | None:
    """Between equal routes, prefer the connection's own address and then the last one. So chance is no change."""
    return source_address(connection.address or connection.peer_address, connection.local_address[0], last_seen)


class MigrationServer(GenServer):
    """Moves connections when the addresses or routes of this host change, and for the peers that we dialled.

    Its registered name is ``barrel_p2p_paths``.
    """

    max_mailbox = own_answers.MAX_WAITING

    async def init(self, migration: Migration) -> None:
        self._migration = migration
        self._waiting: Counter[Atom] = Counter()  # until the peer's last request is answered
        follower = HostFollower(migration)
        migration.connections.listen(follower)
        watch, task = HostWatch(follower.addresses_changed, follower.routes_changed), asyncio.current_task()
        assert task is not None
        task.add_done_callback(lambda _: watch.close())  # an exit signal would not call ``terminate``

    async def handle_call(self, request: Any, from_: Any) -> Any:
        match request:
            case ("migrate", int(milliseconds)) if 0 < milliseconds <= MAX_SECONDS * 1000:
                caller: Pid = from_[0]
                channel = self._migration.connections.up(caller.node)
                if channel is None or not quic(channel).is_dialer:
                    return (ERROR, Atom("not_dialer"), "both nodes say that the other one made this connection")
                if self._waiting[caller.node] >= MAX_WAITING:
                    return (ERROR, Atom("busy"), "too many requests for this connection are waiting")
                self._waiting[caller.node] += 1
                spawn(self._move_for, channel, milliseconds / 1000, from_)
                return NOREPLY
        return (ERROR, Atom("unknown_call"), "the only request is (migrate, milliseconds), up to a minute")

    async def _move_for(self, channel: Channel, timeout: float, from_: Any) -> None:
        peer = channel.name
        try:
            await self._migration.move(channel, timeout)
        except (MigrationError, NotConnected, OSError) as error:
            word = next((word for word, kind in _ERRORS.items() if isinstance(error, kind)), "failed")
            reply(from_, (ERROR, Atom(word), str(error)))
        else:
            reply(from_, OK)
        finally:
            add_count(self._waiting, peer, -1)


def quic(channel: Channel) -> QuicConnection:
    connection = channel.connection
    if not isinstance(connection, QuicConnection):
        raise NotSupported('paths need QUIC, but this node uses TCP: set proto_dist="barrel_p2p" on both nodes')
    return connection
