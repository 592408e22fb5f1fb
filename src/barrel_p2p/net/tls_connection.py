"""A TCP connection with TLS, for ``inet_tls``.

The handler starts at once, so its deadline and the limits on strangers cover the TLS handshake too. What it writes
waits here until the peer's certificate is checked.
"""

from __future__ import annotations

import socket
from typing import Final

from barrel_p2p._native import TlsConfig, TlsSession
from barrel_p2p.net.tcp_connection import TcpConnection
from barrel_p2p.net.tls_files import is_named, names_in
from barrel_p2p.net.transport import Transport
from barrel_p2p.options import Options
from barrel_p2p.support.shown import shown

FIRST_RECORDS: Final = (21, 22)  # a peer that speaks TLS begins with an alert or a handshake
_SAME_CARRIER: Final = "Give both nodes the same proto_dist"

#: By the kinds of failure that the extension reports.
_FAULTS: Final = {
    "unknown_ca": "has a certificate that no CA in our tls_ca_file has signed. Add its CA, or replace its certificate",
    "expired": "has a certificate that has expired. Renew it, or check the clock of this machine",
    "not_yet_valid": "has a certificate that is not valid yet. Check the clock of this machine",
    "bad_certificate": "has a certificate that can't be used ({}). It needs one of X.509 version 3 that is not a CA's, "
    "and is good for servers and for clients",
    "no_certificate": "showed no certificate. In Erlang, add certfile and keyfile to the client options of TLS",
    "alert": "ended TLS with the alert {}. Most likely it refuses our certificate: it must trust our CA, and find the "
    "address of our name in the certificate. Its log has the reason",
    "other": "can't speak TLS with this node: {}",
}


class TlsConnection(TcpConnection):
    """A ``Connection`` over TCP with TLS. ``TcpTransport`` makes it.

    Args:
        server_name: The name that the certificate of a dialled peer must have. None if the peer has dialled.
    """

    _tls: TlsSession

    def __init__(
        self, sock: socket.socket, transport: Transport, options: Options, config: TlsConfig, server_name: str | None
    ) -> None:
        super().__init__(sock, transport, options, is_dialer=server_name is not None)
        self._tls = config.accept() if server_name is None else config.dial(server_name)
        self._server_name = server_name
        self._held: bytearray | None = bytearray()  # None once the peer is trusted
        self._has_heard = False
        self._fault: str | None = None

    def tls_fault(self) -> str | None:
        if self._fault is not None or self._held is None:
            return self._fault
        if self._has_heard:
            return "did not finish the TLS handshake. Its log may have the reason"
        if self.is_dialer:
            return f"did not answer in TLS. Most likely it uses inet_tcp, and this node uses inet_tls. {_SAME_CARRIER}"
        return "did not begin a TLS handshake"

    def write(self, stream: int, data: bytes) -> None:
        if self._held is not None:
            self._held += data
            data = b""
        self._seal(data)

    def _seal(self, plain: bytes = b"") -> None:
        if not self.closed and (records := self._tls.seal(plain)):
            super().write(0, records)

    def _handshake_data(self, data: bytes) -> None:
        is_plain = not self._has_heard and data[0] not in FIRST_RECORDS
        self._has_heard = True
        try:
            plain = self._tls.open(data)
        except ValueError as error:
            kind, text = error.args
            self._seal()  # the alert
            if is_plain:
                self._fail(f"doesn't speak TLS. Most likely it uses inet_tcp, and this node inet_tls. {_SAME_CARRIER}")
            else:
                self._fail(_FAULTS[kind].format(text))
            return
        self._seal()
        if self._held is not None and (certificate := self._tls.peer_certificate()) is not None:
            if self._server_name is not None and not is_named(self._server_name, names := names_in(certificate)):
                self._fail(
                    f"has a certificate for {shown(names, 200)}, not for {self._server_name}. Add that name to its "
                    "subjectAltName, or set tls_server_name"
                )
                return
            held, self._held = self._held, None
            self._seal(bytes(held))
        if plain and self._held is None:
            super()._handshake_data(plain)

    def _fail(self, fault: str) -> None:
        self._fault = fault
        self.end("protocol", fault)
