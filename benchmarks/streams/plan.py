"""The tables of the benchmark, with their systems, rows and targets."""

from __future__ import annotations

from typing import Final, NamedTuple


class Table(NamedTuple):
    """``systems`` has ours first, and then its rival. ``limits`` has the highest ratio of our time to the rival's."""

    title: str
    systems: dict[str, str]
    rows: dict[str, str]
    limits: dict[str, float]


_BULK: Final = {"bulk_mb_s": "one upload (MB/s)"}
_ECHO: Final = {"echo_us": "round trip of 100 bytes (µs)"}
_OPENS: Final = {"opens_s": "opening, one round trip and closing (per second)"}

STREAMS: Final = Table(
    "byte streams",
    {"ours": "barrel_p2p", "tls": "asyncio's TLS streams"},
    _BULK
    | {"writes_s": "writes of 100 bytes (per second)"}
    | _ECHO
    | {"echo_50_s": "round trips on 50 streams (per second)"}
    | _OPENS,
    {"echo_us": 1.0},
)
FORWARD: Final = Table(
    "a forwarded port", {"forward": "barrel_p2p", "ssh": "ssh -L"}, _BULK | _ECHO | _OPENS, {"echo_us": 2.0}
)
IDLE: Final = Table(
    "two nodes",
    {"crowded": "with 10,000 idle streams", "empty": "without streams"},
    {"call_us": "a call (µs)", "memory_mb": "resident memory of both (MB)"},
    {"call_us": 1.1},
)
TABLES: Final = (STREAMS, FORWARD, IDLE)
