"""The parts of a snapshot that say what is wrong on a node, and how much its entities and services work."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from heapq import nlargest
from itertools import islice
from math import inf
from operator import itemgetter
from typing import Any, Final

from msgspec import Struct, structs

from barrel_p2p.cluster.reminders.kinds import SCHEDULE
from barrel_p2p.cluster.reminders.service import RemindersService
from barrel_p2p.entities.hosting.driver import HostDriver
from barrel_p2p.entities.service import EntitiesService
from barrel_p2p.membership.peer import PathState
from barrel_p2p.membership.port_probe import PortProbe
from barrel_p2p.membership.service import Membership
from barrel_p2p.metrics.instruments import CALL_DURATION, CALLS, DAMAGED_ROWS
from barrel_p2p.metrics.telemetry import Distribution, Metric
from barrel_p2p.node.losses import Losses
from barrel_p2p.node.node import Node
from barrel_p2p.observe.details import detail_text, readable
from barrel_p2p.pools.service import PoolsService
from barrel_p2p.process.incidents import KEEP_S
from barrel_p2p.registry.service import RegistryService
from barrel_p2p.servers.stuck import stack_of
from barrel_p2p.storage.embedded.service import EmbeddedStore
from barrel_p2p.support.cuts import MAX_COMPARED, cut_name
from barrel_p2p.support.pace import Pace
from barrel_p2p.support.shown import shown
from barrel_p2p.term.types import Atom

MAX_PROBLEMS: Final = 40  # in a snapshot, which must fit into the smallest ``max_message``
MAX_METERS: Final = 50  # services in a snapshot: those with the most calls
MAX_META: Final = 255  # characters of an instance's metadata. An observer of 0.14.0 accepts no more.
MAX_ITEMS: Final = 40  # of metadata. Each is cut by itself, so that a long one hides no other.
MAX_ITEM: Final = 200  # characters of the key or the value of an item, if few items share ``ITEMS_ROOM``
ITEMS_ROOM: Final = 2_000  # characters of all keys, and of all values
MAX_WHOLE_META: Final = 2 * ITEMS_ROOM + 4 * MAX_ITEMS + 40  # with the separators, and the number of further items
MAX_KEY: Final = 80  # characters
MAX_DETAIL: Final = 200

#: The most urgent first.
URGENCY: Final = (
    "no answer", "vanished", "dead", "silent", "failed", "missing", "no host", "unreachable", "closed port",
    "disk fails", "damaged", "unready", "stuck", "crashing", "restarting", "calls fail", "rejected", "reminder fails",
    "schedule fails", "backlog", "overloaded", "blocking", "behind", "slow loop", "long mailbox", "busy link",
    "bad data", "reminder late",
)  # fmt: skip


class Finding(Struct, frozen=True):
    """One problem.

    Attributes:
        kind: The kind of an entity, if the problem has one.
        subject: The key of that entity, or the name of a schedule or a process.
        age: Seconds since the problem began, if that is known.
        quiet: Seconds since it has last occurred.
        count: How often it has occurred, or 0 for a lasting condition.
        has_ended: The reminder has returned since. It has succeeded, or has given up.
    """

    what: str
    node: str
    detail: str
    kind: str = ""
    subject: str = ""
    method: str = ""
    age: float | None = None
    quiet: float = 0.0
    count: int = 0
    has_ended: bool = False


def ranked(findings: Iterable[Finding]) -> list[Finding]:
    """Take turns among the sorts of problems, so that a hundred crashing keys don't hide one stuck key."""
    seen: Counter[tuple[str, str]] = Counter()
    ranks = []
    for finding in sorted(findings, key=_within_its_sort):
        seen[finding.what, finding.kind] += 1
        urgency = URGENCY.index(finding.what) if finding.what in URGENCY else len(URGENCY)
        ranks.append(((seen[finding.what, finding.kind], urgency), finding))
    return [finding for _, finding in sorted(ranks, key=lambda rank: rank[0])]


def _within_its_sort(finding: Finding) -> tuple[float, ...]:
    """What repeats or lasts comes first. Only the magnitude of a growing count matters, so that rows seldom swap."""
    is_past = finding.quiet > 60 and finding.what != "reminder fails"  # That may be in its backoff, or have given up.
    final_count = finding.count if finding.has_ended else inf
    return finding.count == 1, is_past, -finding.count.bit_length(), -final_count, -(finding.age or 0.0)


