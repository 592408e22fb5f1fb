"""Write the pages of results from the JSON files in ``results/``. A run that publishes its figures does so too."""

from __future__ import annotations

import argparse
import json
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from benchmarks.messages.plan import ROWS, TITLES, Target
from benchmarks.peers import plan as peers_plan
from benchmarks.streams import plan as streams_plan
from benchmarks.support import erlang_library
from benchmarks.support.figures import markdown, named, show, spread
from benchmarks.threads import plan as threads_plan
from benchmarks.widths import report as widths

RESULTS: Final = Path(__file__).resolve().parent / "results"
DURABLE_SYSTEMS: Final = {
    "ours": "barrel_p2p on three hosts",
    "baseline": "the baseline on three hosts",
    "postgres": "PostgreSQL with two standbys",
    "restate": "Restate on three nodes",
}
JOB_SYSTEMS: Final = {
    "one_host": "barrel_p2p on one host",
    "three_hosts": "barrel_p2p on three hosts",
    "baseline": "the baseline on three hosts",
    "celery": "Celery, and a Redis that flushes each write",
    "celery_memory": "Celery, and a Redis without a disk",
}
JOB_COSTS: Final = {
    "job": "a job whose reminder is due at once",
    "delayed": "a job whose reminder has a delay",
    "call": "the job's call and save, without a reminder",
    "function": "a reminder of `node.reminders` that does nothing",
}
JOB_TARGET: Final = 3.0  # the rate of three hosts, as a multiple of Celery's with flushes
LAYERS: Final = {"ours": "barrel_p2p", "redis": "channels_redis", "redis_pubsub": "channels_redis, Pub/Sub layer"}
BALANCERS: Final = {"pool": "barrel_p2p pool", "pids": "calls by pid", "grpc": "gRPC", "nats": "NATS queue group"}
POOL_TARGETS: Final = {"pids": 0.7, "grpc": 4.0, "nats": 2.5}  # the pool's rate, as a multiple of theirs
CARRIERS: Final = {"ours": "QUIC", "cubic": "inet_tcp with CUBIC", "bbr": "inet_tcp with BBR"}
CALLERS: Final = {"handlers": "barrel_p2p, web handlers", "process": "barrel_p2p, one process", "grpc": "gRPC"}
STORES: Final = {"embedded": "embedded", "postgres": "PostgreSQL", "pool": "asyncpg without entities"}
KEYS: Final = {"hot": "one key", "few": "200 keys", "new": "new keys"}
TABLE_SYSTEMS: Final = {
    "ours": "barrel_p2p",
    "baseline": "the baseline",
    **erlang_library.TITLES,
    "otp": "Mnesia and pg, unencrypted",
    "otp_delay": "Mnesia and pg, unencrypted and batched",
}
TABLE_WORKS: Final = {
    "put": "writes to a map",
    "put_on_all": "writes by all three nodes",
    "persistent_put": "writes to a persistent map",
    "put_object": "writes of dataclasses",
    "persistent_put_object": "writes of dataclasses to a persistent map",
    "load": "keys of a bulk load",
    "get": "reads",
    "first_get": "first reads of dataclasses",
    "register": "registrations",
    "lookup": "lookups",
    "broadcast": "broadcasts",
    "late_join": "names that a joining node copies",
}
TABLE_TARGETS: Final = {"put": 0.45, "load": 0.4, "get": 0.4, "register": 0.17}  # our rate, as a multiple of OTP's
PACKERS: Final = {"ours": "barrel_p2p", "pickle": "pickle", "msgspec": "msgspec", "grpc": "gRPC", "otp": "OTP over TLS"}
#: Our CPU time at most, as a multiple of pickle's.
PAYLOAD_TARGETS: Final = {
    "1,000 TypedDicts": 2.0,
    "1,000 flat dataclasses": 1.5,
    "200 nested dataclasses": 2.0,
    "1,000 orders as dataclasses": 2.2,
    "1,000 orders as Structs": 2.2,
    "1,000 orders as pydantic models": 3.0,
    "32 vectors in Structs": 2.2,
    "32 vectors in pydantic models": 3.0,
    "1,000 documents, through an entity on the same node": 2.2,
}
ARRAY_SYSTEMS: Final = {"ours": "barrel_p2p", "grpc": "gRPC with TLS", "zmq": "pyzmq, unencrypted"}
#: The CPU time of gRPC at least, as a multiple of ours.
ARRAY_TARGETS: Final = {
    "an image of 600 kB": 1.7,
    "a batch of 19 MB": 2.3,
    "a dataclass of arrays, 6.6 MB": 1.3,
    "32 lists of 1,536 floats": 1.4,
    "each of 300 images at once": 1.5,
}

