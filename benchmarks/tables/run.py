"""Replicated maps, the registry and broadcasts on three hosts, beside Mnesia, OTP's ``pg`` and the Erlang library.

    python -m benchmarks tables [--count 20000] [--names 100000] [--rounds 5] [--baseline DIRECTORY] [--without-otp]

Keys are integers. Values have 64 bytes, or are frozen dataclasses with five fields. Each name has a process of its own.
A write counts when all three nodes have it, and its CPU time is that of all three. A read counts only the time of its
node. Each round starts all systems afresh, and they take turns at each work.

Mnesia and ``pg`` don't encrypt, and Mnesia's dirty writes are logged later. Our persistent writes survive ``kill -9``.
The Erlang library runs if ``ERL_LIBS`` has it. It gets a tenth of each work, and no late join.
"""

from __future__ import annotations

import argparse
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, Final

from benchmarks import page
from benchmarks.messages.systems.otp import Otp
from benchmarks.messages.systems.pubsub import resident_bytes
from benchmarks.support import erlang_library
from benchmarks.support.arguments import build_directory
from benchmarks.support.child import Child
from benchmarks.support.figures import summary
from benchmarks.support.hosts import Host, switched
from benchmarks.support.publishing import Record, has_defaults, our_version
from benchmarks.tables import systems
from benchmarks.tables.peer import READS

TIMEOUT_S: Final = 300.0
SETTLE_S: Final = 1.5  # until the new nodes have exchanged their tables
LONE_WRITES: Final = 100  # the share of ``--count`` is one in so many
LIBRARY_SHARE: Final = 10  # likewise

Figures = dict[str, float]


