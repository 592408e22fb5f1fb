"""``results/README.md`` and the plots, made from the JSON beside them and nothing else.

    python benchmarks/page.py

A full run does it at its end; do it by hand after a change of this file or of ``plots.py``.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parent))

from plan import ROWS
from report import headline, judged, medians, named, show, verdict

RESULTS = Path(__file__).parent / "results"
SOURCES = ("latest", "one-core", "curves", "hosts", "saves", "load", "group_send")


def write(results: Path = RESULTS) -> str:
    """Makes the page and the plots; returns a line that says what was made."""
    latest, one_core, curves, *others = documents(results)
    (results / "README.md").write_text(page(latest, one_core, curves, *others))
    try:
        import plots
    except ImportError as fault:
        return f"made README.md; no plots: {fault}"
    plots.bars(latest, results / "latest.svg")
    if curves is not None:
        plots.curves(curves, results / "curves.svg")
    return "made README.md and the plots"


def documents(results: Path = RESULTS) -> tuple[Any, ...]:
    """What the page is made from. Only the first must exist."""
    paths = [results / f"{name}.json" for name in SOURCES]
    return tuple(json.loads(path.read_text()) if path.exists() else None for path in paths)


def page(
    latest: dict[str, Any],
    one_core: dict[str, Any] | None,
    curves: dict[str, Any] | None,
    hosts: dict[str, Any] | None,
    saves: dict[str, Any] | None = None,
    load: dict[str, Any] | None = None,
    group_send: dict[str, Any] | None = None,
) -> str:
    """The text of ``results/README.md``."""
    parts = [
        "# Results",
        "Made by `benchmarks/page.py` from the JSON files beside it; edits are lost. "
        "How to read them and how they were taken: [../README.md](../README.md).",
        *_entities(saves or {}),
        *_overload(load or {}),
        *_channels(group_send),
        *_between_hosts(hosts),
        *_conditions(latest),
        "## Targets",
        _targets(latest),
        "![Our figures as multiples of the targets](latest.svg)",
        *_on_one_core(one_core),
        "## All figures",
        "Median (minimum to maximum).",
        _figures(latest),
    ]
    if curves is not None:
        parts += ["## As the work grows", *_conditions(curves), "![Curves](curves.svg)"]
    return "\n\n".join(parts) + "\n"


def _entities(saves: dict[str, Any]) -> list[str]:
    parts = []
    titles = {"speed": "Calls and saves of entities", "calls": "What an entity costs", "failover": "Failover"}
    for name, title in titles.items():
        if (document := saves.get(name)) is not None:
            systems = list(next(iter(document["rows"].values())))
            lines = [f"| row | {' | '.join(systems)} |", "|---" * (1 + len(systems)) + "|"]
            for row, figures in document["rows"].items():
                lines.append(f"| `{row}` | {' | '.join(_spread(figures[system]) for system in systems)} |")
            parts += [f"## {title}", _origin(document), "\n".join(lines)]
    return parts


def _overload(load: dict[str, Any]) -> list[str]:
    if not load:
        return []
    loads = [row["load"] for row in next(iter(load.values()))["rows"]]
    lines = [f"| system | capacity, calls/s | {' | '.join(f'{each:g}x' for each in loads)} | commit |"]
    lines.append("|---" * (3 + len(loads)) + "|")
    for name, part in load.items():
        cells = " | ".join([*map(_goodput, part["rows"]), *[""] * (len(loads) - len(part["rows"]))])
        lines.append(f"| `{name}` | {show(part['capacity_s'])} | {cells} | {part['commit']} |")
    about = "The calls that succeed, as a share of the capacity, at each load. Hosts and database share one core."
    return ["## Goodput under overload", about, "\n".join(lines), "![Goodput and latency](load.svg)"]


def _goodput(row: dict[str, Any]) -> str:
    runs = row.get("goodputs", ())
    spread = f" ({runs[0]:.0%} to {runs[-1]:.0%})" if len(runs) > 1 else ""
    return f"{row['goodput']:.0%}{spread}" + ("" if row["kept_rate"] else f" at {row['offered']:.1f}x")


def _channels(document: dict[str, Any] | None) -> list[str]:
    if document is None:
        return []
    rival = {row["channels"]: row["median"] for row in document["rows"] if row["system"] == "redis"}
    lines = ["| channels in the group | layer | `group_send` a second | times `redis` |", "|---|---|---|---|"]
    for row in document["rows"]:
        ratio = f"{row['median'] / rival[row['channels']]:.1f}" if rival else ""
        lines.append(f"| {row['channels']} | `{row['system']}` | {_spread(row)} | {ratio} |")
    return ["## Django Channels", _origin(document), "\n".join(lines)]


def _origin(document: dict[str, Any]) -> str:
    machine, disk = document["machine"], f", {document['file_system']}" if "file_system" in document else ""
    return (
        f"`{document['command']}`, commit {document['commit']}, {document['runs']} runs: median (minimum to maximum). "
        f"{machine['cpu']}, {machine['cores']} cores{disk}. {named(document['versions'])}."
    )


def _spread(figure: dict[str, float]) -> str:
    return f"{show(figure['median'])} ({show(figure['min'])} to {show(figure['max'])})"


def _between_hosts(document: dict[str, Any] | None) -> list[str]:
    if document is None:
        return []
    about = f"Medians, measured {document['network']}."
    rest = ["## On loopback", "All figures from here on are of loopback."]
    return ["## Between machines", about, *_conditions(document), headline(document), _figures(document), *rest]


def _on_one_core(document: dict[str, Any] | None) -> list[str]:
    if document is None:
        return []
    about = (
        "Here the two nodes of a pair share one core with the benchmark. "
        "The table shows the ratios on a slow or a busy machine."
    )
    return ["## On one core", about, *_conditions(document), _targets(document)]


def _conditions(document: dict[str, Any]) -> list[str]:
    machine = document["machine"]
    versions = named(document["versions"])
    runs = sorted({row["runs"] for row in document["rows"]})
    load = ", ".join(str(value) for value in machine["load_before"])
    lines = [
        f"{document.get('date', 'no date')}, commit {document['commit']}, {' or '.join(map(str, runs))} runs. "
        f"{machine['cpu']}, {machine['cores']} cores, {machine['memory_gib']} GiB, {machine['kernel']}; load average "
        f"before the start {load}. {versions}."
    ]
    lines += [f"Left out: {system}: {why}" for system, why in document.get("left_out", {}).items()]
    lines += [f"FAILED: {text.splitlines()[0]}" for text in document.get("failures", [])]
    return lines


def _targets(latest: dict[str, Any]) -> str:
    lines = ["| row | ours | target | is |", "|---|---|---|---|"]
    for target, figure in judged(medians(latest)):
        lines.append(f"| `{target.row}` | `{target.system}` | {target.text()} | {verdict(target, figure)} |")
    return "\n".join(lines)


def _figures(latest: dict[str, Any]) -> str:
    lines = ["| row | unit | system | figure |", "|---|---|---|---|"]
    for row in ROWS:
        for found in (found for found in latest["rows"] if found["work"] == row):
            lines.append(f"| `{row}` | {found['unit']} | `{found['system']}` | {_spread(found)} |")
    return "\n".join(lines)


if __name__ == "__main__":
    print(write())