Document = dict[str, Any]


def write() -> None:
    (RESULTS / "README.md").write_text(text())
    (RESULTS / "payloads.md").write_text(payloads_text())
    (RESULTS / "peers.md").write_text(peers_text())
    if (RESULTS / "widths.json").exists():
        (RESULTS / "widths.md").write_text(widths_text())


def widths_text(results: Path = RESULTS) -> str:
    document = json.loads((results / "widths.json").read_text())
    parts = [
        "# Other operations",
        "This page is a part of the [results](README.md), which also have its [conditions](README.md#conditions).",
        "A figure is the CPU time of one operation on all nodes together, unless it says otherwise. "
        "A ratio above 1 means that the reference is faster. See the [method](../README.md#other-operations).",
        _version([document]),
        widths.tables(document),
        "## Targets",
        widths.targets(document),
    ]
    return "\n\n".join(parts) + "\n"


def payloads_text(results: Path = RESULTS) -> str:
    document = json.loads((results / "payloads.json").read_text())
    parts = [
        "# Records and arrays",
        "This page is a part of the [results](README.md), which also have its [conditions](README.md#conditions).",
        _version([document]),
        payloads(document),
    ]
    return "\n\n".join(parts) + "\n"


def peers_text(results: Path = RESULTS) -> str:
    document = json.loads((results / "peers.json").read_text())
    parts = [
        "# Speed beside other libraries",
        "This page measures barrel_p2p beside four libraries that also connect Python programs without a broker. "
        "The [comparison](../../docs/overview/what-it-is.md#comparison) says what each is for.",
        "`make bench-peers` writes this page. A figure is a median, with its minimum and maximum. "
        "A client and a server share one machine, and `benchmarks/README.md` has each library's settings.",
        "## Calls and messages",
        peers(document),
        "Large messages are faster on loopback than between machines. "
        "Pulsing has at most six requests in flight, because 50 exhaust its connection pool.",
        "## Failure detection",
        detection(document),
        "All systems have their default timeouts.",
        *_gaps(document),
        "## Conditions",
        *_conditions([document]),
    ]
    return "\n\n".join(parts) + "\n"


def text(results: Path = RESULTS) -> str:
    sections = {
        "hosts": ("Messages between hosts", messages),
        "round_trip": ("The least favourable round trip between hosts", messages),
        "jumbo": ("Large messages with jumbo frames", messages),
        "loopback": ("Messages on loopback", messages),
        "streams": ("Byte streams and forwarded ports", streams),
        "pool": ("Pools", pool),
        "failover": ("The failover of a pool", failover),
        "payloads": ("Records and arrays", lambda _: "These figures have [their own page](payloads.md)."),
        "tables": ("Maps, the registry and broadcasts", tables),
        "paths": ("Slow and lossy paths", paths),
        "short_call": ("A short call beside uploads", short_call),
        "durable": ("Durable calls", durable),
        "jobs": ("Background jobs", jobs),
        "load": ("Overload", overload),
        "group_send": ("Django Channels", group_send),
        "threads": ("Threads without the GIL", threads),
        "widths": ("Other operations", lambda _: "These figures have [their own page](widths.md)."),
        "idle": ("An idle node", idle),
        "idle_pair": ("An idle pair of real nodes", idle_pair),
    }
    parts = [
        "# Results",
        "Between hosts, barrel_p2p is faster than the Erlang library and than OTP over TLS, at calls and at messages. "
        "It is faster than gRPC and NATS at calls to a pool. Unencrypted OTP is faster at round trips, large messages, "
        "map writes and registrations. "
        "Unencrypted pyzmq needs less CPU time for arrays, and msgspec needs less for records.",
        "`python -m benchmarks page` writes this page from the JSON files beside it. "
        "A figure with a range is a median, with its minimum and maximum. "
        "All programs share one machine. See the [method](../README.md) and the [conditions](#conditions).",
        "Another page has the figures [beside zenoh, Pulsing, casty and xoscar](peers.md).",
    ]
    all_runs: list[Document] = []
    for name, (title, table) in sections.items():
        path = results / f"{name}.json"
        if not path.exists():
            continue
        document = json.loads(path.read_text())
        runs = _runs_of_overload(document) if name == "load" else [document]
        parts += [f"## {title}", _version(runs), table(document)]
        for run in runs:
            parts += _gaps(run)
        all_runs += runs
    parts += ["## Conditions", *_conditions(all_runs)]
    return "\n\n".join(parts) + "\n"


