"""Saves of entities on three hosts, beside a bare conditional UPDATE in PostgreSQL; and what many saved keys cost.

    python benchmarks/saves.py [--only speed,calls,failover,embedded,postgres] [--runs 5] [--seconds 1] [--keys 20000]

Each part has its own entry in the results, so it can run alone. README.md says what is counted.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final

sys.path.insert(0, str(Path(__file__).parent.parent / "tests"))

import asyncpg

import event_loop
import savers
from barrel_p2p._native import PGO
from barrel_p2p.disk.database import Database
from child import Child
from harness.net.switch import Switch
from harness.net.wire import why_no_namespaces
from harness.storage.postgres import Postgres, programs
from harness.waiting import block_until
from publishing import Record, has_defaults
from report import rounded, show
from savers import KEYS, POOLS

STORES: Final = ("embedded", "postgres")
PARTS: Final = ("speed", "calls", "failover", *STORES)
HOSTS: Final = 3
DATABASE: Final = HOSTS + 1  # its machine, after that of the fourth host
LIMIT_S: Final = 1800.0  # for any one step
IDLE_S: Final = 0.5  # the ``idle_timeout`` beside many keys
SETTINGS: Final = {  # PostgreSQL's own defaults, some of which the tests lower
    "fsync": "on",
    "synchronous_commit": "on",
    "shared_buffers": "128MB",
    "min_wal_size": "80MB",
    "max_wal_size": "1GB",
}

Rows = dict[str, Any]


class Site:
    """The machines, the database and the programs of one part. They end with ``stack``."""

    def __init__(self, stack: contextlib.ExitStack, parent: Path) -> None:
        self._stack = stack
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="saves-", dir=parent)))
        self.directory.chmod(0o755)  # for the user of the database
        self.hosts: list[Child] = []
        self.has_namespaces = why_no_namespaces() is None
        self._machines: list[tuple[str, Sequence[str]]] = [("127.0.0.1", ())] * (DATABASE + 1)
        if self.has_namespaces:
            self._machines = [(host.address, host.inside) for host in stack.enter_context(Switch(DATABASE + 1)).hosts]

    def start_database(self) -> Postgres:
        address, inside = self._machines[DATABASE]
        return self._stack.enter_context(Postgres(address, inside=inside, parent=self.directory, settings=SETTINGS))

    def start(self, number: int, *arguments: str) -> Child:
        """Start a program on a machine."""
        child = Child(arguments[0], [*self._machines[number][1], sys.executable, savers.__file__, *arguments])
        self._stack.callback(child.stop)
        child.wait_ready(LIMIT_S)
        return child

    def start_node(self) -> Child:
        number = len(self.hosts)
        machine = min(number, HOSTS)  # All further nodes share the fourth machine.
        options = {
            "name": f"host{number}@{self._machines[machine][0]}",
            "cookie": "bench",
            "contact_nodes": [f"host0@{self._machines[0][0]}"],
            "data_dir": str(self.directory / f"host{number}"),
            "discovery_dir": str(self.directory / "discovery"),
        }
        self.hosts.append(self.start(machine, "host", json.dumps(options)))
        return self.hosts[-1]

    def start_hosts(self, stores: dict[str, str | None], idle_timeout: float) -> None:
        for _ in range(HOSTS):
            ask(self.start_node(), "host", stores, idle_timeout)
        for kind in stores:
            self.settle(kind)

    def settle(self, kind: str) -> None:
        """Wait until all hosts are ready and own keys, and no entity runs."""
        for host in self.hosts:
            block_until(lambda: ask(host, "status", kind) == [1, len(self.hosts), 0], LIMIT_S)  # noqa: B023


def ask(child: Child, *command: Any) -> list[float]:
    return child.ask(json.dumps(command), LIMIT_S)


# --- speed ------------------------------------------------------------------------------------------------------------


def speed(site: Site, runs: int, seconds: float) -> Rows:
    database = site.start_database()
    site.start_hosts({"embedded": None, "postgres": database.new_database()}, LIMIT_S)
    rival = site.start(0, "rival", database.new_database())
    systems: list[tuple[str, Child, str | int]] = [(store, site.hosts[0], store) for store in STORES]
    systems += [(f"update_pool_{size}", rival, size) for size in POOLS]
    for _, program, which in systems:
        ask(program, "save", which, KEYS, seconds)
    pids = [int(pid) for pid in database.sql("SELECT pid FROM pg_stat_activity").split()]
    pids += [program.pid for program in (*site.hosts, rival)]

    samples: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for run in range(runs):
        first = run % len(systems)
        for callers, duration in ((KEYS, seconds), (1, seconds / 2)):
            for system, program, which in systems[first:] + systems[:first]:
                before = cpu_seconds(pids)
                saves, took, median, slow = ask(program, "save", which, callers, duration)
                cpu = sum(now - before[pid] for pid, now in cpu_seconds(pids).items())
                figures = {"saves_s": saves / took, "cpu_us": 1e6 * cpu / saves}
                for name, figure in {**figures, "p50_ms": 1000 * median, "p99_ms": 1000 * slow}.items():
                    samples[f"keys_{callers}_{name}"][system].append(figure)
        for system, program, which in systems[first:] + systems[:first]:
            reads, took, *_ = ask(program, "read", which, KEYS, seconds)
            samples[f"keys_{KEYS}_reads_s"][system].append(reads / took)
    return {row: beside_rival(figures, more_is_better=row.endswith("_s")) for row, figures in samples.items()}


def calls(site: Site, runs: int, seconds: float) -> Rows:
    """What it costs to start an entity, and to call one. The ``baseline`` has running entities, or plain servers."""
    site.start_hosts({"embedded": None, "postgres": site.start_database().new_database()}, LIMIT_S)
    for host in site.hosts:
        ask(host, "offer_echoes")
    site.settle(savers.Echo.kind)
    caller = site.hosts[0]
    commands = {
        f"first_calls_{store}_s": {"entities": ("save_new", store), "baseline": ("save", store)} for store in STORES
    }
    commands["typed_calls_s"] = {"entities": ("echo", True), "baseline": ("echo", False)}
    samples: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for row, systems in reversed(commands.items()):
        for run in range(1 + runs):  # The first one warms up.
            for system, command in systems.items():
                answers, took, *_ = ask(caller, *command, KEYS, seconds)
                samples[row][system] += [answers / took] if run else []
    return {row: beside_rival(samples[row], more_is_better=True) for row in commands}


def failover(directory: Path, runs: int) -> Rows:
    """Each run has new hosts and a new database."""
    pauses: dict[str, list[float]] = {"embedded": [], "pool": []}
    for _ in range(runs):
        for system, found in pauses.items():
            with contextlib.ExitStack() as stack:
                site = Site(stack, directory)
                if system == "pool":
                    database = site.start_database()
                    caller = site.start(0, "pooled", database.new_database())
                else:
                    site.start_hosts({"embedded": None}, LIMIT_S)
                    caller = site.start_node()
                ask(caller, "begin")
                time.sleep(0.5)
                if system == "pool":
                    database.kill()
                    database.start()
                else:
                    os.kill(site.hosts[1].pid, signal.SIGKILL)
                time.sleep(0.5)
                found += ask(caller, "end")
                for program in {caller, *site.hosts}:
                    os.kill(program.pid, signal.SIGKILL)  # a graceful stop would only take time
    return {"pause_s": beside_rival(pauses, more_is_better=False)}


def cpu_seconds(pids: Sequence[int]) -> dict[int, float]:
    """Of those processes that still run, as in ``Child.cpu_seconds``."""
    seconds = {}
    for pid in pids:
        with contextlib.suppress(OSError):
            seconds[pid] = time.clock_gettime((~pid << 3) | 2)
    return seconds


def beside_rival(samples: dict[str, list[float]], *, more_is_better: bool) -> Rows:
    """The ratio is to the better of the rival's pools."""
    medians = {system: statistics.median(values) for system, values in samples.items()}
    rivals = [median for system, median in medians.items() if system not in (*STORES, "entities")]
    best = max(rivals) if more_is_better else min(rivals)
    return {
        system: {
            "median": rounded(medians[system]),
            "min": rounded(min(values)),
            "max": rounded(max(values)),
            "ratio": rounded(medians[system] / best),
        }
        for system, values in samples.items()
    }


