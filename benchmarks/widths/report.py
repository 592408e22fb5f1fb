"""The tables of a run."""

from __future__ import annotations

from itertools import groupby
from typing import Any

from benchmarks.support.figures import markdown, show
from benchmarks.widths.plan import TARGETS

Row = dict[str, Any]


def tables(document: dict[str, Any]) -> str:
    """A table for each group. A reference has no line of its own, unless it has a reference too."""
    parts = []
    for name, of_group in groupby(_of_build(document, "ours"), lambda row: row["group"]):
        rows = list(of_group)
        sizes = max((row["sizes"] for row in rows), key=len)
        references = {row["beside"] for row in rows}
        lines = [_line(row, rows, len(sizes)) for row in rows if row["beside"] or _is_ours(row, references)]
        headings = [name.replace("_", " "), *(f"n = {size:,}" for size in sizes), "reference", "its cost", "ratio"]
        parts.append(markdown(headings, lines))
    return "\n\n".join(parts)


def targets(document: dict[str, Any]) -> str:
    builds = {row["build"]: _of_build(document, row["build"]) for row in document["rows"]}
    lines = []
    for name, (limit, unit) in TARGETS.items():
        figures = [_figure(name, unit, rows) for rows in builds.values()]
        if figures and figures[0] is not None:
            shown = _duration if unit == "seconds" else lambda value: f"{show(value)} times"
            against = {"seconds": "", "ratio": " its reference", "growth": " its small size"}[unit]
            cells = ["" if figure is None else shown(figure) for figure in figures]
            lines.append([name, shown(limit) + against, *cells, "met" if figures[0] <= limit else "MISSED"])
    return markdown(["operation", "at most", *builds, "result"], lines)


def _of_build(document: dict[str, Any], build: str) -> list[Row]:
    return [row for row in document["rows"] if row["build"] == build]


def _is_ours(row: Row, references: set[str]) -> bool:
    return row["row"] not in references and "sqlite3" not in row["row"]  # A group may not use all rows of SQLite.


def _reference(row: Row, rows: list[Row]) -> Row | None:
    return next((other for other in rows if (other["group"], other["row"]) == (row["group"], row["beside"])), None)


def _line(row: Row, rows: list[Row], columns: int) -> list[str]:
    costs = [*map(_duration, row["seconds"]), *[""] * columns][:columns]
    title = row["row"] + (" (wall time)" if row["clock"] == "wall" else "")
    if (reference := _reference(row, rows)) is None:
        return [title, *costs, "", "", ""]
    cost = reference["seconds"][-1]
    return [title, *costs, reference["row"], _duration(cost), show(row["seconds"][-1] / cost)]


def _figure(name: str, unit: str, rows: list[Row]) -> float | None:
    row = next((row for row in rows if row["row"] == name), None)
    if row is None:
        return None
    seconds = row["seconds"]
    if unit == "seconds":
        return seconds[-1]
    if unit == "growth":
        return seconds[-1] / seconds[0] if len(seconds) > 1 else None
    reference = _reference(row, rows)
    return None if reference is None else seconds[-1] / reference["seconds"][-1]


def _duration(seconds: float) -> str:
    unit, scale = ("µs", 1e6) if seconds < 1e-3 else ("ms", 1e3) if seconds < 1 else ("s", 1)
    return f"{show(seconds * scale)} {unit}"