def messages(document: Document) -> str:
    titles = {name: f"{row.about} ({row.unit})" for name, row in ROWS.items()}
    return _by_system(document["network"], document["rows"], "work", titles, TITLES)


def message_targets(document: Document, targets: tuple[Target, ...]) -> str:
    medians = _medians(document)
    verdicts = [
        (ROWS[target.row].about, TITLES[target.system], target.text(), target.verdict(medians))
        for target in targets
        if (target.row, target.system) in medians
    ]
    return markdown(["workload", "system", "target", "result"], verdicts)


def peers(document: Document) -> str:
    systems = peers_plan.SYSTEMS
    headings = {name: f"{system.title} ({system.encryption})" for name, system in systems.items()}
    return _by_system("on loopback", document["rows"], "work", peers_plan.ROWS, headings)


def detection(document: Document) -> str:
    def delay(row: Document) -> str:
        missed = f"none within {document['limit_s']:g} s"
        if "median" not in row:
            return missed
        return f"{spread(row)}; {missed} in {row['missed']} of {document['runs']}" if row["missed"] else spread(row)

    lines: dict[str, dict[str, str]] = {}
    for row in document["detection"]:
        title = f"{peers_plan.SYSTEMS[row['system']].title}: {row['report']}"
        lines.setdefault(title, {})[row["failure"]] = delay(row)
    headings = ["seconds until a client reports its server", *peers_plan.FAILURES]
    return markdown(headings, [[title, *map(cells.__getitem__, peers_plan.FAILURES)] for title, cells in lines.items()])


def pool(document: Document) -> str:
    titles = {row["callers"]: f"{row['callers']} at a time" for row in document["rows"]}
    tables = [_by_system("calls per second", document["rows"], "callers", titles, BALANCERS)]
    if "load" in document:
        tables.append(_pool_load(document["load"]))
    return "\n\n".join(tables)


def pool_targets(document: Document) -> str:
    medians = {(row["callers"], row["system"]): row["median"] for row in document["rows"]}
    verdicts = []
    for (callers, system), median in medians.items():
        if system in POOL_TARGETS:
            ratio = medians[callers, "pool"] / median
            verdicts.append([f"{callers} at a time", BALANCERS[system], *_verdict(ratio, POOL_TARGETS[system])])
    return markdown(["calls", "the pool beside", "target ratio", "result"], verdicts)


