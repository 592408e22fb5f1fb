"""The problems of a whole cluster, and the load of each kind over time. The terminal and the page show them.

A ``Cluster`` is one poll, with a snapshot of each node that has answered. Rates compare ``now`` with ``before``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sized
from itertools import accumulate
from math import inf
from typing import Final, Literal

from msgspec import Struct, structs

from barrel_p2p.metrics.instruments import CALL_DURATION
from barrel_p2p.observe import tables
from barrel_p2p.observe.crawl import CLIENT, NOT_OBSERVABLE, Cluster, Snapshot
from barrel_p2p.observe.findings import MAX_PROBLEMS, Finding, ranked
from barrel_p2p.observe.tables import Row, safe_text, time_text
from barrel_p2p.term.node_name import is_node_name
from barrel_p2p.term.types import Atom

LATE_MS: Final = 50.0  # a delay of the event loop that deserves a warning; a calm one is below 5 ms
LONG: Final = 1_000  # messages in a mailbox that do
QUIET_S: Final = 10.0  # The age from which a problem is shown with the time of its last occurrence.
BACKLOG_S: Final = 300.0  # The wait of a due reminder that is a problem. A failover or a burst takes less.
POINTS: Final = 60  # of a plot: two minutes
BUSIEST: Final = 5  # keys of the cluster

PROBLEMS: Final = ("PROBLEM", "WHERE", "METHOD", "NODE", "AGE", "TIMES", "DETAIL")
KINDS: Final = ("ENTITIES", "RUNNING", "CALLS/S", "ERRORS/S", "REJECTED/S", "MEAN MS", "P99 MS", "CALLS OVER TIME")
REMINDERS: Final = ("REMINDERS OF", "RUNNING", "DUE", "LONGEST WAIT", "DUE OVER TIME")
KEYS: Final = ("BUSIEST KEYS", "NODE", "MSG/S")

_LOST_NODES: Final = ("silent", "dead", "failed")  # Their subject is a node.
#: Several nodes may report the same one.
_SHARED: Final = (*_LOST_NODES, "vanished", "no host", "unreachable", "reminder fails", "schedule fails")
_ABSENCES: Final = ("missing", "failed", "dead", "silent", "no answer", "unreachable")  # Each explains those after it.
_HOST_OF: Final = "host of "
_HOSTS: Final = {
    "missing": ("missing", "start it again, with its data directory"),
    "unreachable": ("unreachable", "it runs, but another host can't reach it"),
    "failing": ("disk fails", "its disk refuses writes"),
    "joining": ("behind", "it copies the saved states"),
}
_IF_GONE: Final = ". If its disk is gone for good, see `barrel entities forget-host`"  # That can lose states.


# --- problems ---------------------------------------------------------------------------------------------------------


class Verdict(Struct, frozen=True):
    """The headline of a view."""

    tone: Literal["well", "sick", "unknown"]
    text: str


def problems(now: Cluster, before: Cluster | None = None) -> list[Row]:
    """The rows of ``PROBLEMS``."""
    return [row_of(finding) for finding in findings_of(now, before)]


def findings_of(now: Cluster, before: Cluster | None) -> list[Finding]:
    """The worst come first. With ``before``, each error that has been counted since then is among them."""
    reported = list(_of_nodes(now))
    findings = [*_of_hosts(now), *_of_backlogs(now), *_merged(reported)]
    if before is not None:
        findings += _of_counts(now, before, reported)
    return ranked(_without_consequences(findings))


def verdict(now: Cluster, before: Cluster, rows: Sized) -> Verdict:
    """A cluster is well only if it has no problems, all its nodes have reported, and its rates are known."""
    if rows:
        is_cut = any(len(snapshot["problems"]) >= MAX_PROBLEMS for snapshot in now.seen.values())
        count = "1 problem" if len(rows) == 1 else f"{len(rows):,} problems"
        return Verdict("sick", f"{count} and more" if is_cut else count)
    if silent := sum(why != CLIENT for why in now.unseen.values()):
        return Verdict("unknown", f"No problems are known, but {_nodes_are(silent)} not observable.")
    if (unasked := now.members - len(now.seen) - len(now.unseen)) > 0:
        return Verdict("unknown", f"No problems are known, but {_nodes_are(unasked)} not shown.")
    if not all(_span(snapshot, before.seen.get(name, {})) for name, snapshot in now.seen.items()):
        return Verdict("unknown", "No problems are known yet. The rates are being measured.")
    return Verdict("well", "Nothing is wrong.")


def lost_nodes(now: Cluster) -> dict[Atom, str]:
    """The members that have gone without a graceful stop, and what is known of each."""
    findings = _without_consequences([each for each in _of_nodes(now) if each.what in _LOST_NODES])
    lost = {Atom(each.subject): f"{each.what}: {each.detail}" for each in findings if is_node_name(each.subject)}
    return {name: text for name, text in lost.items() if name not in now.seen}


def _nodes_are(count: int) -> str:
    return "1 node is" if count == 1 else f"{count} nodes are"


def _of_hosts(now: Cluster) -> Iterator[Finding]:
    kinds: dict[tuple[str, str], list[str]] = {}
    for kind, host, _, status in tables.hosts(now):
        if status in _HOSTS:
            kinds.setdefault((host, status), []).append(kind)
    long_dead = {host for snapshot in now.seen.values() for host in snapshot["long_dead"]}
    for (host, status), some in kinds.items():
        what, detail = _HOSTS[status]
        if what == "missing" and host in long_dead:
            detail += _IF_GONE
        yield Finding(what, host, detail, subject=f"{_HOST_OF}{', '.join(some)}")


def _of_backlogs(now: Cluster) -> Iterator[Finding]:
    for kind, backlog in backlogs(now).items():
        if backlog.oldest_s >= BACKLOG_S:
            counts = f"due: {backlog.due:,}; running: {backlog.running:,}"
            detail = f"its oldest due reminder has waited for {time_text(backlog.oldest_s)}; {counts}"
            yield Finding("backlog", backlog.node, detail, kind)


def _of_nodes(now: Cluster) -> Iterator[Finding]:
    for name, why in now.unseen.items():
        if why not in (CLIENT, NOT_OBSERVABLE):
            yield Finding("no answer", name, why)
    for name, snapshot in now.seen.items():
        for told in snapshot["problems"]:
            texts = {field: safe_text(told[field]) for field in ("what", "detail", "kind", "subject", "method")}
            ended = told.get("has_ended", False)
            yield Finding(
                node=name, age=told["age"], quiet=told["quiet"], count=told["count"], has_ended=ended, **texts
            )
        if snapshot["lag_ms"] >= LATE_MS:
            yield Finding("slow loop", name, f"its event loop is {snapshot['lag_ms']:,.0f} ms late")
        full = [(process["name"], process["mailbox"]) for process in snapshot["top"] if process["mailbox"] >= LONG]
        for process, mailbox in full or [("", snapshot["longest"])]:  # A snapshot doesn't list all processes.
            if mailbox >= LONG:
                yield Finding("long mailbox", name, f"{mailbox:,} messages wait", subject=safe_text(process))
        for peer in snapshot["peers"]:
            if peer["busy"]:
                detail = f"senders wait, and {tables.size_text(peer['queued'])} are queued"
                yield Finding("busy link", name, detail, subject=f"to {peer['node']}")


def _of_counts(now: Cluster, before: Cluster, reported: list[Finding]) -> Iterator[Finding]:
    """The errors in the tables that no node has reported as a problem."""
    for name, snapshot in now.seen.items():
        earlier = before.seen.get(name, {})
        if not (seconds := _span(snapshot, earlier)):
            continue
        recent = [each for each in reported if each.node == name and each.quiet <= seconds]
        if (malformed := snapshot["dropped"] - earlier["dropped"]) > 0:
            yield Finding("bad data", name, f"it drops {_number(malformed / seconds)} malformed messages per second")
        for service, dropped, failed in _errors(snapshot["services"], earlier["services"], "name", seconds):
            if dropped:
                detail = f"{_number(dropped)} calls per second are dropped, because their callers time out or leave"
                yield Finding("overloaded", name, detail, subject=service)
            if failed and not any(each.what == "crashing" and _names(each, service) for each in recent):
                detail = f"{_number(failed)} calls per second crash, or are interrupted because their callers leave"
                yield Finding("calls fail", name, detail, subject=service)
        for kind, rejected, failed in _errors(snapshot["work"], earlier["work"], "kind", seconds):
            known = {each.what for each in recent if (each.kind or each.subject) == kind}
            if rejected and not known & {"overloaded", "rejected"}:
                yield Finding("overloaded", name, f"{_number(rejected)} calls per second are rejected", kind)
            if failed and not known & {"overloaded", "crashing", "reminder fails"}:
                detail = f"{_number(failed)} calls per second crash, or end because their callers time out or leave"
                yield Finding("calls fail", name, detail, kind)


def _errors(
    counts: list[Snapshot], earlier: list[Snapshot], name: str, seconds: float
) -> Iterator[tuple[str, float, float]]:
    """Each service or kind, with its rejected calls and its other errors per second."""
    past = {work[name]: work for work in earlier}
    for work in counts:
        if work[name] in past:
            _, errors, rejected, *_ = increase(work, past[work[name]])
            yield safe_text(work[name]), rejected / seconds, max(0, errors - rejected) / seconds


def _names(finding: Finding, service: str) -> bool:
    """The server of a pool reports as ``name (Class)``."""
    return finding.subject == service or finding.subject.startswith(f"{service} (")


def _span(snapshot: Snapshot, earlier: Snapshot) -> float:
    """The seconds between two snapshots, or 0 if their counts can't be compared, such as after a restart."""
    seconds = tables.seconds_between(snapshot, earlier)
    return seconds if 0.001 < seconds <= snapshot["up"] else 0.0


