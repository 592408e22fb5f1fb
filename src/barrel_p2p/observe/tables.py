"""The rows of the tables that show a cluster, in a terminal and on a page.

Rates are the differences between two snapshots of the same node.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from barrel_p2p.observe.crawl import NOT_OBSERVABLE, Cluster, Snapshot
from barrel_p2p.observe.observer import MAX_TEXT
from barrel_p2p.support.cuts import cut_text
from barrel_p2p.term.types import Atom

_ORDER: Final = {"eager": 0, "lazy": 1, "active": 2, "on demand": 3, "visitor": 4}
#: What controls a terminal, ends a line, reorders the text around it, or can't be encoded.
_UNSAFE: Final = re.compile("[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff\ufffe\uffff]")

YOUNG_S: Final = 60.0  # A node that has started so lately may not have heard from all hosts.

PEERS = ("PEER", "LINK", "RTT MS", "MSG/S OUT", "IN", "KIB/S OUT", "IN", "QUEUED", "")
NODES = ("NODE", "UP", "PROCESSES", "MAILBOXES", "LAG MS", "VIEW", "PEERS", "MSG/S OUT", "IN")
PROCESSES = ("PROCESS", "NAME", "MAILBOX", "WAKES/S", "STATE")
HOSTS = ("HOSTS OF", "HOST", "ROSTER", "STATUS")
SCHEDULES = ("SCHEDULE", "WHEN", "NEXT RUN (UTC)", "DUE", "NODE")

Row = tuple[str, ...]


def peers(snapshot: Snapshot, earlier: Snapshot, client: Atom | None) -> list[Row]:
    seconds = seconds_between(snapshot, earlier)
    past = {peer["node"]: peer for peer in earlier.get("peers", ())}
    rows = [_peer(one, _link(one, snapshot, client), past.get(one["node"], {}), seconds) for one in snapshot["peers"]]
    return sorted(rows, key=lambda row: (_ORDER[row[1]], row[0]))


def _peer(peer: Any, link: str, old: Any, seconds: float) -> Row:
    return (
        peer["node"],
        link,
        "-" if peer["round_trip_ms"] is None else f"{peer['round_trip_ms']:.2f}",
        *(rate_text(peer, old, what, seconds) for what in ("sent", "received")),
        *(rate_text(peer, old, what, seconds, 1024) for what in ("sent_bytes", "received_bytes")),
        size_text(peer["queued"]),
        "busy" if peer["busy"] else "",
    )


def is_idle(process: Row) -> bool:
    """Whether a row of ``processes`` says nothing."""
    return process[2] == "0" and process[3] in ("0", "-") and process[4] == "receiving"


def _link(peer: Any, snapshot: Snapshot, client: Atom | None) -> str:
    name = peer["node"]
    for kind in ("eager", "lazy", "active"):
        if name in snapshot[kind]:
            return kind
    return "visitor" if name == client or peer["hidden"] else "on demand"


def nodes(now: Cluster, before: Cluster, absent: Mapping[Atom, str]) -> list[Row]:
    """The rows of ``NODES``. A node without numbers has a text instead. ``absent`` has those of lost nodes."""
    texts = now.unseen | dict(absent)
    seen = {name: snapshot for name, snapshot in now.seen.items() if name not in texts}
    rows = [_node(name, snapshot, before.seen.get(name, {}), now.client) for name, snapshot in seen.items()]
    return rows + list(texts.items())


def _node(name: Atom, snapshot: Snapshot, earlier: Snapshot, client: Atom | None) -> Row:
    return (
        name,
        time_text(snapshot["up"]),
        str(snapshot["processes"]),
        str(snapshot["waiting"]),
        f"{snapshot['lag_ms']:.1f}",
        f"{len(snapshot['active'])}+{len(snapshot['passive'])}",
        str(sum(not peer["hidden"] and peer["node"] != client for peer in snapshot["peers"])),
        *(_short(node_rate(snapshot, earlier, what)) for what in ("sent", "received")),
    )


def processes(pairs: Iterable[tuple[Snapshot, Snapshot]], sort: str, *, ours: bool) -> list[Row]:
    """The processes of the user, or those of the library.

    Args:
        pairs: The present snapshot of each node, and the one before.
        sort: ``mailbox``, ``wakes`` or ``name``.
    """
    found: list[tuple[tuple[Any, ...], Row]] = []
    for snapshot, earlier in pairs:
        seconds = seconds_between(snapshot, earlier)
        past = {process["pid"]: process["wakes"] for process in earlier.get("top", ())}
        for process in snapshot["top"]:
            if (process.get("ours") is True) != ours:
                continue
            name, mailbox = safe_text(process["name"]), process["mailbox"]
            wakes = process["wakes"] - past.get(process["pid"], process["wakes"])
            rate = f"{wakes / seconds:.0f}" if seconds else "-"
            keys = {"name": (name,), "wakes": (-wakes, -mailbox), "mailbox": (-mailbox, -wakes)}
            found.append((keys[sort], (str(process["pid"]), name, str(mailbox), rate, _state(process))))
    return [row for _, row in sorted(found, key=lambda one: one[0])]


def _state(process: Snapshot) -> str:
    place = process.get("waits_at")
    if isinstance(place, str) and place:
        return f"{process['state']} at {safe_text(cut_text(place, MAX_TEXT))}"
    return str(process["state"])


def hosts(now: Cluster) -> list[Row]:
    """The hosts of each kind, as the nearest of them sees them. Those that are not up come first."""
    viewers: dict[Atom, Snapshot] = {}
    rows: dict[Row, None] = {}
    for snapshot in now.seen.values():
        for kind, _, view in snapshot["kinds"]:
            if viewers.setdefault(kind, snapshot) is snapshot:
                for name, told, votes in view:
                    status = _status_of_missing(now, snapshot, kind, name) if told == "missing" else told
                    rows[safe_text(kind), name, "voter" if votes else "-", safe_text(status)] = None
    return sorted(rows, key=lambda row: (row[3] == "up", row))


def _status_of_missing(now: Cluster, viewer: Snapshot, kind: Atom, name: Atom) -> str:
    """A host that has answered in this poll isn't missing, unless it no longer hosts the kind."""
    if name not in now.seen:
        return "up" if now.unseen.get(name) == NOT_OBSERVABLE and viewer["up"] < YOUNG_S else "missing"
    own_view = next((view for each, _, view in now.seen[name]["kinds"] if each == kind), ())
    return next((status for host, status, _ in own_view if host == name and status != "missing"), "missing")


