"""The samples as a table for people and as JSON for programs."""

from __future__ import annotations

import fnmatch
import json
import os
import platform
import shlex
import statistics
import subprocess
import sys
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from plan import HOST_TARGETS, ROWS, TARGETS, Row, Target


@dataclass(slots=True)
class Results:
    """All samples of one run of the benchmark."""

    network: str = ""
    targets: tuple[Target, ...] = TARGETS
    samples: dict[tuple[str, str], list[float]] = field(default_factory=dict)  # (row, system) -> values
    left_out: dict[str, str] = field(default_factory=dict)  # system -> why
    failures: list[str] = field(default_factory=list)
    versions: dict[str, str] = field(default_factory=dict)
    machine: dict[str, Any] = field(default_factory=dict)

    def add(self, row: str, system: str, value: float) -> None:
        self.samples.setdefault((row, system), []).append(value)


def as_json(results: Results) -> dict[str, Any]:
    return {
        **conditions(),
        "network": results.network,
        "machine": results.machine,
        "versions": results.versions,
        "left_out": results.left_out,
        "failures": results.failures,
        "rows": [
            {
                "work": row,
                "system": system,
                "unit": ROWS[row].unit,
                "median": rounded(statistics.median(values)),
                "min": rounded(min(values)),
                "max": rounded(max(values)),
                "runs": len(values),
            }
            for (row, system), values in sorted(results.samples.items(), key=_action)
        ],
    }


def write_json(document: dict[str, Any], path: Path) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(document, indent=1) + "\n")


def medians(document: dict[str, Any]) -> dict[tuple[str, str], float]:
    """Of each row and system."""
    return {(row["work"], row["system"]): float(row["median"]) for row in document["rows"]}


def judged(
    figures: dict[tuple[str, str], float], targets: tuple[Target, ...] = TARGETS
) -> list[tuple[Target, float | None]]:
    """Each target with our figure, divided by the rival's if it has one; None if one of the two wasn't measured."""
    found: list[tuple[Target, float | None]] = []
    for target in targets:
        ours = figures.get((target.row, target.system))
        rival = figures.get((target.row, target.rival)) if target.rival else 1.0
        found.append((target, ours / rival if ours is not None and rival else None))
    return found


def verdict(target: Target, figure: float | None) -> str:
    if figure is None:
        return "not measured"
    shown = f"{figure:.2f}{'x' if target.rival else ''}"
    return f"{shown}, {'met' if target.met(figure) else 'NOT MET'}"


def table(results: Results) -> str:
    """One block a row: the systems, their median with the range, how ours compares with each; then the targets."""
    lines: list[str] = []
    middles = {key: statistics.median(values) for key, values in results.samples.items()}
    for row in ROWS.values():
        values = {system: v for (name, system), v in results.samples.items() if name == row.name}
        if not values:
            continue
        lines.append(f"\n{row.name}: {row.about}")
        first = next((s for s in values if s.startswith("ours")), None)
        base = statistics.median(values[first]) if first else None
        for system, samples in values.items():
            middle = statistics.median(samples)
            spread = f"{show(min(samples))} .. {show(max(samples))}"
            text = f"  {system:<16}{show(middle):>12} {row.unit:<13} {spread:<24}"
            if base is not None and system != first:
                text += f" {first} is {_ratio(row, base, middle):.2f}x as good"
            lines.append(text.rstrip())
    measured = [
        (target, figure)
        for target, figure in judged(middles, results.targets)
        if (target.row, target.system) in middles
    ]
    lines += ["\ntargets"] * bool(measured)
    lines += [f"  {target.row:<22}{target.text():<23} {verdict(target, figure)}" for target, figure in measured]
    lines += [f"\nleft out: {system}: {why}" for system, why in results.left_out.items()]
    lines += [f"\nFAILED: {text}" for text in results.failures]
    return "\n".join(lines)


