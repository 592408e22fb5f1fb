"""The table of services: a row for each service, and below it a row for each of several instances."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from barrel_p2p.observe.crawl import Cluster
from barrel_p2p.observe.health import Span, increase, load_of, load_texts
from barrel_p2p.observe.tables import Row, safe_text, seconds_between

SERVICES: Final = ("SERVICE", "INSTANCE", "CALLS/S", "ERRORS/S", "MEAN MS", "P99 MS", "BUSY", "MAILBOX", "METADATA")


class _Instance(Struct, frozen=True):
    """None means unknown: the node isn't observable, or this is its first snapshot."""

    mailbox: int | None = None
    span: Span | None = None
    calls: int = 0  # since the start of its node
    busy: float = 0.0  # the share of the span that it has spent in handlers
    meta: str = ""


def rows(now: Cluster, before: Cluster) -> list[Row]:
    """The rows of ``SERVICES``. The services with the most calls come first. The row of an instance has no name."""
    services = _instances(now, before)
    counts = {safe_text(name): count for name, count, _ in now.services}

    def order(name: str) -> tuple[int, str]:
        return -sum(instance.calls for instance in services[name].values()), name

    table: list[Row] = []
    for name in sorted(services, key=order):
        instances = services[name]
        count = max(counts.get(name, 0), len(instances))
        total = _figures(list(instances.values()))
        if count == len(instances) == 1:
            [(node, only)] = instances.items()
            table.append((name, node, *total, only.meta))
        else:
            table.append((name, f"{count:,} instances", *total, ""))
            table += [("", node, *_figures([instances[node]]), instances[node].meta) for node in sorted(instances)]
    return table


def _instances(now: Cluster, before: Cluster) -> dict[str, dict[str, _Instance]]:
    """By service and by node."""
    services: dict[str, dict[str, _Instance]] = {}
    metas = {(safe_text(name), str(node)): safe_text(meta) for name, node, meta in now.metadata}
    for name, _, nodes in now.services:
        title = safe_text(name)
        services[title] = {str(node): _Instance(meta=metas.get((title, node), "")) for node in nodes}
    for node, snapshot in now.seen.items():
        earlier = before.seen.get(node, {})
        past = {work["name"]: work for work in earlier.get("services", ())}
        seconds = seconds_between(snapshot, earlier)
        for work in snapshot["services"]:
            span = None
            busy = 0.0
            if work["name"] in past and 0.001 < seconds <= snapshot["up"]:
                span = (seconds, increase(work, past[work["name"]]))
                busy = max(0.0, work["busy_seconds"] - past[work["name"]]["busy_seconds"]) / seconds
            title = safe_text(work["name"])
            meta = safe_text(work.get("whole_meta") or metas.get((title, node)) or work["meta"])
            instances = services.setdefault(title, {})
            instances[str(node)] = _Instance(work["mailbox"], span, work["calls"], busy, meta)
    return services


def _figures(instances: list[_Instance]) -> Row:
    mailboxes = [instance.mailbox for instance in instances if instance.mailbox is not None]
    mailbox = f"{sum(mailboxes):,}" if mailboxes else "-"
    spans = [instance.span for instance in instances if instance.span is not None]
    if not spans:
        return "-", "-", "-", "-", "-", mailbox
    load = load_of(spans)
    calls, errors, _, mean, p99 = load_texts((load,))
    busy = sum(instance.busy for instance in instances) / len(spans)
    return calls, errors, mean, p99, f"{busy:.0%}", mailbox
