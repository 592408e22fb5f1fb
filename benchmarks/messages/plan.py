"""What is measured: the works, their rows, their sizes, their targets.

Every system gets the same sizes, so a row compares like with like. ``batch`` is how many messages a Python
sender passes on before it lets its event loop turn; the BEAM preempts its senders by itself.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from benchmarks.support import erlang_library


@dataclass(frozen=True, slots=True)
class Row:
    """One line of the result table."""

    name: str
    unit: str
    more_is_better: bool
    about: str


@dataclass(frozen=True, slots=True)
class Sizes:
    """How much of each work is done in one sample, the same for every system."""

    messages: int = 300_000  # one-way, over all pairs
    rounds: int = 5_000  # ping-pong
    calls_1: int = 5_000
    calls_50: int = 30_000  # over all 50 callers
    big_messages: int = 200  # of 1 MiB
    medium_messages: int = 10_000  # of 16 KiB
    published: int = 100_000
    stuck_ms: int = 3_000  # for which a subscriber is frozen
    setups: int = 50
    stream_mib: int = 512
    batch: int = 100
    repeats: int = 2  # samples in one round, see ``repeated``
    timeout: float = 60.0  # seconds that one work may take; a slow machine needs a third

    def part(self, share: float, share_big: float) -> Sizes:
        """What a slower system gets; of each work enough to be a sample."""

        return replace(
            self,
            messages=max(500, int(self.messages * share)),
            rounds=max(50, int(self.rounds * share)),
            calls_1=max(50, int(self.calls_1 * share)),
            calls_50=max(500, int(self.calls_50 * share)),
            big_messages=max(10, int(self.big_messages * share_big)),
            stream_mib=max(4, int(self.stream_mib * share_big)),
        )


FULL: Final = Sizes()
BETWEEN_HOSTS: Final = replace(FULL, repeats=3)
# A tenth: enough to see that everything runs and the order of magnitude, not enough to publish.
QUICK: Final = replace(
    FULL,
    messages=30_000, rounds=500, calls_1=500, calls_50=3_000, big_messages=20, setups=10, repeats=1,
    stream_mib=64, timeout=20.0, medium_messages=1_000, published=10_000, stuck_ms=1_000,
)  # fmt: skip

# Only to see that the programs run: the figures say nothing.
TINY: Final = replace(
    FULL,
    messages=2_000, rounds=50, calls_1=50, calls_50=500, big_messages=4, setups=2, repeats=1,
    stream_mib=4, timeout=60.0, medium_messages=50, published=500, stuck_ms=200,
)  # fmt: skip

SMALL_BYTES: Final = 64
PUBLISHED_BYTES: Final = 100
MEDIUM_BYTES: Final = 16 * 1024
BIG_BYTES: Final = 1024 * 1024

# A work may give several rows (one ping-pong gives two percentiles).
WORKS: Final[dict[str, tuple[Row, ...]]] = {
    "oneway_1": (Row("oneway_1", "messages/s", True, "small messages"),),
    "oneway_10": (Row("oneway_10", "messages/s", True, "small messages, ten pairs"),),
    "pingpong": (
        Row("pingpong_p50_us", "µs", False, "round trip, median"),
        Row("pingpong_p99_us", "µs", False, "round trip, 99th percentile"),
        Row("pingpong_cpu_us", "µs", False, "CPU time per round trip"),
    ),
    "call_1": (Row("call_1", "calls/s", True, "calls, one caller"),),
    "call_50": (
        Row("call_50", "calls/s", True, "calls, 50 callers"),
        Row("call_50_cpu_us", "µs", False, "CPU time per call"),
    ),
    "message_16kib": (Row("message_16kib_mb_s", "MB/s", True, "messages of 16 KiB"),),
    "message_1mib": (Row("message_1mib_mb_s", "MB/s", True, "messages of 1 MiB"),),
    "pubsub": (Row("pubsub_msg_s", "messages/s", True, "publish/subscribe"),),
    "stuck": (Row("stuck_memory", "% of the send limit", False, "memory for a frozen subscriber"),),
    "setup": (Row("setup_p50_ms", "ms", False, "connecting"),),
    "stream": (Row("stream_mb_s", "MB/s", True, "one stream"),),
}

ROWS: Final = {row.name: row for group in WORKS.values() for row in group}

#: They get as many samples as ``ours_quic``.
OTHER_BUILDS: Final = {
    "ours_plain_uvloop": "without PGO",
    "ours_plain": "without PGO and uvloop",
    "ours_baseline": "earlier build",
}

#: The heading of each system's column.
TITLES: Final = {
    "ours_quic": "barrel_p2p",
    **OTHER_BUILDS,
    "ours_typed": "barrel_p2p, typed calls",
    "ours_listen": "barrel_p2p with listen",
    "ours_tcp": "barrel_p2p over TCP",
    **erlang_library.TITLES,
    "otp_tls": "OTP over TLS",
    "otp_tcp": "OTP over TCP",
    "otp_tcp_delay": "OTP over TCP, batched",
    "asyncio_msgpack": "asyncio with msgpack",
    "ray": "Ray",
    "nats": "NATS",
    "redis": "Redis",
}


@dataclass(frozen=True, slots=True)
class Target:
    """What ours has to reach: ``times`` the rival's figure at least, or at most where less is better.

    Without a rival ``times`` is the figure itself.
    """

    row: str
    system: str
    rival: str | None
    times: float

    def text(self) -> str:
        row = ROWS[self.row]
        bound = "at least" if row.more_is_better else "at most"
        return f"{bound} {self.times:g} {f'× {TITLES[self.rival]}' if self.rival else row.unit}"

    def verdict(self, medians: dict[tuple[str, str], float]) -> str:
        """``medians`` has the figure of each row and system."""
        if not (rival := medians.get((self.row, self.rival)) if self.rival else 1.0):
            return "not measured"
        figure = medians[self.row, self.system] / rival
        return f"{figure:.2f}, {'met' if self.met(figure) else 'NOT MET'}"

    def met(self, figure: float) -> bool:
        """``figure`` is ours divided by the rival's, or ours where there is none."""
        return figure >= self.times if ROWS[self.row].more_is_better else figure <= self.times