def speed_lines(rows: Rows) -> Iterator[str]:
    for row, systems in rows.items():
        for system, figure in systems.items():
            spread = f"({show(figure['min'])} to {show(figure['max'])})"
            yield f"{row:24}{system:16}{show(figure['median']):>8} {spread:22}{figure['ratio']:6.2f}x"


# --- many keys --------------------------------------------------------------------------------------------------------


def many_keys(site: Site, store: str, counts: Sequence[int]) -> Rows:
    """Each row has a figure, or one for each host."""
    database = site.start_database() if store == "postgres" else None
    stores = {store: None if database is None else database.new_schema()}
    site.start_hosts(stores, IDLE_S)

    def disk_bytes() -> list[int]:
        if database is None:
            return [allocated(site.directory / f"host{number}") for number in range(len(site.hosts))]
        return [int(database.sql("SELECT pg_total_relation_size(oid) FROM pg_class WHERE relname = 'barrel_entities'"))]

    rows: dict[str, list[float]] = {}
    for saved, count in zip([0, *counts], counts, strict=False):
        began, cpu = time.perf_counter(), sum(host.cpu_seconds() for host in site.hosts)
        ask(site.hosts[0], "fill", store, saved, count)
        rows[f"keys_{count}_first_saves_s"] = [(count - saved) / (time.perf_counter() - began)]
        site.settle(store)
        cpu = sum(host.cpu_seconds() for host in site.hosts) - cpu
        rows[f"keys_{count}_hosts_cpu_us"] = [1e6 * cpu / (count - saved)]
        rows[f"keys_{count}_memory_mb"] = [resident(host.pid) / 1e6 for host in site.hosts]
        rows[f"keys_{count}_copy_bytes"] = [size / count for size in disk_bytes()]
    few, many = rows[f"keys_{counts[0]}_memory_mb"], rows[f"keys_{counts[-1]}_memory_mb"]
    rows["memory_ratio"] = [after / before for before, after in zip(few, many, strict=True)]

    newcomer = site.start_node()
    for host in site.hosts:
        ask(host, "watch")
    rows["join_ready_s"] = ask(newcomer, "host", stores, IDLE_S)
    rows["join_stall_ms"] = [1000 * ask(host, "stall")[0] for host in site.hosts]
    rows["join_memory_mb"] = [resident(host.pid) / 1e6 for host in site.hosts]
    rows["join_copy_bytes"] = [size / counts[-1] for size in disk_bytes()]
    return {row: [rounded(figure) for figure in figures] for row, figures in rows.items()}


