"""Only figures of a clean commit on a quiet machine go into ``results/``. The others go into ``results/local/``."""

from __future__ import annotations

import argparse
import json
import os
import platform
import shlex
import subprocess
import sys
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from benchmarks import page
from benchmarks.page import RESULTS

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


def write_json(document: dict[str, Any], path: Path) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(document, indent=1) + "\n")
    if path.resolve().parent == RESULTS:
        page.write()


def conditions() -> dict[str, Any]:
    """What every figure must stand with. The command is for the root of the checkout."""
    return {
        "command": " ".join([sys.argv[0], *map(shlex.quote, sys.argv[1:])]),
        "commit": commit(),
        "date": datetime.now(UTC).date().isoformat(),
        "machine": machine(),
        "python": platform.python_version(),
    }


def machine() -> dict[str, Any]:
    return {
        "cpu": _cpu_model(),
        "cores": os.cpu_count(),
        "memory_gib": round(os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30, 1),
        "kernel": f"{platform.system()} {platform.release()}",
        "load_before": [round(value, 2) for value in os.getloadavg()],
    }


def our_version() -> str:
    from barrel_p2p import __version__, _native

    return f"{__version__} ({'with' if _native.PGO else 'without'} PGO)"


def file_system(directory: Path) -> str:
    return subprocess.check_output(["df", "--output=fstype", directory], text=True).split()[-1]


def commit() -> str:
    """The commit under measurement; ``+changes`` when the tree holds uncommitted ones, other than results."""
    here = RESULTS.parent
    try:
        head = _git(here, "rev-parse", "--short=12", "HEAD")
        sources = [":/", ":!results"]
        changed = _git(here, "status", "--porcelain", "--untracked-files=no", "--", *sources)
    except (OSError, subprocess.CalledProcessError):
        return "unknown"
    return head + ("+changes" if changed else "")


def _git(where: Path, *arguments: str) -> str:
    return subprocess.run(["git", *arguments], cwd=where, check=True, capture_output=True, text=True).stdout.strip()


def _cpu_model() -> str:
    try:
        for line in Path("/proc/cpuinfo").read_text().splitlines():
            if line.startswith("model name"):
                return line.partition(":")[2].strip()
    except OSError:
        pass
    return platform.processor() or platform.machine()
