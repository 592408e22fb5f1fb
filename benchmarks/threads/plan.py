"""The sides, rows and targets of the benchmark. The page of results takes its headings from here."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class Side:
    title: str
    has_gil: bool
    runner: str  # a key of ``program.RUNNERS``


SIDES: Final = {
    "gil": Side("threads with the GIL", has_gil=True, runner="thread"),
    "no_gil": Side("threads without the GIL", has_gil=False, runner="thread"),
    "offload": Side("`offload` with the GIL", has_gil=True, runner="offload"),
}

#: The rows of each job, in the order of the figures of the command ``jobs``.
JOBS: Final = {
    "long": {
        "long_jobs_s": "long jobs (jobs/s)",
        "long_quick_p50_ms": "a quick call beside long jobs, median (ms)",
        "long_quick_p99_ms": "a quick call beside long jobs, p99 (ms)",
    },
    "rows": {
        "rows_jobs_s": "jobs that read 50,000 rows of the server's state (jobs/s)",
        "rows_quick_p50_ms": "a quick call beside these jobs, median (ms)",
        "rows_quick_p99_ms": "a quick call beside these jobs, p99 (ms)",
    },
}
CALLS: Final = {
    "call_1": "CPU time of a plain call, one caller (µs)",
    "call_50": "CPU time of a plain call, 50 callers (µs)",
    "call_dicts": "CPU time of a plain call with 100 dicts (µs)",
}
ROWS: Final = JOBS["long"] | JOBS["rows"] | CALLS

# Both targets compare threads without the GIL to threads with it.
MIN_JOB_RATIO: Final = 1.6
MAX_QUICK_CALL_RATIO: Final = 0.1