def resident(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def allocated(directory: Path) -> int:
    return sum(512 * path.stat().st_blocks for path in directory.rglob("*"))


def many_keys_lines(rows: Rows) -> Iterator[str]:
    for row, figures in rows.items():
        yield f"{row:28}" + "".join(f"{show(figure):>9}" for figure in figures)


# --- the program ------------------------------------------------------------------------------------------------------


def measure(part: str, given: argparse.Namespace) -> dict[str, Any]:
    conditions = {
        "file_system": file_system(given.directory),
        "versions": {
            "loop": event_loop.name(),
            "extension": "optimized" if PGO else "not optimized",
            "sqlite": Database(None).execute("SELECT sqlite_version()")[0][0],
            "asyncpg": asyncpg.__version__,
            "postgres": output(str(programs() / "postgres"), "--version"),
        },
    }
    with contextlib.ExitStack() as stack:
        site = Site(stack, given.directory)
        conditions["network"] = "namespaces" if site.has_namespaces else "loopback"
        if part == "failover":
            return {**conditions, "runs": given.runs, "rows": failover(given.directory, given.runs)}
        if part in ("speed", "calls"):
            conditions |= {"runs": given.runs, "seconds": given.seconds}
            return {**conditions, "rows": (speed if part == "speed" else calls)(site, given.runs, given.seconds)}
        return {**conditions, "rows": many_keys(site, part, given.keys)}


def file_system(directory: Path) -> str:
    return output("df", "--output=fstype", str(directory)).split()[-1]


def output(*command: str) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


def options() -> argparse.Namespace:
    def counts(text: str) -> list[int]:
        return sorted({int(word) for word in text.split(",")})

    parser = argparse.ArgumentParser(description="Measures the saves of entities.")
    parser.add_argument("--only", default=",".join(PARTS), help="the parts to run (default: %(default)s)")
    parser.add_argument("--runs", type=int, default=5, help="turns of each system in `speed`, `calls` and `failover`")
    parser.add_argument("--seconds", type=float, default=1.0, help="of a turn")
    parser.add_argument("--keys", type=counts, default=[20_000, 200_000], help="at which the other parts measure")
    parser.add_argument("--directory", type=Path, default=Path("/var/tmp"), help="for all data (default: %(default)s)")
    parser.add_argument("--tiny", action="store_true", help="only see that it runs, on any file system")
    parser.add_argument("--json", type=Path, help="default: results/saves.json, or results/local/ for other sizes")
    given = parser.parse_args()
    given.only, given.directory = given.only.split(","), given.directory.absolute()
    if not set(given.only) <= set(PARTS):
        parser.error(f"the parts are {', '.join(PARTS)}")
    if min(given.runs, given.seconds, *given.keys) <= 0:
        parser.error("--runs, --seconds and --keys must be above 0")
    if not given.directory.is_dir():
        parser.error(f"{given.directory} is no directory")
    if given.tiny:
        given.runs, given.seconds, given.keys = 1, 0.05, [50, 100]
    elif file_system(given.directory) in ("tmpfs", "ramfs"):
        parser.error(f"{given.directory} is in memory, where a flush costs nothing: choose another --directory")
    given.full_size = has_defaults(parser, given, but=("only", "directory"))
    return given


def main() -> int:
    given = options()
    for part in given.only:
        print(f"--- {part}", flush=True)
        record = Record("saves", given.json, full_size=given.full_size)
        figures = measure(part, given)
        print(*(many_keys_lines if part in STORES else speed_lines)(figures["rows"]), sep="\n")
        record.write(figures, part=part)
    return 0


if __name__ == "__main__":
    sys.exit(main())