#: README.md gives the reason for each target.
HOST_TARGETS: Final = (
    Target("pubsub_msg_s", "ours_quic", "nats", 2.0),
    Target("pubsub_msg_s", "ours_listen", "ours_quic", 0.8),
    *(
        Target(row, "ours_quic", "otp_tls", 1.0)
        for row in ("pingpong_p50_us", "call_1", "message_16kib_mb_s", "message_1mib_mb_s", "call_50", "oneway_1")
    ),
    Target("stuck_memory", "ours_quic", None, 100.0),
)

JUMBO_TARGETS: Final = (
    Target("message_16kib_mb_s", "ours_quic", "otp_tls", 1.0),
    Target("message_1mib_mb_s", "ours_quic", "otp_tls", 2.5),
)

#: On loopback.
TARGETS: Final = (
    *(
        Target(row, "ours_quic", "otp_tls", 1.0)
        for row in (
            *("oneway_1", "oneway_10", "pingpong_p50_us", "pingpong_p99_us", "pingpong_cpu_us", "call_1", "call_50"),
            *("call_50_cpu_us", "message_1mib_mb_s", "setup_p50_ms"),
        )
    ),
    Target("call_50_cpu_us", "ours_typed", "ours_quic", 1.2),
)

#: Works that are not repeated: their sample takes many seconds, or measures memory.
ONCE: Final = ("stream", "stuck")

PAIR_WORKS: Final = ("oneway_1", "oneway_10", "pingpong", "call_1", "call_50", "message_16kib", "message_1mib", "setup")


HOST_WORKS: Final = ("oneway_1", "pingpong", "call_1", "call_50", "message_16kib", "message_1mib", "pubsub", "stuck")
JUMBO_WORKS: Final = ("message_16kib", "message_1mib")
LOOPBACK_WORKS: Final = tuple(work for work in WORKS if work not in ("message_16kib", "pubsub", "stuck"))


def repeated(work: str, among: tuple[Target, ...] = TARGETS) -> set[str]:
    """The systems that take turns at a work several times in a round: those that its targets compare.

    The speed of a shared machine changes by a third from one sample to the next.
    """
    targets = [target for target in among if work not in ONCE and ROWS[target.row] in WORKS[work]]
    return {name for target in targets for name in (target.system, target.rival, *OTHER_BUILDS) if name}


def warm_up(count: int) -> int:
    """How much of a work precedes it and isn't counted."""
    return max(2, count // 10)


def round_trips(work: str, sizes: Sizes) -> int:
    """How often a pair of nodes goes back and forth, for the works whose CPU time is a row. The warm-up counts."""
    match work:
        case "pingpong":
            return sizes.rounds + warm_up(sizes.rounds)
        case "call_50":
            return 50 * (sizes.calls_50 // 50 + warm_up(sizes.calls_50 // 50))
    return 0


def pair_command(work: str, sizes: Sizes) -> str:
    """The line that asks one node of a pair for a work; both languages understand the same lines."""
    match work:
        case "oneway_1" | "oneway_10":
            pairs = 10 if work == "oneway_10" else 1
            return f"oneway {pairs} {sizes.messages // pairs} {SMALL_BYTES} {sizes.batch}"
        case "pingpong":
            return f"pingpong {sizes.rounds} {SMALL_BYTES}"
        case "call_1":
            return f"call 1 {sizes.calls_1} {SMALL_BYTES}"
        case "call_50":
            return f"call 50 {sizes.calls_50 // 50} {SMALL_BYTES}"
        case "message_16kib":
            return f"oneway 1 {sizes.medium_messages} {MEDIUM_BYTES} {BIG_BYTES // MEDIUM_BYTES}"
        case "message_1mib":
            return f"oneway 1 {sizes.big_messages} {BIG_BYTES} 1"
        case "setup":
            return f"setup {sizes.setups}"
        case "stream":
            return f"stream {sizes.stream_mib}"
    raise ValueError(work)


def in_row_units(work: str, values: list[float]) -> list[float]:
    """Big messages are counted one by one by the nodes; the table shows bytes."""
    size = {"message_16kib": MEDIUM_BYTES, "message_1mib": BIG_BYTES}.get(work)
    return [value * size / 1e6 for value in values] if size else values