def problems_of(node: Node, metrics: Mapping[str, Metric]) -> list[dict[Atom, Any]]:
    found = [
        *_of_the_node(node, metrics),
        *_of_members(node),
        *_of_processes(node),
        *_of_entities(node),
        *_of_reminders(node),
    ]
    findings = ranked(found)[:MAX_PROBLEMS]
    cut = [structs.replace(finding, detail=detail_text(finding.detail, MAX_DETAIL)) for finding in findings]
    return [{Atom(name): value for name, value in structs.asdict(finding).items()} for finding in cut]


def _key_text(term: Any) -> str:
    return cut_name(readable(shown(term, MAX_COMPARED)), MAX_KEY)


def _of_the_node(node: Node, metrics: Mapping[str, Metric]) -> Iterator[Finding]:
    name = str(node.name)
    if not node.ready:
        yield from (Finding("unready", name, reason) for reason in node._unready_reasons())
    if (probe := node._services.find(PortProbe)) is not None and probe.fault is not None:
        yield Finding("closed port", name, probe.fault)
    if node._kernel.disk.is_full():
        yield Finding("disk fails", name, "its disk is full: free some space there, or enlarge it")
    for kind, store in node._service(EmbeddedStore).kinds.items():
        if store.repair.is_behind():
            yield Finding("behind", name, "it catches up with the other replicas", kind)
    for (kind,), rows in metrics[DAMAGED_ROWS.name].series.items():
        if rows:
            yield Finding("damaged", name, f"damaged rows on its disk that are not restored yet: {rows}", kind)


def _of_members(node: Node) -> Iterator[Finding]:
    """Heartbeats travel through other nodes, so a member can be alive although this node can't talk to it."""
    name = str(node.name)
    for peer in node._service(Membership).table:
        if not peer.is_member or peer.path is PathState.ANSWERS:
            continue
        subject = str(peer.name)
        quiet = node._kernel.now() - peer.lost_at
        is_recent = peer.lost_at > 0 and quiet <= KEEP_S  # Only another dial would show that the fault has passed.
        if peer.is_connected:
            yield Finding("unreachable", name, "it is connected, but doesn't answer", subject=subject)
        elif peer.was_killed:
            yield Finding("silent", name, "its port has closed without a stop notice, as after a kill", subject=subject)
        elif is_recent and peer.dial_failure not in (None, "busy"):
            why = node._kernel.connections.away(peer.name).removeprefix(f"{subject} is not reachable: ")
            yield Finding("unreachable", name, why, subject=subject, quiet=quiet)


def _of_processes(node: Node) -> Iterator[Finding]:
    name = str(node.name)
    now = node._kernel.now()
    for loss in node._service(Losses).recent():
        yield Finding(loss.what, name, loss.detail, subject=loss.subject, age=now - loss.since)
    for server in node._service(PoolsService).serving.servers():
        orphans = server.orphans
        if stuck := list(orphans.watch.stuck()):
            oldest, age = stuck[0]
            stack = stack_of(oldest)
            place = stack[-1].rpartition("/")[2]
            detail = f"waits at {place}; handlers without a caller: {len(stuck)}; mailbox: {server.process.queued}"
            yield Finding("stuck", name, detail, subject=orphans.subject, method=orphans.method_in(stack), age=age)
    for each in node._runtime.incidents.recent():
        age = now - each.since
        quiet = now - each.last
        yield Finding(each.what, name, each.detail, "", each.subject, each.method, age, quiet, each.count)


def _of_entities(node: Node) -> Iterator[Finding]:
    name, now = str(node.name), node._kernel.now()
    entities = node._service(EntitiesService)
    for absence in entities.unhosted.listed():
        yield Finding("no host", name, f"it {absence.text()}", absence.kind, age=now - absence.since)
    for kind, host in entities.hosts.items():
        for each in host.health.problems():
            count = 0 if each.what == "stuck" else each.count
            key, age, quiet = _key_text(each.key.term), now - each.since, now - each.last
            yield Finding(each.what, name, each.detail, kind, key, each.method, age, quiet, count, each.is_over)


