"""The behaviour of a foreign node. The defaults are those of the Erlang library 0.1.0."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Final

PUBLISHED: Final = 0x1
FRAGMENTS: Final = 0x800000
ERLANG_FLAGS: Final = 0xD07DF5FBD  # OTP 27 with the Erlang library: published, no atom cache
RAW_ALPN, FRAMED_ALPN = "erlang-dist", "erlang-dist-2"


@dataclass(slots=True, kw_only=True)
class Behaviour:
    """Faults and variations. Times are in seconds unless the name says otherwise."""

    is_current: bool = False
    """The library at 79cb241, with erlang_quic 3.

    It speaks only version 3 of the exchange, and loses bytes that come with the end of TLS. It broadcasts only to its
    active view. Its copies for a new neighbour overtake the reply that accepts this neighbour.
    """
    flags: int = ERLANG_FLAGS
    creation: int = 4  # of every incarnation: restarts can't be told apart by it
    timeout: float = 10.0
    keep_alive: float = 15.0  # a PING, and a tick on stream 0, after so much silence of ours
    fragment_bytes: int = 65_536
    alpns: tuple[str, ...] = (RAW_ALPN,)  # If it offers ``FRAMED_ALPN``, it frames its handshake under either.
    stolen_certificate: bool = False  # as acceptor: shows a certificate without having its key
    instead: dict[str, bytes] = field(default_factory=dict)
    """Raw bytes to send in place of a message. After an empty message the node stays silent.

    Messages of the exchange: ``hello``, ``challenge``, ``response``, ``ok``.
    Messages of the handshake: ``name``, ``status``, ``dist_challenge``, ``reply``, ``ack``.
    """
    holds: dict[str, asyncio.Event] = field(default_factory=dict)  # messages of the handshake that wait for an event
    gc_min_age: float = 300.0  # channels to nodes that are no neighbours end at this age, if they have no byte stream
    gc_sweep: float = 60.0  # between two polls for such channels
    streams_after: float = 0.3  # byte streams are refused until a connection has this age
    member_ttl: float = 6.0  # after its last heartbeat, a node owns keys for so long
    read_delay: float = 0.0  # before each handshake read, which takes all that came meanwhile as one message
    least_read: int = 0  # such a read also waits for this number of bytes

    # authentication
    hello_version: int | None = None  # the version it claims; default its own
    hello_name: str | None = None  # the name it claims; default its own
    clock_offset_ms: int = 0
    forge_signature: bool = False
    wrong_binding: bool = False  # signs for another certificate, as an attacker on the path would
    reject: str | None = None  # as acceptor: FAIL with this reason instead of HELLO
    cookie_only: bool = False  # as acceptor: OK at once; as dialer: accept that

    # distribution handshake
    dist_name: str | None = None  # the name in the handshake; default its own
    status: str = "ok"  # as acceptor: ok, ok_simultaneous, alive, nok, not_allowed
    forge_digest: bool = False
    stop_after: str | None = None  # fall silent after: hello, auth, name, status, challenge, reply

    @property
    def auth_version(self) -> int:
        return 3 if self.is_current else 2


#: The options of each build of the Erlang library that Python nodes must work with.
VERSIONS: Final = {
    "0.1.0": {},
    "79cb241": {"is_current": True},
    "erlang_quic 3.7.1": {"is_current": True, "alpns": (FRAMED_ALPN, RAW_ALPN)},
}