class Trio:
    """The three nodes of one system. Each work returns its figures."""

    def __init__(self, nodes: Sequence[Child]) -> None:
        self._nodes = nodes
        self._writer, *self._readers = nodes
        self._tables = count()
        self._names = 0  # that were registered

    def join(self) -> None:
        _ask(self._readers[:1], "join")
        _ask(self._readers[1:], "join")

    def put(self, size: int) -> Figures:
        return self._write("put", size)

    def persistent_put(self, size: int) -> Figures:
        return self._write("put", size // 4, persist=True)

    def put_object(self, size: int) -> Figures:
        return self._write("put_objects", size)

    def persistent_put_object(self, size: int) -> Figures:
        return self._write("put_objects", size // 4, persist=True)

    def first_get(self, size: int) -> Figures:
        self._write("put_objects", size // 4)
        with _measured(self._readers[:1], size // 4) as figures:
            _ask(self._readers[:1], f"get_once {size // 4}")
        return figures

    def load(self, size: int) -> Figures:
        return self._write("load", size)

    def _write(self, command: str, size: int, *, persist: bool = False) -> Figures:
        self._open(persist=persist)
        with _measured(self._nodes, size) as figures:
            _ask([self._writer], f"{command} 0 {size}")
            _ask(self._readers, f"has {size}")
        return figures

    def put_on_all(self, size: int) -> Figures:
        self._open(persist=False)
        each = size // len(self._nodes)
        with _measured(self._nodes, each * len(self._nodes)) as figures:
            _ask_each({node: f"put {number * each} {each}" for number, node in enumerate(self._nodes)})
            _ask(self._nodes, f"has {each * len(self._nodes)}")
        return figures

    def get(self, size: int) -> Figures:
        self._write("load", size)
        _ask(self._readers[:1], f"get {size}")  # The first read of a value decodes it.
        with _measured(self._readers[:1], size * READS) as figures:
            _ask(self._readers[:1], f"get {size}")
        return figures

    def lone_put(self, size: int) -> Figures:
        self._open(persist=False)
        reader, writes = self._readers[0], max(size // LONE_WRITES, 1)
        _ask([reader], "subscribe")
        delay_us, _ = _ask_each({reader: f"listen {writes}", self._writer: f"ping {writes}"})
        return {"latency_us": delay_us}

    def broadcast(self, size: int) -> Figures:
        _ask(self._readers, "tune_in")
        with _measured(self._nodes, size) as figures:
            _ask_each(dict.fromkeys(self._readers, f"take {size}") | {self._writer: f"broadcast {size}"})
        return figures

    def register(self, size: int) -> Figures:
        first, self._names = self._names, self._names + size
        with _measured(self._nodes, size) as figures:
            _ask([self._writer], f"register {first} {size}")
            _ask(self._readers, f"finds {first} {size}")
        return figures

    def lookup(self, size: int) -> Figures:
        """Look up the names of the last ``register``."""
        with _measured(self._readers[:1], size * READS) as figures:
            _ask(self._readers[:1], f"lookup {self._names - size} {size}")
        return figures

    def late_join(self, names: int) -> Figures:
        """The nodes must not have joined."""
        newcomer = self._readers[0]
        _ask([self._writer], f"register 0 {names}")
        before = resident_bytes(newcomer.pid)
        with _measured([self._writer, newcomer], names) as figures:
            _ask([newcomer], "join")
            _ask([newcomer], f"finds 0 {names}")
        size = (resident_bytes(newcomer.pid) - before) / names
        return {"cpu_us": figures["cpu_us"], "join_s": names / figures["rate"], "bytes": size}

    def _open(self, *, persist: bool) -> None:
        table = next(self._tables)
        for node in self._nodes:
            _ask([node], f"open {table} {persist:d}")


#: Names come last, because their processes give the garbage collector work.
WORKS: Final[tuple[Callable[[Trio, int], Figures], ...]] = (
    Trio.put,
    Trio.put_on_all,
    Trio.persistent_put,
    Trio.put_object,
    Trio.persistent_put_object,
    Trio.load,
    Trio.get,
    Trio.first_get,
    Trio.lone_put,
    Trio.broadcast,
    Trio.register,
    Trio.lookup,
)
WITH_OBJECTS: Final = (Trio.put_object, Trio.persistent_put_object, Trio.first_get)


def _size_of(work: Callable[[Trio, int], Figures], system: str, size: int) -> int:
    """0: the system doesn't do this work."""
    if system in erlang_library.TITLES:
        return 0 if work in WITH_OBJECTS else size if work is Trio.lone_put else size // LIBRARY_SHARE
    return 0 if system.startswith("otp") and work in (*WITH_OBJECTS, Trio.broadcast) else size


def _ask(nodes: Sequence[Child], command: str) -> None:
    _ask_each(dict.fromkeys(nodes, command))


def _ask_each(commands: Mapping[Child, str]) -> list[float]:
    """The nodes work at the same time."""
    with ThreadPoolExecutor(len(commands)) as threads:
        return list(threads.map(lambda node: node.ask(commands[node], TIMEOUT_S)[0], commands))


@contextmanager
def _measured(nodes: Sequence[Child], operations: int) -> Iterator[Figures]:
    figures: Figures = {}
    began, cpu_s = time.monotonic(), sum(node.cpu_seconds() for node in nodes)
    yield figures
    figures["rate"] = operations / (time.monotonic() - began)
    figures["cpu_us"] = (sum(node.cpu_seconds() for node in nodes) - cpu_s) / operations * 1e6


def _start(stack: ExitStack, start: systems.Start, hosts: Sequence[Host]) -> Trio:
    return Trio(start(stack, hosts, Path(stack.enter_context(tempfile.TemporaryDirectory()))))


def one_round(
    starts: Mapping[str, systems.Start], hosts: Sequence[Host], size: int, names: int
) -> Iterator[tuple[str, str, Figures]]:
    """Yield each work with a system and its figures."""
    with ExitStack() as stack:
        trios = {system: _start(stack, start, hosts) for system, start in starts.items()}
        for trio in trios.values():
            trio.join()
        time.sleep(SETTLE_S)
        for system, trio in trios.items():
            trio.put(_size_of(Trio.put, system, size) // 10)  # a warm-up
        for work in WORKS:
            for system, trio in trios.items():
                if own_size := _size_of(work, system, size):
                    yield work.__name__, system, work(trio, own_size)
    for system, start in starts.items():
        if system not in erlang_library.TITLES:
            with ExitStack() as stack:
                yield "late_join", system, _start(stack, start, hosts).late_join(names)


def main(size: int, names: int, rounds: int, baseline: Path | None, *, with_otp: bool = True) -> dict[str, Any]:
    starts: dict[str, systems.Start] = {"ours": systems.ours}
    versions, left_out = {"barrel_p2p": our_version()}, {}
    if baseline is not None:
        starts["baseline"] = partial(systems.ours, package=baseline)
    if (why := systems.why_no_otp() if with_otp else "--without-otp") is None:
        starts["otp"] = systems.otp
        starts["otp_delay"] = partial(systems.otp, batches=True)
        versions |= Otp("otp", tls=False).versions()
        for name, build in erlang_library.builds().items():
            starts[name] = partial(systems.library, build)
            versions |= erlang_library.version(name)
        left_out |= {name: erlang_library.MISSING for name in erlang_library.TITLES if name not in starts}
    else:
        left_out["otp"] = why
    samples: dict[tuple[str, str, str], list[float]] = {}
    with switched(3) as network:
        for _ in range(rounds):
            for work, system, figures in one_round(starts, network.hosts, size, names):
                for figure, value in figures.items():
                    samples.setdefault((work, figure, system), []).append(value)
    rows = [
        {"work": work, "figure": figure, "system": system, **summary(values)}
        for (work, figure, system), values in samples.items()
    ]
    conditions = {"network": network.about, "names": names, "runs": rounds, "versions": versions, "left_out": left_out}
    return conditions | {"rows": rows}


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Measures maps, the registry and broadcasts beside Mnesia and pg.")
    parser.add_argument("--count", type=int, default=20_000, help="operations of each work")
    parser.add_argument("--names", type=int, default=100_000, help="names in the registry that a node joins")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--baseline", type=build_directory, help="the directory of a build, such as the last release")
    parser.add_argument("--without-otp", action="store_true", help="halves the time of a comparison of two builds")
    parser.add_argument("--json", type=Path)
    given = parser.parse_args()
    record = Record("tables", given.json, full_size=has_defaults(parser, given, but=("baseline",)))
    document = main(given.count, given.names, given.rounds, given.baseline, with_otp=not given.without_otp)
    print(page.tables(document), page.table_targets(document), sep="\n\n")
    record.write(document)
