"""Asks Erlang peers now and then whether they still have the channel.

QUIC shows that a host and its process live, but not that the channel does. An Erlang node may drop a channel
(``disconnect_node``, its connection GC, a crash of its controller) and leave the QUIC connection open (Erlang-0.1.0).
Its QUIC stack then goes on acknowledging and pinging, and throws away the data. Silence proves nothing either, because
the peer sends no ticks while QUIC packets flow.

The question is a monitor on a name that nobody has. The VM itself answers it with ``noproc``, even if all processes are
busy. Python peers close their connections and are not asked.

The same check ends a connection before it becomes useless. The same version can't read packets after the second update
of our keys, and quinn starts that update before 2**23 packets. Later versions keep their connections.
"""

from __future__ import annotations

import asyncio
import logging

from barrel_p2p.auth.wire import OLD_VERSION
from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.control import Op
from barrel_p2p.distribution.flags import Flags
from barrel_p2p.errors import BarrelError
from barrel_p2p.net.connection import CloseKind
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.connect")

NOBODY = Atom("barrel_p2p_nobody")
CHECKS = 4  # in one tick time, like OTP's ticks
MAX_PACKETS = 7_000_000  # on one connection; leaves room for one more check at 80,000 packets a second
MOVING = 4096  # bytes sent between two checks; more than acknowledgements and pings


class ErlangKeepalive:
    """Watches one channel until it closes."""

    def __init__(self, channel: Channel, runtime: Runtime, tick_ms: int) -> None:
        self._channel = channel
        self._runtime = runtime
        self._interval = tick_ms / 1000 / CHECKS
        self._seen = 0
        self._unanswered = 0
        self._sent = 0
        self._asked_at = 0  # bytes that QUIC will have sent when the last question leaves
        self._loop = asyncio.get_running_loop()
        if not channel.is_python and Flags.DIST_MONITOR_NAME in channel.flags:
            self._loop.call_later(self._interval, self._check)

    def _check(self) -> None:
        channel = self._channel
        if channel.connection.closed:
            return
        stats = channel.connection.stats()
        if channel.auth_version == OLD_VERSION and stats.get("packets_sent", 0) > MAX_PACKETS:
            text = f"the connection to {channel.name} is used up (its keys can't be renewed again); the next one is new"
            self._close(text)
            return
        before, self._sent = self._sent, stats.get("bytes_sent", 0)
        if channel.received_messages != self._seen or channel.waiting_for:
            self._seen = channel.received_messages
            self._unanswered = 0
        elif self._unanswered and self._sent < self._asked_at and self._sent - before > MOVING:
            pass  # the question still waits behind other messages
        elif self._unanswered >= CHECKS - 1:
            text = f"{channel.name} no longer has this connection: it answers QUIC, but nothing sent over it"
            self._close(text, "timeout")
            return
        else:
            self._ask()
        self._loop.call_later(self._interval, self._check)

    def _close(self, text: str, kind: CloseKind = "local") -> None:
        log.warning("%s", text, extra={"peer": self._channel.name})
        self._channel.close(text, kind)

    def _ask(self) -> None:
        self._unanswered += 1
        self._asked_at = self._sent + self._channel.connection.queued
        try:
            self._channel.send(None, (int(Op.MONITOR_P), self._runtime.pid, NOBODY, self._runtime.reference()))
        except BarrelError as error:  # the channel overflowed, and was closed for it
            log.debug("could not ask %s for a sign of life: %s", self._channel.name, error)