def schedules(now: Cluster) -> list[Row]:
    """The schedules, as the nearest node knows them that reports any."""
    known = next((snapshot["schedules"] for snapshot in now.seen.values() if snapshot["schedules"]), ())
    return [(safe_text(one["name"]), safe_text(one["when"]), *_next_run(one), one["node"]) for one in known]


def _next_run(schedule: Any) -> tuple[str, str]:
    if "at" not in schedule:
        return "not known yet", "-"
    wait = schedule["wait"]
    return safe_text(schedule["at"]), f"in {time_text(wait)}" if wait >= 0 else f"{time_text(-wait)} ago"


# --- numbers ----------------------------------------------------------------------------------------------------------


def seconds_between(snapshot: Snapshot, earlier: Snapshot) -> float:
    return float(snapshot["seconds"] - earlier["seconds"]) if earlier else 0.0


def node_rate(snapshot: Snapshot, earlier: Snapshot, what: str) -> float | None:
    """What a node has ``sent`` or ``received`` a second, to or from all peers. None without an earlier snapshot."""
    seconds = seconds_between(snapshot, earlier)
    if seconds <= 0:
        return None
    past = {peer["node"]: peer[what] for peer in earlier["peers"]}
    return float(sum(max(0, peer[what] - past.get(peer["node"], 0)) for peer in snapshot["peers"]) / seconds)


def rate_text(now: Any, old: Any, what: str, seconds: float, unit: int = 1) -> str:
    return _short(max(0, now[what] - old[what]) / seconds / unit if what in old and seconds > 0 else None)


def _short(rate: float | None) -> str:
    if rate is None:
        return "-"
    return f"{rate:.0f}" if rate >= 10 else f"{rate:.1f}"


def size_text(size: int) -> str:
    for unit in ("B", "KiB", "MiB"):
        if size < 1024:
            return f"{size} {unit}"
        size //= 1024
    return f"{size} GiB"


def time_text(seconds: float) -> str:
    minutes, rest = divmod(int(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    if days:
        return f"{days}d {hours}h"
    return f"{hours}h {minutes}m" if hours else f"{minutes}m {rest}s" if minutes else f"{rest}s"


def safe_text(value: Any) -> str:
    """A text without characters that control a terminal: most of it comes from other nodes."""
    text = value.decode("utf-8", "replace") if isinstance(value, bytes) else str(value)
    return _UNSAFE.sub("?", text)
