"""The problems of a whole cluster, and the load of each kind over time. Both views begin with them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import accumulate
from math import inf
from typing import Final

from msgspec import Struct, structs

from barrel_p2p.metrics.instruments import CALL_DURATION
from barrel_p2p.observe import tables
from barrel_p2p.observe.crawl import CLIENT, NOT_OBSERVABLE, Cluster, Snapshot
from barrel_p2p.observe.findings import Finding, ranked
from barrel_p2p.observe.tables import Row, safe_text, time_text

LATE_MS: Final = 50.0  # a delay of the event loop that deserves a warning; a calm one is below 5 ms
LONG: Final = 1_000  # messages in a mailbox that do
QUIET_S: Final = 10.0  # The age from which a problem is shown with the time of its last occurrence.
POINTS: Final = 60  # of a plot: two minutes
BUSIEST: Final = 5  # keys of the cluster

PROBLEMS: Final = ("PROBLEM", "WHERE", "METHOD", "NODE", "AGE", "TIMES", "DETAIL")
KINDS: Final = ("ENTITIES", "RUNNING", "CALLS/S", "ERRORS/S", "REJECTED/S", "MEAN MS", "P99 MS", "CALLS OVER TIME")
KEYS: Final = ("BUSIEST KEYS", "NODE", "MSG/S")

_LOSSES: Final = ("dead", "failed", "vanished", "unreachable")  # Many nodes report the same one.
_ABSENCES: Final = ("missing", "failed", "dead", "no answer", "unreachable")  # Each explains those after it.
_HOST_OF: Final = "host of "
_HOSTS: Final = {
    "missing": ("missing", "start it, or see `barrel entities forget-host`"),
    "unreachable": ("unreachable", "it runs, but another host can't reach it"),
    "failing": ("disk fails", "its disk refuses writes"),
    "joining": ("behind", "it copies the saved states"),
}


# --- problems ---------------------------------------------------------------------------------------------------------


def problems(now: Cluster) -> list[Row]:
    """The rows of ``PROBLEMS``."""
    findings = [*_of_hosts(now), *_merged(_of_nodes(now))]
    return [_row(finding) for finding in ranked(_without_consequences(findings))]


def all_clear(now: Cluster) -> str:
    """The text for a cluster without problems. A node that can't report any is not known to be well."""
    silent = sum(why != CLIENT for why in now.unseen.values())
    if not silent:
        return "Nothing is wrong."
    nodes = "1 node is" if silent == 1 else f"{silent} nodes are"
    return f"No problems are known, but {nodes} not observable."


def _of_hosts(now: Cluster) -> Iterator[Finding]:
    kinds: dict[tuple[str, str], list[str]] = {}
    for kind, host, _, status in tables.hosts(now):
        if status in _HOSTS:
            kinds.setdefault((host, status), []).append(kind)
    for (host, status), some in kinds.items():
        what, detail = _HOSTS[status]
        yield Finding(what, host, detail, subject=f"{_HOST_OF}{', '.join(some)}")


def _of_nodes(now: Cluster) -> Iterator[Finding]:
    for name, why in now.unseen.items():
        if why not in (CLIENT, NOT_OBSERVABLE):
            yield Finding("no answer", name, why)
    for name, snapshot in now.seen.items():
        for told in snapshot["problems"]:
            texts = {field: safe_text(told[field]) for field in ("what", "detail", "kind", "subject", "method")}
            yield Finding(node=name, age=told["age"], quiet=told["quiet"], count=told["count"], **texts)
        if snapshot["lag_ms"] >= LATE_MS:
            yield Finding("slow loop", name, f"its event loop is {snapshot['lag_ms']:,.0f} ms late")
        for process in snapshot["top"]:
            if process["mailbox"] >= LONG:
                detail = f"{process['mailbox']:,} messages wait"
                yield Finding("long mailbox", name, detail, subject=safe_text(process["name"]))


def _merged(findings: Iterable[Finding]) -> Iterable[Finding]:
    """A key or a schedule that has moved is reported by several nodes. The latest report names the node."""
    merged: dict[object, Finding] = {}
    for each in sorted(findings, key=lambda each: each.quiet):
        id = (each.what, each.kind, each.subject, each.method) if each.count or each.what in _LOSSES else object()
        if (later := merged.get(id)) is not None:
            ages = [age for age in (later.age, each.age) if age is not None]
            merged[id] = structs.replace(later, age=max(ages, default=None), count=later.count + each.count)
        else:
            merged[id] = each
    return merged.values()


def _without_consequences(findings: list[Finding]) -> Iterator[Finding]:
    """A dead node also gives no answer, and is unreachable. Keep only the problem that says most."""
    absences = {(each.what, _absent_node(each)) for each in findings if each.what in _ABSENCES}
    for each in findings:
        if each.what in _ABSENCES:
            causes = _ABSENCES[: _ABSENCES.index(each.what)]
            if any((cause, _absent_node(each)) in absences for cause in causes):
                continue
        yield each


