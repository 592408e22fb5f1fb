"""Makes a ``Discovery`` that has only the places which a test names, and host names for tests."""

from __future__ import annotations

import socket
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p.net.discovery.dns import ServiceRecords, resolve_host
from barrel_p2p.net.discovery.lookup import Discovery, Resolver
from barrel_p2p.options import Options


def new_discovery(
    *,
    directory: Path | None = None,
    services: ServiceRecords | None = None,
    resolve: Resolver = resolve_host,
    **options: Any,
) -> Discovery:
    discovery = Discovery(Options(**options), directory, resolve=resolve)
    discovery._services = services
    return discovery


def resolving(monkeypatch: pytest.MonkeyPatch, hosts: dict[str, list[str]]) -> None:
    """Let the resolver of this OS process answer for the names in ``.test``. ``hosts`` may change later."""
    resolve = socket.getaddrinfo

    def getaddrinfo(host: Any, *rest: Any, **more: Any) -> list[Any]:
        if not str(host).endswith(".test"):
            return resolve(host, *rest, **more)
        if host not in hosts:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [record for address in hosts[host] for record in resolve(address, *rest, **more)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
