"""The samples of a run, and their comparison with the published figures."""

from __future__ import annotations

import fnmatch
import json
import statistics
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from benchmarks.messages.plan import ROWS, TARGETS, Row, Target
from benchmarks.support.figures import summary
from benchmarks.support.publishing import conditions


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
                **summary(values),
                "runs": len(values),
            }
            for (row, system), values in sorted(results.samples.items(), key=_action)
        ],
    }


def medians(document: dict[str, Any]) -> dict[tuple[str, str], float]:
    """Of each row and system."""
    return {(row["work"], row["system"]): float(row["median"]) for row in document["rows"]}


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


def matches(name: str, patterns: str) -> bool:
    """Whether the name fits one of the patterns, which stand apart by comma."""
    return any(fnmatch.fnmatch(name, pattern.strip()) for pattern in patterns.split(","))


def _action(item: tuple[tuple[str, str], list[float]]) -> tuple[int, str]:
    names = list(ROWS)
    return names.index(item[0][0]), item[0][1]