def _absent_node(absence: Finding) -> str:
    """In the report of a node, ``node`` is the reporter."""
    if absence.subject and not absence.subject.startswith(_HOST_OF):
        return absence.subject
    return str(absence.node)


def _row(finding: Finding) -> Row:
    where = f"{finding.kind} {finding.subject}".strip() or "the node"
    age = "" if finding.age is None else time_text(max(0.0, finding.age))
    last = f" (last {time_text(finding.quiet)} ago)" if finding.quiet >= QUIET_S else ""
    return finding.what, where, finding.method, finding.node, age, str(finding.count or ""), finding.detail + last


# --- load -------------------------------------------------------------------------------------------------------------


class Load(Struct, frozen=True):
    """The calls of a kind between two looks. The times are None if no call has run."""

    calls: float  # a second
    errors: float
    rejected: float  # These count as errors too.
    mean_ms: float | None
    p99_ms: float | None  # the upper bound of its bucket


Span = tuple[float, list[float]]  # The seconds between two snapshots of a node, and the ``increase``.
Trends = dict[str, tuple[Load, ...]]  # The latest load of a kind comes last.


def follow(trends: Trends, now: Cluster, before: Cluster) -> Trends:
    """Add the loads between two looks. A node that has restarted meanwhile is left out."""
    spans: dict[str, list[Span]] = {}
    for name, snapshot in now.seen.items():
        earlier = before.seen.get(name, {})
        past = {work["kind"]: work for work in earlier.get("work", ())}
        seconds = tables.seconds_between(snapshot, earlier)
        for work in snapshot["work"]:
            if (old := past.get(work["kind"])) is not None and 0.001 < seconds <= snapshot["up"]:
                spans.setdefault(safe_text(work["kind"]), []).append((seconds, increase(work, old)))
    return {kind: (*trends.get(kind, ())[1 - POINTS :], load_of(some)) for kind, some in spans.items()}


def increase(work: Snapshot, old: Snapshot) -> list[float]:
    """How the counts of a kind or a service have grown between two snapshots."""
    counts = [work[of] - old[of] for of in ("calls", "errors", "rejected", "seconds")]
    counts += [new - was for new, was in zip(work["buckets"], old["buckets"], strict=False)]
    return [max(0, each) for each in counts]


def load_of(spans: list[Span]) -> Load:
    calls, errors, rejected = (sum(counts[at] / seconds for seconds, counts in spans) for at in range(3))
    _, _, _, total_s, *buckets = map(sum, zip(*(counts for _, counts in spans), strict=False))
    if not (ran := sum(buckets)):
        return Load(calls, errors, rejected, None, None)
    below = zip(CALL_DURATION.bounds, accumulate(buckets), strict=False)
    p99_s = next((bound for bound, count in below if count >= 0.99 * ran), inf)
    return Load(calls, errors, rejected, 1000 * total_s / ran, 1000 * p99_s)


def kinds(now: Cluster, trends: Trends) -> list[Row]:
    """The rows of ``KINDS`` without the plot. The kinds with errors come first, and then the busiest."""
    running: Counter[str] = Counter()
    for snapshot in now.seen.values():
        running.update({safe_text(kind): count for kind, count in snapshot["entities"].items()})

    def order(kind: str) -> tuple[bool, float, str]:  # by the whole plot, so that the rows seldom swap
        loads = trends.get(kind, ())
        return not any(load.errors for load in loads), -sum(load.calls for load in loads), kind

    return [(kind, f"{running[kind]:,}", *load_texts(trends.get(kind, ()))) for kind in sorted(running, key=order)]


def load_texts(loads: tuple[Load, ...]) -> Row:
    if not loads:
        return "-", "-", "-", "-", "-"
    load = loads[-1]
    if load.p99_ms is None:
        p99 = "-"
    else:
        p99 = f">{1000 * CALL_DURATION.bounds[-1]:,.0f}" if load.p99_ms == inf else f"<{load.p99_ms:,.0f}"
    rates = map(_number, (load.calls, load.errors, load.rejected))
    return *rates, "-" if load.mean_ms is None else _number(load.mean_ms), p99


def busiest(now: Cluster) -> list[Row]:
    """The rows of ``KEYS``."""
    keys = [
        (rate, f"{safe_text(work['kind'])} {safe_text(key)}", name)
        for name, snapshot in now.seen.items()
        for work in snapshot["work"]
        for key, rate in work["busiest"]
    ]
    return [(key, name, _number(rate)) for rate, key, name in sorted(keys, reverse=True)[:BUSIEST]]


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 10 or not value else f"{value:.1f}" if value >= 0.1 else f"{value:.2f}"
