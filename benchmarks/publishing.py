"""Only figures of a clean commit on a quiet machine go into ``results/``. The others go into ``results/local/``."""

from __future__ import annotations

import argparse
import json
import os
import time
from pathlib import Path
from typing import Any, Final

from report import commit, conditions, write_json

RESULTS: Final = Path(__file__).resolve().parent / "results"
LOCAL: Final = RESULTS / "local"
BUSY_CORES: Final = 0.2  # a tenth of a machine with two cores, which is less than the spread of the samples
WATCH_S: Final = 2.0


class Record:
    """The file of one run: ``results/NAME.json``, or ``path``. Create it before the run starts any program."""

    def __init__(self, name: str, path: Path | None, *, full_size: bool) -> None:
        self.path = path or RESULTS / f"{name}.json"
        if not full_size and self.path.resolve().parent == RESULTS:
            self.path = LOCAL / self.path.name
        self._conditions = conditions()
        self.check()

    def check(self) -> None:
        """Call it between the rounds of a long run. One refusal holds for the whole run."""
        self.path = destination(self.path)

    def write(self, figures: dict[str, Any], *, part: str | None = None) -> None:
        """Write the figures with their conditions. A ``part`` replaces only its own entry in the file."""
        self.check()
        document = self._conditions | figures
        if part is not None:
            document = (json.loads(self.path.read_text()) if self.path.exists() else {}) | {part: document}
        write_json(document, self.path)
        print(f"written: {self.path}", flush=True)


def has_defaults(parser: argparse.ArgumentParser, options: argparse.Namespace, *, but: tuple[str, ...] = ()) -> bool:
    """Whether the run has its full size. ``but`` names the options that don't make it smaller or larger."""
    return all(value == parser.get_default(name) for name, value in vars(options).items() if name not in ("json", *but))


def destination(path: Path) -> Path:
    """Where figures for this path may be written. Ask before and after a run, while none of its programs is up."""
    if path.resolve().parent != RESULTS or not (why := objection(commit(), busy_cores())):
        return path
    LOCAL.mkdir(exist_ok=True)
    print(f"refusing to write results/{path.name}: {why}. The figures go into results/local/.", flush=True)
    return LOCAL / path.name


def objection(measured: str, busy: float) -> str | None:
    """Why figures of this commit must not be published, while other programs use so many cores."""
    if measured == "unknown":
        return "git doesn't know the commit; run the benchmark in a clone"
    if measured.endswith("+changes"):
        return "the checkout has changes; commit them first"
    if busy > BUSY_CORES:
        return f"other programs keep {busy:.1f} cores busy; stop them first"
    return None


def busy_cores() -> float:
    """The load average would also count the build and the round that have just ended."""
    if not Path("/proc/stat").exists():
        return os.getloadavg()[0]
    before = _busy_seconds()
    time.sleep(WATCH_S)
    return (_busy_seconds() - before) / WATCH_S


def _busy_seconds() -> float:
    user, nice, system, _idle, _iowait, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")
