"""The view of ``barrel top`` as text and as SVG: what is wrong, the entities, and then the node and its cluster."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Callable, Sequence
from itertools import accumulate, chain
from typing import Final
from xml.sax.saxutils import escape

from msgspec import Struct

from barrel_p2p import Atom
from barrel_p2p.observe import health, services, tables
from barrel_p2p.observe.crawl import Cluster, Snapshot
from barrel_p2p.observe.details import detail_text
from barrel_p2p.observe.health import Load, Trends
from barrel_p2p.observe.tables import Row, safe_text, time_text
from barrel_p2p.support.cuts import cut_name

ORDERS: Final = ("mailbox", "wakes", "name")  # of the processes
BARS: Final = "▁▂▃▄▅▆▇█"
PLOT: Final = 20  # characters
MIN_NAME: Final = 22  # columns that a name keeps in a table that is too wide
_CLIENT: Final = re.compile(r"\b(client-[0-9a-f]{8})[0-9a-f]{24}@")  # whole names would push the numbers out of view
_REPLICA: Final = re.compile(r"^barrel_p2p_|_replica(?=\$|$)")  # the parts of a name that tell nothing


class View(Struct, frozen=True):
    """How to show a cluster.

    Attributes:
        rows: Rows of each table.
        sort: Which processes come first: those with the longest ``mailbox``, or with the most ``wakes`` per second, or
            in the order of their ``name``.
        width: Columns of the terminal. Longer lines are cut.
    """

    target: Atom
    rows: int = 10
    sort: str = "mailbox"
    width: int = 110

    def frame(self, now: Cluster, before: Cluster, clock: str, trends: Trends | None = None) -> str:
        """One view. ``trends`` has the loads up to ``now``."""
        snapshot, earlier = now.seen[self.target], before.seen.get(self.target, {})
        trends = trends or {}
        work = {
            health.KINDS: _with_plots(health.kinds(now, trends), trends, lambda load: load.calls),
            health.REMINDERS: _with_plots(health.reminders(now, trends), trends, lambda load: load.backlog.due),
            health.KEYS: health.busiest(now),
            services.SERVICES: services.rows(now, before),
        }
        others = {
            tables.PEERS: tables.peers(snapshot, earlier, now.client),
            tables.NODES: tables.nodes(now, before, health.lost_nodes(now)),
            tables.HOSTS: tables.hosts(now),
            tables.SCHEDULES: tables.schedules(now),
            tables.PROCESSES: self._processes(snapshot, earlier, ours=False),
            ("OF THE LIBRARY", *tables.PROCESSES[1:]): self._processes(snapshot, earlier, ours=True),
        }
        parts = [
            [_title(snapshot, now, clock, self.width)],
            self._problems(now, before),
            *(_table(titles, rows, self.rows, self.width) for titles, rows in work.items() if rows),
            [*_facts(snapshot), *(_sizes(snapshot) if snapshot["replicas"] else [])],
            *(_table(titles, rows, self.rows, self.width) for titles, rows in others.items() if rows),
        ]
        return "\n\n".join("\n".join(_cut_line(line, self.width) for line in part) for part in parts)

    def _problems(self, now: Cluster, before: Cluster) -> list[str]:
        """A detail has a line of its own, because it is long and a terminal is narrow."""
        rows = health.problems(now, before)
        verdict = health.verdict(now, before, rows).text
        if not rows:
            return [verdict]
        head, *lines = _table(health.PROBLEMS[:-1], [row[:-1] for row in rows], self.rows, self.width, texts=4)
        details = [f"  {detail_text(row[-1], max(self.width - 2, 1))}" for row in rows[: self.rows]]
        return [verdict, head, *chain(*zip(lines, details, strict=False)), *lines[len(details) :]]

    def _processes(self, snapshot: Snapshot, earlier: Snapshot, *, ours: bool) -> list[Row]:
        """Only the order by name lists the idle ones."""
        rows = tables.processes([(snapshot, earlier)], self.sort, ours=ours)
        return [row for row in rows if self.sort == "name" or not tables.is_idle(row)]


# --- the head ---------------------------------------------------------------------------------------------------------


def _title(snapshot: Snapshot, now: Cluster, clock: str, width: int) -> str:
    unseen = f" and {', '.join(now.describe_unseen())}" if now.unseen else ""
    title = (
        f"{snapshot['node']}  barrel_p2p {safe_text(snapshot['version'])} over {snapshot['carrier']}, "
        f"up {time_text(snapshot['up'])}, {_count(len(now.seen), 'node')}{unseen}"
    )
    return f"{title:<{max(0, width - len(clock) - 1)}} {clock}"


def _facts(snapshot: Snapshot) -> list[str]:
    active = set(snapshot["active"])  # Broadcasts also go to clients and silent members, which aren't neighbours.
    eager = active.intersection(snapshot["eager"])
    lazy = active.intersection(snapshot["lazy"])
    return [
        f"{snapshot['processes']} processes, {_count(snapshot['waiting'], 'message')} in mailboxes "
        f"(longest {snapshot['longest']}), event loop {snapshot['lag_ms']:.1f} ms late",
        f"{_count(len(active), 'neighbour')} ({len(eager)} eager, {len(lazy)} lazy), "
        f"{_count(len(snapshot['passive']), 'node')} in reserve, "
        f"{_count(snapshot['idle_closed'], 'idle connection')} closed",
        f"{_count(snapshot['missing'], 'broadcast')} missing, "
        f"{_count(snapshot['dropped'], 'malformed message')} dropped",
    ]


def _count(number: int, noun: str) -> str:
    return f"1 {noun}" if number == 1 else f"{number} {noun}s"


def _sizes(snapshot: Snapshot) -> list[str]:
    sizes = sorted(snapshot["replicas"].items())
    return ["replicated: " + ", ".join(f"{_REPLICA.sub('', name).replace('$', ' ', 1)} {size}" for name, size in sizes)]


# --- the tables -------------------------------------------------------------------------------------------------------


def _table(titles: Sequence[str], rows: list[Row], limit: int, width: int, texts: int = 2) -> list[str]:
    """Columns as wide as their longest entry, with numbers on the right. Rows past the limit are counted.

    The first ``texts`` columns have names, which are cut if the table is wider than ``width``.
    """
    shown = [tuple(titles), *(tuple(_CLIENT.sub(r"\1...@", cell) for cell in row) for row in rows[:limit])]
    whole = [row for row in shown if len(row) == len(titles)]
    widths = [max(_columns(row[i]) for row in whole) for i in range(len(titles))]
    widths[0] = max(_columns(row[0]) for row in shown)  # a short row has a name, and a text across the other columns
    _narrow_names(widths, texts, width)
    lines = ["  ".join(_cell(row, i, widths, texts) for i in range(len(row))) for row in shown]
    return lines + ([f"... and {len(rows) - limit} more"] if len(rows) > limit else [])


def _narrow_names(widths: list[int], texts: int, width: int) -> None:
    """Long names must not push the numbers out of view. The last column may be cut with its line."""
    while sum(widths[:-1]) + 2 * (len(widths) - 1) + min(widths[-1], MIN_NAME) > width:
        widest = max(range(texts), key=widths.__getitem__)
        if widths[widest] <= MIN_NAME:
            return
        widths[widest] -= 1


def _cell(row: Row, i: int, widths: list[int], texts: int) -> str:
    text = row[i]
    if i < texts and (i == 0 or len(row) == len(widths)):
        for limit in range(len(text) - 1, MIN_NAME // 2, -1):
            if _columns(text) <= widths[i]:
                break
            text = cut_name(row[i], limit)
    padding = " " * (widths[i] - _columns(text))
    return text + padding if i < texts or i == len(widths) - 1 else padding + text


def _cut_line(line: str, width: int) -> str:
    line = safe_text(line).rstrip()
    if _columns(line) <= width:
        return line
    ends = accumulate(map(_columns, line))
    return line[: sum(end < width for end in ends)] + "…"


def _columns(text: str) -> int:
    """The width of a text in a terminal."""
    if text.isascii():
        return len(text)
    spacing = (letter for letter in text if unicodedata.category(letter) not in ("Mn", "Me", "Cf"))
    return sum(2 if unicodedata.east_asian_width(letter) in "WF" else 1 for letter in spacing)


def _with_plots(rows: list[Row], trends: Trends, value: Callable[[Load], float]) -> list[Row]:
    """Each row begins with its kind."""
    return [(*row, _plot([value(load) for load in trends.get(row[0], ())[-PLOT:]])) for row in rows]


def _plot(values: list[float]) -> str:
    top = max(values, default=0.0) or 1.0
    return "".join(BARS[round(value / top * (len(BARS) - 1))] for value in values)


# --- the picture ------------------------------------------------------------------------------------------------------

CELL: Final = 8.4  # width of a character of 14 px; ``textLength`` forces any font to it
LINE: Final = 19
MARGIN: Final = 18
BACKGROUND, EDGE, TEXT, HEADING, FIRST = "#1b1f27", "#4a5261", "#d8dee9", "#8fbcbb", "#ffffff"


def picture(text: str, title: str) -> str:
    """Text of a terminal as SVG, on its own background, so that it can be read on a bright page and on a dark one.

    The first line is highlighted, and so are the heads of the tables: lines of capitals.
    """
    lines = text.splitlines()
    width = 2 * MARGIN + max(map(len, lines), default=0) * CELL
    height = 2 * MARGIN + len(lines) * LINE
    drawn = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width:.0f}" height="{height}" '
        f'viewBox="0 0 {width:.0f} {height}" font-family="ui-monospace, Menlo, Consolas, DejaVu Sans Mono, monospace" '
        'font-size="14">',
        f"<title>{escape(title)}</title>",
        f'<rect x="0.5" y="0.5" width="{width - 1:.0f}" height="{height - 1}" rx="8" fill="{BACKGROUND}" '
        f'stroke="{EDGE}"/>',
    ]
    for number, line in enumerate(lines):
        if line.strip():
            heading = line.isupper() and not line.startswith(" ")
            colour = FIRST if number == 0 else HEADING if heading else TEXT
            drawn.append(_line(line, MARGIN + number * LINE + 14, colour, bold=number == 0 or heading))
    return "\n".join([*drawn, "</svg>"]) + "\n"


def _line(line: str, y: int, colour: str, *, bold: bool) -> str:
    start = len(line) - len(line.lstrip())
    words = line.strip()
    weight = ' font-weight="bold"' if bold else ""
    return (
        f'<text x="{MARGIN + start * CELL:.1f}" y="{y}" fill="{colour}"{weight} xml:space="preserve" '
        f'textLength="{len(words) * CELL:.1f}" lengthAdjust="spacingAndGlyphs">{escape(words)}</text>'
    )
