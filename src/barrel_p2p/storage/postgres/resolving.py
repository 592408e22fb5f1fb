"""Lets the driver connect while the program's jobs occupy all threads of asyncio.

asyncio resolves host names in those threads. The driver can't be given an address instead, because it needs the name
for the certificate and the password file. But it takes an event loop, which it asks for its connections.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from barrel_p2p.net.discovery.dns import HostResolver
from barrel_p2p.net.tcp_dial import dial_tcp


class ResolvingLoop:
    """The running event loop, except that ``create_connection`` asks ``resolve`` for the addresses of a host."""

    def __init__(self, resolve: HostResolver) -> None:
        self._loop = asyncio.get_running_loop()
        self._resolve = resolve

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loop, name)

    async def create_connection(
        self, factory: Callable[[], asyncio.Protocol], host: str, port: int, **options: Any
    ) -> tuple[asyncio.Transport, asyncio.Protocol]:
        if options.get("ssl"):
            options.setdefault("server_hostname", host)
        *first, last = await self._resolve(host)
        for address in first:
            with suppress(OSError):
                return await self._loop.create_connection(factory, sock=await dial_tcp(address, port), **options)
        return await self._loop.create_connection(factory, sock=await dial_tcp(last, port), **options)