def _of_reminders(node: Node) -> Iterator[Finding]:
    name, now = str(node.name), node._kernel.now()
    for each in node._service(RemindersService).runner.failures.listed():
        is_schedule = each.kind.startswith(SCHEDULE)
        what = "schedule fails" if is_schedule else "reminder fails"
        subject = each.kind.removeprefix(SCHEDULE) if is_schedule else each.title.removeprefix("the reminder ")
        subject = cut_name(readable(subject), MAX_KEY)
        age, quiet = now - each.since, now - each.last
        yield Finding(what, name, each.detail, "", subject, "", age, quiet, each.count, each.is_over)


async def work_of(node: Node, metrics: Mapping[str, Metric], kinds: list[str], pace: Pace) -> list[dict[Atom, Any]]:
    """The counts of each kind since the node's start, and its busiest keys with their messages a second."""
    calls: Counter[str] = Counter()
    errors: Counter[str] = Counter()
    rejected: Counter[str] = Counter()
    for (kind, _, outcome), count in metrics[CALLS.name].series.items():
        assert not isinstance(count, Distribution)
        calls[kind] += int(count)
        rejected[kind] += int(count) if outcome == "shed" else 0
        errors[kind] += 0 if outcome in ("ok", "refused") else int(count)  # A refusal is an answer of the program.
    kinds = [*kinds, *sorted((+errors).keys() - set(kinds))]  # A node also counts errors of kinds that it only calls.
    durations: dict[str, list[Distribution]] = {kind: [] for kind in kinds if len(kind) < 256}  # as an atom
    for (kind, _), distribution in metrics[CALL_DURATION.name].series.items():
        if kind in durations and isinstance(distribution, Distribution):
            durations[kind].append(distribution)
    hosts = node._service(EntitiesService).hosts
    busiest = {kind: await hosts[kind].busiest(pace) for kind in kinds if kind in hosts}
    return [
        {
            Atom("kind"): Atom(kind),
            Atom("calls"): calls[kind],
            Atom("errors"): errors[kind],
            Atom("rejected"): rejected[kind],
            Atom("seconds"): float(sum(each.total for each in some)),
            Atom("buckets"): [sum(each.buckets[at] for each in some) for at in range(len(CALL_DURATION.bounds) + 1)],
            Atom("busiest"): [(_key_text(key.term), rate) for key, rate in busiest.get(kind, ())],
            Atom("reminders"): _backlog_of(hosts[kind]) if kind in hosts else (0, 0, 0.0),
        }
        for kind, some in durations.items()
    ]


def _backlog_of(host: HostDriver) -> tuple[int, int, float]:
    """The running reminders, the due ones that wait, and the age of the oldest."""
    backlog = host.alarms.backlog()
    return len(host.reminders.running()), backlog.due, backlog.oldest_s


def services_of(node: Node) -> list[dict[Atom, Any]]:
    """The counts of this node's instances since its start."""
    registry = node._service(RegistryService)
    instances = []
    for label, name in registry.meters.names.items():
        service = registry.local(name)
        process = None if service is None else node._runtime.find(service.pid)
        if service is None or process is None or process.meter is None or process.meter.label != label:
            continue
        meter = process.meter
        calls = sum(meter.outcomes.values())
        instances.append(
            {
                Atom("name"): label,
                Atom("calls"): calls,
                Atom("errors"): calls - meter.outcomes["ok"] - meter.outcomes["refused"],
                Atom("rejected"): meter.outcomes["dropped"],
                Atom("seconds"): meter.durations.total,
                Atom("busy_seconds"): meter.busy_seconds(),
                Atom("buckets"): list(meter.durations.counts),
                Atom("mailbox"): process.queued,
                Atom("meta"): meta_text(service.meta),
                Atom("whole_meta"): whole_meta_text(service.meta),
            }
        )
    return nlargest(MAX_METERS, instances, key=itemgetter(Atom("calls")))


def meta_text(meta: Mapping[Any, Any]) -> str:
    """Atoms keep their form, because ``where`` tells them from texts."""
    return shown(meta, MAX_META) if meta else ""


def whole_meta_text(meta: Mapping[Any, Any]) -> str:
    if not meta:
        return ""
    limit = min(ITEMS_ROOM // min(len(meta), MAX_ITEMS), MAX_ITEM)
    items = [f"{shown(key, limit)}: {shown(value, limit)}" for key, value in islice(meta.items(), MAX_ITEMS)]
    if len(meta) > MAX_ITEMS:
        items.append(f"and {len(meta) - MAX_ITEMS:,} more")
    return f"{{{', '.join(items)}}}"
