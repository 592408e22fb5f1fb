"""Makes a ``Discovery`` that has only the places which a test names."""

from __future__ import annotations

from pathlib import Path
from typing import Any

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