def _merged(findings: Iterable[Finding]) -> Iterable[Finding]:
    """A key or a schedule that has moved is reported by several nodes. The latest report names the node.

    A process belongs to its node, so processes of the same name keep their rows.
    """
    merged: dict[object, Finding] = {}
    for each in sorted(findings, key=lambda each: each.quiet):
        is_shared = each.what in _SHARED or bool(each.kind and each.count)
        id = (each.what, each.kind, each.subject, each.method) if is_shared else object()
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


def row_of(finding: Finding) -> Row:
    where = f"{finding.kind} {finding.subject}".strip() or "the node"
    age = "" if finding.age is None else time_text(max(0.0, finding.age))
    last = f" (last {time_text(finding.quiet)} ago)" if finding.quiet >= QUIET_S else ""
    # A loss is about another node than its reporter, or about none.
    node = finding.subject if finding.what in _LOST_NODES else "" if finding.what == "vanished" else finding.node
    ended = f"ended after {finding.count:,} failures: " if finding.has_ended else ""
    return finding.what, where, finding.method, node, age, str(finding.count or ""), ended + finding.detail + last


# --- load -------------------------------------------------------------------------------------------------------------


class ReminderQueue(Struct, frozen=True):
    """The reminders of a kind that run, and the due ones that wait. ``node`` has the oldest of these."""

    running: int = 0
    due: int = 0
    oldest_s: float = 0.0
    node: str = ""


