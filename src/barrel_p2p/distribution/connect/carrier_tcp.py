"""The carriers ``inet_tcp`` and ``inet_tls``: stock Erlang distribution, with epmd and a cookie.

A peer that knows the cookie is let in, under any name that it gives. Over ``inet_tls`` it also needs a certificate of
one of our CAs. As in OTP, only the dialer compares the peer's certificate with the host in the peer's name.
"""

from __future__ import annotations

from contextlib import AsyncExitStack
from typing import Any

from barrel_p2p.distribution.connect.carrier import Carrier, log
from barrel_p2p.distribution.connect.establish import (
    Accepting,
    Dialing,
    Establishing,
    HandshakeOwner,
    MakeChannel,
)
from barrel_p2p.distribution.connect.handshake import Framing
from barrel_p2p.distribution.flags import Flags
from barrel_p2p.distribution.routine import routine_level
from barrel_p2p.errors import BarrelError, ConfigError, HandshakeError, NotConnected
from barrel_p2p.net.byte_machine import Failed
from barrel_p2p.net.discovery.epmd import UNASKED, Epmd, Registration
from barrel_p2p.net.discovery.lookup import Found
from barrel_p2p.net.tcp import TcpTransport, TlsSource
from barrel_p2p.net.tcp_connection import TcpConnection
from barrel_p2p.options import DEFAULT_COOKIE, Address, Way
from barrel_p2p.support.executors import in_own_thread
from barrel_p2p.term.node_name import have_same_form, host_of, is_long_name
from barrel_p2p.term.types import Atom


class _OverTcp(Establishing):
    connection: TcpConnection

    def _error(self, event: Failed) -> BarrelError:
        if event.reason in ("closed", "timeout") and (fault := self.connection.tls_fault()):
            peer = self._machine.peer
            return HandshakeError("tls", f"{peer or 'The peer'} {fault}.", peer)
        return super()._error(event)


class TcpDialing(_OverTcp, Dialing): ...


class TcpAccepting(_OverTcp, Accepting):
    def give_way(self) -> None:
        self.connection.exempt_from_penalty()
        super().give_way()


class TcpCarrier(Carrier):
    _dialing = TcpDialing
    _accepting = TcpAccepting
    _transport: TcpTransport | None

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._epmd = Epmd(self._options.epmd_port, timeout=self._options.setup_timeout_ms / 1000, resolve=self._resolve)
        self._registration: Registration | None = None
        self._uses_tls = self._options.proto_dist == "inet_tls"

    async def prepare(self) -> int:
        """Bind the port and register it. epmd chooses the creation."""
        options = self._options
        if options.dialling_cookie == DEFAULT_COOKIE:
            kept_out = "other holders of certificates" if self._uses_tls else "strangers"
            raise ConfigError(
                f"over {options.proto_dist} the cookie is all that keeps {kept_out} out, and it is missing or public: "
                "set cookie= or cookie_file= (BARREL_COOKIE, --cookie-file)",
                "cookie",
            )
        if options.second_cookie == DEFAULT_COOKIE:
            text = f"over {options.proto_dist} second_cookie must not be the public default: remove it"
            raise ConfigError(text, "second_cookie")
        tls = await in_own_thread(self._load_tls) if self._uses_tls else None
        self._transport = TcpTransport(options, self._accept, tls=tls)
        self._address = self._transport.listen(await self._listen_host(), options.listen_port)
        self._registration = Registration(
            self._epmd, self._name, self._address[1], hidden=not options.published, start=options.start_epmd
        )
        return await self._registration.open()

    def _load_tls(self) -> TlsSource:
        from barrel_p2p.net.tls_renewal import TlsFiles  # certificates take long to import

        options = self._options
        assert options.tls_cert_file is not None and options.tls_ca_file is not None
        key_file = options.tls_key_file or options.tls_cert_file
        return TlsFiles(options.tls_cert_file, key_file, options.tls_ca_file)

    async def start(self, creation: int, owner: HandshakeOwner, make_channel: MakeChannel) -> Address:
        assert self._transport is not None
        framing = Framing.LENGTH32 if self._uses_tls else Framing.LENGTH16
        self._settings = self._make_settings(creation, owner, make_channel, framing, Flags.DIST_HDR_ATOM_CACHE)
        self._transport.serve()
        if not self._uses_tls:
            log.info("%s uses inet_tcp: nothing is encrypted, and anybody who knows the cookie is let in", self._name)
        return self._address

    async def close(self) -> None:
        async with AsyncExitStack() as stack:  # takes each step even if another one fails or is cancelled
            if self._transport is not None:
                stack.push_async_callback(self._transport.close)
            if self._registration is not None:
                stack.push_async_callback(self._registration.close)

    async def ways_to(self, name: Atom, address: Address) -> list[Way]:
        host, port = address
        if port == UNASKED:
            [address] = await self._epmd.lookup(name.partition("@")[0], host)
        return await super().ways_to(name, address)

    async def _lookup(self, name: Atom) -> Found:
        if not have_same_form(name, self._name):
            kinds = ("short", "long") if is_long_name(self._name) else ("long", "short")
            raise NotConnected(
                f"{name} is a {kinds[0]} name and {self._name} a {kinds[1]} one: as in Erlang such nodes don't talk. "
                "Give both an address with dots (-name) or both one without (-sname)",
                "name_form",
            )
        known = self._addresses.get(name) or self._options.peers.get(name)
        if known is not None:
            return Found(await self._epmd.resolve(*known))
        return Found(await self._epmd.lookup(name.partition("@")[0], host_of(name)))

    async def _connect_to(self, name: Atom, address: Address, way: Way) -> TcpConnection:
        assert self._transport is not None
        connection = await self._transport.dial(
            *way.address,
            timeout=self._options.setup_timeout_ms / 1000,
            server_name=self._options.tls_server_name or host_of(name),
        )
        how = "TLS follows" if self._uses_tls else "not encrypted"
        text = "TCP connection to %s at %s:%d: %s"
        log.log(routine_level(name), text, name, *connection.peer_address, how, extra={"peer": name})
        return connection
