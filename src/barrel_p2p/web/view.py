"""What the page shows, as plain data for its template."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from html import escape
from typing import Any, Final

from barrel_p2p.maps.map import PREFIX as MAP
from barrel_p2p.observe import health, services, tables
from barrel_p2p.observe.crawl import Snapshot
from barrel_p2p.observe.health import LATE_MS, LONG
from barrel_p2p.observe.overlay import STYLES
from barrel_p2p.observe.tables import node_rate, safe_text, time_text
from barrel_p2p.support.cuts import cut_name
from barrel_p2p.term.node_name import MAX_NAME
from barrel_p2p.term.types import Atom
from barrel_p2p.web.watch import Poll, Report

STALE_S: Final = 10.0  # the age from which data says nothing about the present
UNKNOWN: Final = health.Verdict("unknown", "The present state is unknown.")
MAX_NODE_NAME: Final = 26  # characters in a table. A phone has room for so many beside the numbers.
MAX_PROCESSES: Final = 12  # in the table of the cluster
MAX_ROWS: Final = 200  # in the tables of problems, entities, maps and hosts
MAX_LABELS: Final = 40  # nodes: the names of more would cover each other, so they show under the pointer
MAX_LABEL: Final = 18  # characters of a name in the picture
EDGE: Final = 0.25  # of the picture: a name that is so near to a side extends towards the middle

EVENTS: Final = {
    "node_up": "joined",
    "node_down": "is gone",
    "service_up": "offers",
    "service_gone": "no longer offers",
    "service_down": "lost the service",
}


def view(report: Report, target: Atom, selected: str | None) -> dict[str, Any]:
    """The variables of the template. Without a poll, the template finds most of them undefined, and shows nothing.

    Args:
        selected: The name of the node whose details are shown.
    """
    is_stale = bool(report.failure) or report.age > STALE_S
    shown = {
        "target": target,
        "stale_s": STALE_S,
        "is_stale": is_stale,
        "unknown": UNKNOWN.text,
        "failure": safe_text(report.failure),
        "age": "" if report.poll is None else f"{report.age:.1f}",
        "figure": [],
    }
    if report.poll is not None:
        absent = health.lost_nodes(report.poll.now) | ({target: "it does not answer"} if report.failure else {})
        shown |= _of_poll(report.poll, absent, selected)
    return shown | {"verdict": UNKNOWN} if is_stale else shown


def _of_poll(poll: Poll, absent: Mapping[Atom, str], selected: str | None) -> dict[str, Any]:
    now, before = poll.now, poll.before
    pairs = [(snapshot, before.seen.get(name, {})) for name, snapshot in now.seen.items()]
    name = Atom(selected[:MAX_NAME]) if selected else None
    states = {node: _state(poll, node) for node in (*now.seen, *now.unseen)} | dict.fromkeys(absent, "lost")
    problems = health.findings_of(now, before)
    names = _names_in(poll, absent)
    return {
        "problems": [(*health.row_of(each), each.has_ended) for each in problems[:MAX_ROWS]],
        "more_problems": len(problems[MAX_ROWS:]),
        "verdict": health.verdict(now, before, problems),
        "kinds": list(_kinds(poll)),
        "reminders": list(_reminders(poll)),
        "busiest": health.busiest(now),
        "tiles": list(_tiles(poll, pairs)),
        "nodes": sorted(tables.nodes(now, before, absent), key=partial(_late_first, states)),
        "states": states,
        "processes": list(_backlogs(pairs)),
        "node_of": lambda pid: pid[1:].rsplit(".", 2)[0],  # <node.id.serial>
        "services": services.rows(now, before),
        "more_services": max(0, poll.directory["service_count"] - len(poll.directory["services"])),
        "maps": list(_maps(poll))[:MAX_ROWS],
        "hosts": list(_hosts(poll).items())[:MAX_ROWS],
        "schedules": tables.schedules(now),
        "short": _shortener(names),
        "with_host": _shortener(names, keeps_hosts=True),
        "events": list(_events(poll)),
        "selected": name,
        "detail": None if name is None else {"why": absent[name]} if name in absent else _detail(poll, name),
        "figure": [*_links(poll), _nodes(poll, states, name, _shortener(names, limit=MAX_LABEL))],
    }


def _late_first(states: Mapping[Atom, str], row: tables.Row) -> tuple[bool, str]:
    name, *_ = row
    return states[Atom(name)] not in ("late", "lost"), name


def _backlogs(pairs: Iterable[tuple[Snapshot, Snapshot]]) -> Iterator[tables.Row]:
    """The program's processes with the longest mailboxes."""
    for row in tables.processes(pairs, "mailbox", ours=False)[:MAX_PROCESSES]:
        _pid, _name, mailbox, *_ = row
        if mailbox != "0":
            yield row


