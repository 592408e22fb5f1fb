"""TCP connections within this OS process, for ``Stream.to_socket``. A pair of Unix sockets has no reset.

The end that closes first keeps its port for a minute, in TIME_WAIT. With new ports for each pair, a busy program would
take all ports of its machine. So many pairs share one port number, and differ in the address of the dialling end.
"""

from __future__ import annotations

import socket
from contextlib import suppress
from typing import Final

from barrel_p2p.net.tunnel_sockets import CONNECT_S, LOOPBACK, Socket
from barrel_p2p.support.platform.sockets import bind_to_other_loopback, send_at_once

#: To listen on a port, Linux looks at each socket that has the port. So the pairs move on before that takes long.
PAIRS_PER_PORT: Final = 1000


class SocketPairs:
    """Makes the pairs of one node. No port stays open between two of them."""

    def __init__(self) -> None:
        self._port = 0
        self._pairs_left = 0  # that may still use the port

    def make(self) -> tuple[Socket, socket.socket]:
        """Return the end for a tunnel, and a blocking end for the program. Raises OSError."""
        if self._pairs_left:
            with suppress(OSError):  # Another program has taken the port.
                return self._connect(self._port)
        self._pairs_left = PAIRS_PER_PORT
        return self._connect(0)

    def _connect(self, port: int) -> tuple[Socket, socket.socket]:
        self._pairs_left -= 1
        with socket.create_server((LOOPBACK, port)) as listener:
            self._port = listener.getsockname()[1]
            theirs = socket.socket()
            try:
                listener.settimeout(CONNECT_S)
                bind_to_other_loopback(theirs, self._pairs_left, self._port)
                theirs.connect(listener.getsockname())
                ours, address = listener.accept()
                while address != theirs.getsockname():  # Another program has found the port in this moment.
                    ours.close()
                    ours, address = listener.accept()
            except BaseException:
                theirs.close()
                raise
        send_at_once(theirs)
        return Socket(ours), theirs