def failover(document: Document) -> str:
    names = BALANCERS | {"grpc tuned": "gRPC with keep-alive", "nats tuned": "NATS with keep-alive"}
    trials: dict[str, dict[str, Document]] = {}
    for row in document["rows"]:
        trials.setdefault(f"{row['fault']}, calls of {1000 * row['call_s']:,g} ms", {})[row["system"]] = row

    def cell(row: Document) -> str:
        goes_on = row["last_s"] > 0.9 * document["seconds"]
        return f"{row['failed']} (still failing)" if goes_on else f"{row['failed']} ({row['last_s']:g} s)"

    def verdict(rows: dict[str, Document]) -> str:
        rivals = [row["failed"] for system, row in rows.items() if system != "pool"]
        return "-" if not rivals else "met" if rows["pool"]["failed"] <= min(rivals) / 2 else "MISSED"

    systems = dict.fromkeys(row["system"] for row in document["rows"])
    lines = [[title, *map(cell, rows.values()), verdict(rows)] for title, rows in trials.items()]
    watching = document["watching"]
    parts = [
        f"One of three workers fails under 50 calls per second, which go on for {document['seconds']:g} s. "
        "Each cell has the failed calls, and how long after the fault the last of them began. "
        "The target is half the failed calls of the best rival. With calls of 2 s, about 33 are open at the worker "
        "when it fails, and each system loses those.",
        markdown(["the worker is", *(names[each] for each in systems), "target"], lines),
        f"A caller with long calls open to {watching['nodes']} nodes spends {watching['cpu_percent']:.1f} % of a core "
        f"on watching them. It then retries the call of a frozen node within {watching['longest_retry_s']:.1f} s.",
    ]
    return "\n\n".join(parts)


def _medians(document: Document, figure: str | None = None) -> dict[tuple[str, str], float]:
    """The medians by work and system. A document with several figures needs the name of one."""
    rows = [row for row in document["rows"] if figure is None or row["figure"] == figure]
    return {(row["work"], row["system"]): row["median"] for row in rows}


def _verdict(ratio: float, target: float) -> tuple[str, str]:
    return f"{target:g}", f"{ratio:.2f}, {'met' if ratio >= target else 'MISSED'}"


def _pool_load(rows: list[Document]) -> str:
    names = BALANCERS | {"grpc limited": "gRPC with a limit", "nats limited": "NATS with a limit"}
    titles = {
        "goodput": "goodput at three times the capacity, in %",
        "p99": "p99 with 20 callers at 80 % load, in ms",
    }
    values = {(row["figure"], row["system"]): row["value"] for row in rows}
    systems = dict.fromkeys(row["system"] for row in rows)
    lines = [[title, *(show(values[figure, each]) for each in systems)] for figure, title in titles.items()]
    return markdown(["jobs of 100 ms", *(names[each] for each in systems)], lines)


def payloads(document: Document) -> str:
    def of_figure(corner: str, figure: str, run: Document = document) -> str:
        rows = [row for row in run["rows"] if row["figure"] == figure]
        return _by_system(corner, rows, "work", {row["work"]: row["work"] for row in rows}, PACKERS)

    parts = [
        "A call returns its argument. An order has a UUID, a datetime, a Decimal, an enum and three plain fields. "
        "A vector has 1,536 floats. pickle and msgspec send their bytes by the same route. gRPC doesn't encrypt.",
        of_figure("CPU time of both sides, in ms", "payload_ms"),
        _sizes_and_stalls([row for row in document["rows"] if "kb" in row and row["route"] is None]),
        of_figure("CPU time with 50 callers, in µs", "operation_us"),
    ]
    if any(row["figure"] == "link_ms" for row in document["rows"]):
        parts.append(of_figure("time of a call over a link of 100 Mbit/s, in ms", "link_ms"))
    if newest := document.get("newest"):
        parts.append(of_figure(f"on Python {newest['python']}: CPU time of both sides, in ms", "payload_ms", newest))
        parts.append(
            of_figure(f"on Python {newest['python']}: CPU time with 50 callers, in µs", "operation_us", newest)
        )
    if "array_network" in document:
        parts += _arrays(document)
    return "\n\n".join(parts)


def _arrays(document: Document) -> list[str]:
    def of_figure(corner: str, figure: str) -> str:
        rows = [row for row in document["rows"] if row["figure"] == figure]
        return _by_system(corner, rows, "work", {work: work for work in ARRAY_TARGETS}, ARRAY_SYSTEMS)

    return [
        f"The data of models travels one way in a call of a pool, {document['array_network']}. "
        "A new process pays page faults for large buffers, and gRPC has more of them. "
        "A warm process has once freed 31 MiB, so glibc keeps its memory.",
        of_figure("new processes: CPU time of both sides, in ms", "array_ms"),
        of_figure("warm processes: CPU time of both sides, in ms", "warm_array_ms"),
    ]