def _names_in(poll: Poll, absent: Iterable[str]) -> set[str]:
    """All nodes to which the page may link. Some of them are gone, or were not asked."""
    now = poll.now
    names = {*poll.places, *absent}
    names.update(node for _, _, node, *_ in poll.directory["events"])
    names.update(node for _, _, nodes in now.services for node in nodes)
    names.update(node for _, node, *_ in tables.hosts(now))
    names.update(node for *_, node in tables.schedules(now))
    names.update(peer["node"] for snapshot in now.seen.values() for peer in snapshot["peers"])
    return names


def _shortener(names: set[str], *, keeps_hosts: bool = False, limit: int = MAX_NODE_NAME) -> Callable[[str], str]:
    """A function that gives each node a short name that fits no other. It leaves out the host where it can."""
    alives = Counter(name.partition("@")[0] for name in names)

    def wanted(name: str) -> str:
        alive = name.partition("@")[0]
        text = name if alives[alive] > 1 or (keeps_hosts and len(name) <= limit) else alive
        return text if len(text) <= limit else f"{text[: limit - 7]}…{text[-6:]}"  # Pods differ only at their end.

    texts = Counter(map(wanted, names))
    return lambda name: wanted(name) if name in names and texts[wanted(name)] == 1 else cut_name(name, limit)


def _tiles(poll: Poll, pairs: list[tuple[Snapshot, Snapshot]]) -> Iterator[tuple[str, str, str, bool]]:
    """Title, number, explanation, and whether the number is bad."""
    seen, members = poll.now.seen.values(), poll.directory["members"]
    unseen = len(poll.now.unseen)
    total = max(members, len(seen) + unseen)
    shown = ", ".join(poll.now.describe_unseen()) or "all observable"
    yield "Nodes", f"{total:,}", shown if total - len(seen) - unseen <= 0 else f"{len(seen)} shown", False
    yield "Messages", _total(pairs, "sent"), "sent each second", False
    yield "Traffic", _total(pairs, "sent_bytes", 1024), "KiB sent each second", False
    yield "Processes", f"{sum(one['processes'] for one in seen):,}", "on all nodes", False
    longest = max(one["longest"] for one in seen)
    yield "In mailboxes", f"{sum(one['waiting'] for one in seen):,}", f"longest {longest:,}", longest >= LONG
    lag = max(one["lag_ms"] for one in seen)
    yield "Event loops", f"{lag:.1f} ms", "late at most", lag >= LATE_MS


def _total(pairs: list[tuple[Snapshot, Snapshot]], what: str, unit: int = 1) -> str:
    rates = [rate for now, earlier in pairs if (rate := node_rate(now, earlier, what)) is not None]
    return f"{sum(rates) / unit:,.0f}" if rates else "–"


def _maps(poll: Poll) -> Iterator[tuple[str, int, int]]:
    """Each map with its nodes and entries. The nodes may differ for a moment, and the largest number counts."""
    sizes: dict[str, list[int]] = {}
    for snapshot in poll.now.seen.values():
        for name, entries in snapshot["replicas"].items():
            if name.startswith(MAP):
                sizes.setdefault(safe_text(name.removeprefix(MAP)), []).append(entries)
    for name in sorted(sizes):
        yield name, len(sizes[name]), max(sizes[name])


def _hosts(poll: Poll) -> dict[str, list[tuple[str, bool, str]]]:
    """The hosts of each kind: their names, whether they vote, and their status."""
    hosts: dict[str, list[tuple[str, bool, str]]] = {}
    for kind, name, votes, status in tables.hosts(poll.now):
        hosts.setdefault(kind, []).append((name, votes == "voter", status))
    return hosts


def _kinds(poll: Poll) -> Iterator[dict[str, Any]]:
    for kind, running, calls, errors, _, mean, p99 in health.kinds(poll.now, poll.trends)[:MAX_ROWS]:
        loads = poll.trends.get(kind, ())
        yield {
            "name": kind,
            "running": running,
            "calls": (calls, _plot([load.calls for load in loads])),
            "errors": (errors, _plot([load.errors for load in loads])),
            "mean": (mean, _plot([load.mean_ms or 0.0 for load in loads])),
            "p99": p99,
        }


def _reminders(poll: Poll) -> Iterator[dict[str, Any]]:
    for kind, running, due, oldest in health.reminders(poll.now, poll.trends)[:MAX_ROWS]:
        backlogs = [load.backlog for load in poll.trends.get(kind, ())]
        yield {
            "name": kind,
            "running": (running, _plot([each.running for each in backlogs])),
            "due": (due, _plot([each.due for each in backlogs])),
            "oldest": (oldest, _plot([each.oldest_s for each in backlogs])),
        }