class Load(Struct, frozen=True):
    """The calls of a kind between two polls. The times are None if no call has run."""

    calls: float  # a second
    errors: float
    rejected: float  # These count as errors too.
    mean_ms: float | None
    p99_ms: float | None  # the upper bound of its bucket
    backlog: ReminderQueue = ReminderQueue()  # at the later poll


Span = tuple[float, list[float]]  # The seconds between two snapshots of a node, and the ``increase``.
Trends = dict[str, tuple[Load, ...]]  # The latest load of a kind comes last.


def follow(trends: Trends, now: Cluster, before: Cluster) -> Trends:
    """Add the loads between two polls. A node that has restarted meanwhile is left out."""
    spans: dict[str, list[Span]] = {}
    for name, snapshot in now.seen.items():
        earlier = before.seen.get(name, {})
        past = {work["kind"]: work for work in earlier.get("work", ())}
        seconds = _span(snapshot, earlier)
        for work in snapshot["work"]:
            if (old := past.get(work["kind"])) is not None and seconds:
                spans.setdefault(safe_text(work["kind"]), []).append((seconds, increase(work, old)))
    present = backlogs(now)
    loads = {kind: structs.replace(load_of(some), backlog=present[kind]) for kind, some in spans.items()}
    return {kind: (*trends.get(kind, ())[1 - POINTS :], load) for kind, load in loads.items()}


def backlogs(now: Cluster) -> dict[str, ReminderQueue]:
    """Those of all hosts together."""
    found: dict[str, ReminderQueue] = {}
    for name, snapshot in now.seen.items():
        for work in snapshot["work"]:
            kind = safe_text(work["kind"])
            running, due, oldest_s = (max(0, each) for each in work["reminders"])
            others = found.get(kind, ReminderQueue())
            oldest_s, node = max((oldest_s, name), (others.oldest_s, others.node))
            found[kind] = ReminderQueue(others.running + running, others.due + due, oldest_s, node)
    return found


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


def reminders(now: Cluster, trends: Trends) -> list[Row]:
    """The rows of ``REMINDERS`` without the plot. A kind keeps its row for as long as its plot shows any."""
    rows: list[Row] = []
    for kind, backlog in sorted(backlogs(now).items()):
        recent = (backlog, *(load.backlog for load in trends.get(kind, ())))
        if any(each.running or each.due for each in recent):
            oldest = time_text(backlog.oldest_s) if backlog.due else "-"
            rows.append((kind, f"{backlog.running:,}", f"{backlog.due:,}", oldest))
    return rows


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
