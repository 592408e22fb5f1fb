"""Opens the library's TCP connections."""

from __future__ import annotations

import asyncio
import errno
import socket
from contextlib import suppress

from barrel_p2p.support.platform.sockets import connect_at_once, reset_at_close, send_at_once


async def dial_tcp(address: str, port: int, timeout: float | None = None) -> socket.socket:
    """Return a non-blocking socket that is connected to an IP address. Raises OSError.

    If nobody listens on a port of this host, the system may give that very port to the dialling socket. The socket
    then connects to itself, reads its own request, and keeps the server from starting. That counts as refused.
    """
    connecting = socket.socket(family_of(address))
    try:
        connecting.setblocking(False)
        await _connect(connecting, (address, port), timeout)
        if _is_its_own_peer(connecting):
            reset_at_close(connecting, True)  # An orderly end would block the port for a minute.
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
    except BaseException:
        connecting.close()
        raise
    send_at_once(connecting)
    return connecting


def family_of(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


async def _connect(connecting: socket.socket, address: tuple[str, int], timeout: float | None) -> None:
    try:
        is_connected = connect_at_once(connecting, address)
    except OSError:
        await asyncio.sleep(0)  # The caller may retry in a loop.
        raise
    if not is_connected:
        async with asyncio.timeout(timeout):
            await asyncio.get_running_loop().sock_connect(connecting, address)


def _is_its_own_peer(connected: socket.socket) -> bool:
    with suppress(OSError):  # The server has reset the connection already. A read still gets its last words.
        return bool(connected.getsockname() == connected.getpeername())
    return False