def array_targets(document: Document) -> str:
    medians = _medians(document, "array_ms")
    verdicts = [
        [work, *_verdict(medians[work, "grpc"] / medians[work, "ours"], target)]
        for work, target in ARRAY_TARGETS.items()
        if (work, "grpc") in medians
    ]
    return markdown(["CPU time of gRPC beside ours", "target ratio", "result"], verdicts)


def _sizes_and_stalls(rows: list[Document]) -> str:
    cells = {(row["work"], row["system"]): f"{show(row['kb'])} kB, {show(row['stall_ms'])} ms" for row in rows}
    works = dict.fromkeys(row["work"] for row in rows)
    systems = dict.fromkeys(row["system"] for row in rows)
    lines = [[work, *(cells.get((work, system), "") for system in systems)] for work in works]
    return markdown(["size of the request, and longest stall of a loop", *(PACKERS[each] for each in systems)], lines)


def payload_targets(document: Document) -> str:
    medians = _medians(document, "payload_ms")
    verdicts = []
    for work in (work for work, system in medians if system == "ours"):
        # The target of a payload holds on each route.
        target = PAYLOAD_TARGETS.get(work) or PAYLOAD_TARGETS.get(work.partition(", through")[0])
        if target is not None:
            ratio = medians[work, "ours"] / medians[work, "pickle"]
            verdicts.append([work, f"{target:g}", f"{ratio:.2f}, {'met' if ratio <= target else 'MISSED'}"])
    return markdown(["CPU time beside pickle", "highest ratio", "result"], verdicts)


def tables(document: Document) -> str:
    def of_figure(corner: str, figure: str) -> str:
        rows = [row for row in document["rows"] if row["figure"] == figure]
        return _by_system(corner, rows, "work", TABLE_WORKS, TABLE_SYSTEMS)

    others = {
        "latency_us": "a lone write reaches a subscriber, in µs",
        "join_s": f"a node joins {document['names']:,} names, in seconds",
        "bytes": "its memory for each name, in bytes",
    }
    parts = [
        of_figure(f"per second, {document['network']}", "rate"),
        of_figure("CPU time of each, in µs", "cpu_us"),
        _by_system("other figures", document["rows"], "figure", others, TABLE_SYSTEMS),
        "These tables don't aim to beat Mnesia and `pg`. A bare model in Python, without limits, a broadcast tree or "
        "anti-entropy, only equals them. So the work on speed stops at [lower targets]"
        "(../README.md#the-gain-of-bytes-columns-and-bundles), which also compare 0.15.0 with 0.14.0.",
    ]
    return "\n\n".join(parts)


def table_targets(document: Document) -> str:
    rates = _medians(document, "rate")
    verdicts = [
        [TABLE_WORKS[work], *_verdict(rates[work, "ours"] / max(rates[work, "otp"], rates[work, "otp_delay"]), target)]
        for work, target in TABLE_TARGETS.items()
        if (work, "otp") in rates
    ]
    return markdown(["beside Mnesia and pg", "target ratio", "result"], verdicts)


def paths(document: Document) -> str:
    titles = {row["work"]: row["work"] for row in document["rows"]}
    return _by_system("rate, round trip and loss of the path", document["rows"], "work", titles, CARRIERS)


def short_call(document: Document) -> str:
    titles = {row["work"]: row["work"] for row in document["rows"]}
    return _by_system("rate and round trip of the path", document["rows"], "work", titles, CALLERS)


def durable(document: Document) -> str:
    titles = {row["work"]: row["work"] for row in document["rows"]}
    table = _by_system("calls per second", document["rows"], "work", titles, DURABLE_SYSTEMS)
    return (
        f"{table}\n\nEach key has 1,000 bytes, and each save waits for two flushed copies. All run on loopback. "
        "PostgreSQL runs one statement without an application server. Restate also journals each call."
    )


