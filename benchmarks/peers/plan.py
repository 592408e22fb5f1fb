"""The systems, rows and failures of the benchmark. The page of results takes its headings from here."""

from __future__ import annotations

import signal
from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class System:
    title: str
    package: str  # on PyPI
    adapter: str  # ``module:class`` in ``adapters/``
    encryption: str
    reports: tuple[str, ...] = ()  # the ways in which a client learns that its server is lost


SYSTEMS: Final = {
    "ours": System("barrel_p2p", "barrel-p2p", "ours:Ours", "QUIC", ("nodedown", "member failed")),
    "zenoh": System("zenoh, blocking", "eclipse-zenoh", "zenoh:Blocking", "mutual TLS", ("liveliness token deleted",)),
    "zenoh_asyncio": System("zenoh with asyncio", "eclipse-zenoh", "zenoh:WithAsyncio", "mutual TLS"),
    "pulsing": System("Pulsing", "pulsing", "pulsing:Pulsing", "TLS", ("member not alive",)),
    "casty": System("casty", "casty", "casty:Casty", "mutual TLS", ("connection lost", "suspect", "dead")),
    "xoscar": System("xoscar", "xoscar", "xoscar:Xoscar", "unencrypted", ("open call fails",)),
}

#: In the order of the figures that ``workloads.measure`` returns.
ROWS: Final = {
    "call_p50_us": "a call, median (µs)",
    "call_p99_us": "a call, p99 (µs)",
    "call_50": "calls, 50 callers (calls/s)",
    "large_call_ms": "a call that echoes 1 MiB (ms)",
    "oneway": "one-way messages of 100 bytes (messages/s)",
    "oneway_mb_s": "one-way messages of 1 MiB (MB/s)",
}

FAILURES: Final = {"killed": signal.SIGKILL, "frozen": signal.SIGSTOP}
