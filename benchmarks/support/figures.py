"""Figures for result files, and Markdown tables for readers."""

from __future__ import annotations

import statistics
from collections.abc import Iterable, Mapping, Sequence


def summary(samples: Sequence[float]) -> dict[str, float]:
    return {"median": rounded(statistics.median(samples)), "min": rounded(min(samples)), "max": rounded(max(samples))}


def percentile(ordered: Sequence[float], part: float) -> float:
    return ordered[min(len(ordered) - 1, int(part * len(ordered)))]


def rounded(value: float) -> float:
    return round(value, 3) if value < 1000 else round(value)


def show(value: float) -> str:
    """Two significant digits, because samples differ in the first or second one."""
    significant = float(f"{value:.2g}")
    return f"{significant:,.0f}" if significant >= 10 else f"{significant:g}"


def spread(figure: Mapping[str, float] | None) -> str:
    return f"{show(figure['median'])} ({show(figure['min'])} to {show(figure['max'])})" if figure else ""


def named(versions: Mapping[str, str]) -> str:
    return ", ".join(f"{name} {number}" for name, number in versions.items())


def markdown(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(cells)} |" for cells in (headings, ["---"] * len(headings), *rows))