def _plot(values: list[float]) -> str:
    """The points of a line in a box of 100 by 20, whose bottom is zero. Empty if the line would say nothing."""
    if len(values) < 2 or not (top := max(values)):
        return ""
    step = 100 / (len(values) - 1)
    return " ".join(f"{at * step:.1f},{20 - 20 * (value / top):.1f}" for at, value in enumerate(values))


def _events(poll: Poll) -> Iterator[tuple[str, ...]]:
    """The kind of each event, its age, its node, what has happened, the service and the reason."""
    for ago, told, node, service, reason in poll.directory["events"]:
        kind = told if told in EVENTS else ""
        yield kind, time_text(max(0, ago)), node, EVENTS.get(kind, ""), safe_text(service), safe_text(reason)


def _detail(poll: Poll, name: Atom) -> dict[str, Any]:
    """One node: why it is unknown, or its facts, peers and processes."""
    snapshot, earlier = poll.now.seen.get(name), poll.before.seen.get(name, {})
    if snapshot is None:
        return {"why": poll.now.unseen.get(name, "it is not in the cluster, or not connected")}
    return {
        "facts": [
            ("up", time_text(snapshot["up"])),
            ("version", f"{safe_text(snapshot['version'])} over {safe_text(snapshot['carrier'])}"),
            ("event loop", f"{snapshot['lag_ms']:.1f} ms late"),
            ("processes", f"{snapshot['processes']:,}"),
            ("in mailboxes", f"{snapshot['waiting']:,}, longest {snapshot['longest']:,}"),
            ("neighbours", f"{len(snapshot['active'])}, and {len(snapshot['passive'])} in reserve"),
            ("broadcasts missing", f"{snapshot['missing']:,}"),
            ("malformed messages", f"{snapshot['dropped']:,}"),
        ],
        "peers": tables.peers(snapshot, earlier, poll.now.client),
        "processes": tables.processes([(snapshot, earlier)], "mailbox", ours=False),
    }


# --- the picture ------------------------------------------------------------------------------------------------------


def _links(poll: Poll) -> Iterator[dict[str, Any]]:
    """The traces for Plotly, one for each kind of link. The page colours them, and the trace of the nodes too."""
    for kind, style in reversed(STYLES.items()):  # the strongest on top
        xs: list[float | None] = []
        ys: list[float | None] = []
        for (a, b), found in poll.links.items():
            if found == kind:
                xs += [poll.places[a][0], poll.places[b][0], None]  # None ends the line
                ys += [poll.places[a][1], poll.places[b][1], None]
        if xs:
            yield {"kind": kind, "width": style.width, "dash": style.dashes.replace(" ", ","), "x": xs, "y": ys}


def _nodes(
    poll: Poll, states: Mapping[Atom, str], selected: Atom | None, short: Callable[[str], str]
) -> dict[str, Any]:
    names = list(poll.places)
    rates = {name: node_rate(one, poll.before.seen.get(name, {}), "sent") or 0.0 for name, one in poll.now.seen.items()}
    top = max(rates.values(), default=0.0) or 1.0
    return {
        "kind": "nodes",
        "x": [poll.places[name][0] for name in names],
        "y": [poll.places[name][1] for name in names],
        "names": names,
        "labels": [escape(short(name)) for name in names] if len(names) <= MAX_LABELS else [],
        "sides": [_side(poll.places[name][0], short(name)) for name in names],
        "tips": [f"<b>{escape(name)}</b><br>{escape(_tip(poll, Atom(name), rates))}" for name in names],
        "sizes": [(rates.get(Atom(name), 0.0) / top) ** 0.5 for name in names],  # the area tells the rate
        "states": ["selected" if name == selected else states[Atom(name)] for name in names],
    }


def _side(x: float, label: str) -> str:
    if len(label) <= 6 or EDGE <= x <= 1 - EDGE:
        return "bottom center"
    return "bottom right" if x < EDGE else "bottom left"


def _tip(poll: Poll, name: Atom, rates: dict[Atom, float]) -> str:
    snapshot = poll.now.seen.get(name)
    if snapshot is None:
        return poll.now.unseen[name]
    return f"{rates[name]:,.0f} messages/s, {snapshot['processes']:,} processes, {snapshot['waiting']:,} in mailboxes"


def _state(poll: Poll, name: Atom) -> str:
    """The colour of a node: ``well``, ``late`` or ``unseen``."""
    snapshot = poll.now.seen.get(name)
    if snapshot is None:
        return "unseen"
    return "late" if snapshot["lag_ms"] >= LATE_MS or snapshot["longest"] >= LONG else "well"