def headline(document: dict[str, Any]) -> str:
    """The table between hosts, in Markdown: a line for each target, and a column for each system."""
    figures = medians(document)
    systems = sorted({system for _, system in figures}, key=lambda name: (not name.startswith("ours"), name))
    lines = [["row", "unit", *systems, "target", "is"]]
    for target, figure in judged(figures, HOST_TARGETS):
        cells = [show(figures[target.row, name]) if (target.row, name) in figures else "" for name in systems]
        lines.append([target.row, ROWS[target.row].unit, *cells, target.text(), verdict(target, figure)])
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    lines.insert(1, ["-" * width for width in widths])
    return "\n".join(f"| {' | '.join(map(str.ljust, line, widths))} |" for line in lines)


def named(versions: dict[str, str]) -> str:
    return ", ".join(f"{name} {number}" for name, number in versions.items())


def beside_published(results: Results, path: Path) -> str:
    """Our ratio to each rival now and in the committed results: ratios travel between machines."""
    document = json.loads(path.read_text())
    published = medians(document)
    now = {key: statistics.median(values) for key, values in results.samples.items()}
    lines = []
    for row in ROWS.values():
        ours = next((s for name, s in now if name == row.name and s.startswith("ours")), None)
        for name, rival in now:
            keys = ((name, ours or ""), (name, rival))
            if name != row.name or ours is None or rival == ours or not all(key in published for key in keys):
                continue
            ratios = [_ratio(row, table[keys[0]], table[keys[1]]) for table in (now, published)]
            mark = "   <- look" if ratios[0] < 0.7 * ratios[1] else ""
            lines.append(f"  {name:<22}{rival:<16}{ratios[0]:8.2f}{ratios[1]:8.2f}{mark}")
    head = f"\nour ratio to each rival, now and in {path.name} (above 1: we are better)"
    builds = [versions.get("barrel_p2p") for versions in (results.versions, document["versions"])]
    if builds[0] != builds[1]:
        head += f"\nthis is {builds[0]}, and that was {builds[1]}: `make optimized` builds with PGO"
    if "otp" in results.versions and results.versions["otp"] != document["versions"].get("otp"):
        head += f"\nthe rival is OTP {results.versions['otp']}, and was {document['versions'].get('otp')}"
    return "\n".join([head, *lines] if lines else [])


def _ratio(row: Row, ours: float, rival: float) -> float:
    good, bad = (ours, rival) if row.more_is_better else (rival, ours)
    return good / bad if bad else float("inf")


def machine() -> dict[str, Any]:
    return {
        "cpu": _cpu_model(),
        "cores": os.cpu_count(),
        "memory_gib": round(os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30, 1),
        "kernel": f"{platform.system()} {platform.release()}",
        "load_before": [round(value, 2) for value in os.getloadavg()],
    }


def conditions() -> dict[str, Any]:
    """What every figure must stand with. The command is for the root of the checkout."""
    return {
        "command": shlex.join(["python", f"benchmarks/{Path(sys.argv[0]).name}", *sys.argv[1:]]),
        "commit": commit(),
        "date": datetime.now(UTC).date().isoformat(),
        "machine": machine(),
        "python": platform.python_version(),
    }


def matches(name: str, patterns: str) -> bool:
    """Whether the name fits one of the patterns, which stand apart by comma."""
    return any(fnmatch.fnmatch(name, pattern.strip()) for pattern in patterns.split(","))


def commit() -> str:
    """The commit under measurement; ``+changes`` when the tree holds uncommitted ones, other than results."""
    here = Path(__file__).parent
    try:
        head = _git(here, "rev-parse", "--short=12", "HEAD")
        changed = _git(here, "status", "--porcelain", "--untracked-files=no", "--", ":/", ":!results")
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


def _action(item: tuple[tuple[str, str], list[float]]) -> tuple[int, str]:
    names = list(ROWS)
    return names.index(item[0][0]), item[0][1]


def rounded(value: float) -> float:
    return round(value, 3) if value < 1000 else round(value)


def show(value: float) -> str:
    return f"{value:,.0f}" if value >= 1000 else f"{value:.3g}" if value < 10 else f"{value:.1f}"