def jobs(document: Document) -> str:
    of_jobs = [row for row in document["rows"] if row["work"] == "job"]
    figures = {"rate": "jobs per second", "cpu_us": "CPU time of all programs for each job, in µs"}
    costs = [row for row in document["rows"] if row["figure"] == "cpu_us"]
    compared = {row["system"]: JOB_SYSTEMS[row["system"]] for row in costs if row["work"] != "job"}
    about = "A trivial job stores its result. Three hosts flush each write on two disks, and Redis has one."
    if workers := document["workers"]:
        about += f" Celery was fastest with {workers['celery']}, and without a disk with {workers['celery_memory']}."
    parts = [
        _by_system(f"{document['jobs']:,} jobs", of_jobs, "figure", figures, JOB_SYSTEMS),
        about,
        _by_system("CPU time of all programs, in µs", costs, "work", JOB_COSTS, compared),
    ]
    return "\n\n".join(parts)


def job_targets(document: Document) -> str:
    rates = _medians(document, "rate")
    verdicts = []
    if ("job", "celery") in rates:
        ratio = rates["job", "three_hosts"] / rates["job", "celery"]
        verdicts.append([JOB_SYSTEMS["celery"], *_verdict(ratio, JOB_TARGET)])
    return markdown(["three hosts beside", "target ratio", "result"], verdicts)


def overload(document: Document) -> str:
    headings = ["store", "keys", "calling nodes", "capacity, calls per second", "failed calls below the capacity"]
    headings += ["load of the rush, times the capacity before it", "goodput in the rush"]
    lines = []
    for name, part in document.items():
        store, keys, nodes = name.split("-")
        light, rush = part["rows"]
        figures = [show(part["capacity_s"]), str(light["failed"]), f"{rush['offered']:.1f}", f"{rush['goodput']:.0%}"]
        lines.append([STORES[store], KEYS[keys], nodes, *figures])
    about = (
        "Goodput is the rate of successful calls, as a share of the capacity. "
        "The capacity is the best rate at any load, so it can be higher than the one measured before the rush. "
        "Hosts and database share one core."
    )
    return f"{markdown(headings, lines)}\n\n{about}"


def _runs_of_overload(document: Document) -> list[Document]:
    """Each row can have a run of its own. Without its name, equal conditions are printed once."""
    return [run | {"command": run["command"].replace(f"--only {name}", "--only ROW")} for name, run in document.items()]


def group_send(document: Document) -> str:
    titles = {row["channels"]: f"to a group of {row['channels']} channels" for row in document["rows"]}
    return _by_system("messages per second", document["rows"], "channels", titles, LAYERS)


def streams(document: Document) -> str:
    medians = _medians(document)
    parts = [f"Measured {document['network']}."]
    verdicts = []
    for table in streams_plan.TABLES:
        parts.append(_by_system(table.title, document["rows"], "work", table.rows, table.systems))
        ours, rival = table.systems
        for work, limit in table.limits.items():
            if (work, rival) in medians:
                ratio = medians[work, ours] / medians[work, rival]
                target = f"at most {limit:g} × {table.systems[rival]}"
                result = f"{ratio:.2f}, {'met' if ratio <= limit else 'MISSED'}"
                verdicts.append([f"{table.title}: {table.rows[work]}", target, result])
    return "\n\n".join([*parts, markdown(["time", "target", "result"], verdicts)])


def threads(document: Document) -> str:
    headings = {name: side.title for name, side in threads_plan.SIDES.items()}
    table = _by_system("two jobs at a time", document["rows"], "work", threads_plan.ROWS, headings)
    build = "Python {python} and barrel_p2p {barrel_p2p}"
    with_gil = build.format_map(document["builds"]["gil"])
    without_gil = build.format_map(document["builds"]["no_gil"])
    about = (
        f"With the GIL: {with_gil}. Without the GIL: {without_gil}. "
        "Plain calls run without any job, and their CPU time is that of both sides."
    )
    return f"{table}\n\n{about}"


