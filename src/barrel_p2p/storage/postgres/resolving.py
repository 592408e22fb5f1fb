"""Lets the driver connect while the program's jobs occupy all threads of asyncio.

asyncio resolves host names in those threads. The driver can't be given an address instead, because it needs the name
for the certificate and the password file. But it takes an event loop, which it asks for its connections.
That loop also sees the TLS context that the driver has made.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from barrel_p2p.net.tcp_dial import dial_tcp
from barrel_p2p.storage.postgres import system_roots


class ResolvingLoop:
    """The running event loop, except that ``create_connection`` asks ``resolve`` for the addresses of a host.

    With ``trusts_system``, each handshake also accepts the authorities in the directories of the system.
    """

    def __init__(self, resolve: Callable[[str], Awaitable[list[str]]], *, trusts_system: bool = False) -> None:
        self._trusts_system = trusts_system
        self._loop = asyncio.get_running_loop()
        self._resolve = resolve

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loop, name)

    async def start_tls(self, transport: Any, protocol: Any, context: ssl.SSLContext, **options: Any) -> Any:
        self._complete(context)
        return await self._loop.start_tls(transport, protocol, context, **options)

    def _complete(self, context: ssl.SSLContext) -> None:
        if self._trusts_system:
            system_roots.add_directories(context)

    async def create_connection(
        self, factory: Callable[[], asyncio.Protocol], host: str, port: int, **options: Any
    ) -> tuple[asyncio.Transport, asyncio.Protocol]:
        if options.get("ssl"):
            self._complete(options["ssl"])
            options.setdefault("server_hostname", host)
        *first, last = await self._resolve(host)
        for address in first:
            with suppress(OSError):
                return await self._loop.create_connection(factory, sock=await dial_tcp(address, port), **options)
        return await self._loop.create_connection(factory, sock=await dial_tcp(last, port), **options)