def thread_targets(document: Document) -> str:
    medians = _medians(document)

    def verdict(work: str, bound: str, is_met: Callable[[float], bool]) -> list[str]:
        ratio = medians[work, "no_gil"] / medians[work, "gil"]
        return [threads_plan.ROWS[work], bound, f"{ratio:.3g}, {'met' if is_met(ratio) else 'MISSED'}"]

    least, most = threads_plan.MIN_JOB_RATIO, threads_plan.MAX_QUICK_CALL_RATIO
    verdicts = [
        verdict("long_jobs_s", f"at least {least:g}", lambda ratio: ratio >= least),
        verdict("long_quick_p50_ms", f"below {most:g}", lambda ratio: ratio < most),
    ]
    return markdown(["threads without the GIL beside threads with it", "target ratio", "result"], verdicts)


def idle(document: Document) -> str:
    columns = {
        "nodes": "nodes",
        "connections": "connections, median",
        "messages_s": "messages per second",
        "kb_s": "traffic, kB/s",
        "heartbeats_kb_s": "of which heartbeats",
        "cpu_percent": "CPU time, % of a core",
    }
    lines = [[show(row[column]) for column in columns] for row in document["rows"]]
    about = (
        "Each figure is for one simulated node, shortly after all have joined at once. The nodes take free ports, so "
        "some early dials fail for lack of an address, and the overlay shuffles faster for 30 s. "
        "The figures don't include QUIC, system calls or garbage collection."
    )
    return f"{markdown(list(columns.values()), lines)}\n\n{about}"


def idle_pair(document: Document) -> str:
    lines = [[row["version"], spread(row)] for row in document["rows"]]
    return markdown(["version", "CPU time of both nodes, ms per second"], lines)


def _by_system(
    corner: str, rows: list[Document], field: str, titles: Mapping[Any, str], systems: dict[str, str]
) -> str:
    """A line for each measured value of ``field``, and a column for each measured system."""
    figures = {(row[field], row["system"]): row for row in rows}
    columns = [system for system in systems if any((name, system) in figures for name in titles)]
    lines = [[title, *(spread(figures.get((name, system))) for system in columns)] for name, title in titles.items()]
    return markdown([corner, *(systems[system] for system in columns)], [line for line in lines if any(line[1:])])


def _version(runs: list[Document]) -> str:
    versions = dict.fromkeys(run["versions"].get("barrel_p2p", f"at commit {run['commit']}") for run in runs)
    return f"Version: {', '.join(versions)}."


def _gaps(run: Document) -> list[str]:
    left_out = [f"Left out: {system}: {why}" for system, why in run.get("left_out", {}).items()]
    failures = [f"FAILED: {failure.splitlines()[0]}" for failure in dict.fromkeys(run.get("failures", []))]
    return left_out + failures


def _conditions(runs: list[Document]) -> list[str]:
    """Each machine, with a table of its runs."""
    by_machine: dict[str, list[Document]] = {}
    for run in runs:
        machine = "{cpu}, {cores} cores, {memory_gib} GiB, {kernel}:".format_map(run["machine"])
        by_machine.setdefault(machine, []).append(run)
    return [f"{machine}\n\n{_table_of_runs(its_runs)}" for machine, its_runs in by_machine.items()]


def _table_of_runs(runs: list[Document]) -> str:
    """A command that has written several tables gets one line."""
    software: dict[tuple[str, str], dict[str, str]] = {}
    for run in runs:
        versions = software.setdefault((run["command"], run["commit"]), {})
        versions |= {name: version for name, version in run["versions"].items() if not name.startswith("ours_plain")}
        if "file_system" in run:
            versions["file system"] = run["file_system"]
    lines = [[f"`{command}`", commit, named(versions)] for (command, commit), versions in software.items()]
    return markdown(["command", "commit", "software"], lines)


if __name__ == "__main__":
    argparse.ArgumentParser(description=__doc__).parse_args()
    write()
