"""Append to lists on real hosts while things break: ``make chaos-entities SEED=1 MINUTES=5 STORE=embedded``.

``situations.py`` has the faults, ``program.py`` runs in each host, and ``checks.py`` judges what the hosts report.
With ``LOAD=1``, the hosts share one core with a busy loop, and get 60 % of the calls that they can answer there.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import gc
import itertools
import math
import os
import random
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from chaos.entities import core
from chaos.entities.checks import Phase, failures, failures_under_load, recovery
from chaos.entities.cluster import DATABASE, PLACES, Cluster, wait_for
from chaos.entities.load import BUSY, BUSY_PAUSE, KEYS
from chaos.entities.situations import SITUATIONS, Situation, draw
from harness.net.switch import Switch
from harness.net.wire import why_no_namespaces
from harness.storage.postgres import Postgres
from harness.waiting import Stuck

RECOVERY: Final = 13.0  # seconds: the default lease, and three more
LOAD: Final = 0.6  # of the capacity
LOADED_RECOVERY: Final = 15.0  # seconds after a heal: the default lease, and five more
SATURATION: Final = 12.0  # seconds in which the capacity is measured
SAMPLE: Final = 4.0  # seconds in which the calls after a recovery are counted
CALM: Final = 3.0  # seconds of load between two situations
#: Acknowledged appends for each planned second: a quarter of what three hosts make without faults.
LEAST_RATE: Final = 3 * len(BUSY) / BUSY_PAUSE / 4


@dataclass
class Verdict:
    broken: list[str] = field(default_factory=list)  # promises that hold on any machine
    late: list[str] = field(default_factory=list)  # recoveries, which a busy machine delays too


@contextlib.contextmanager
def new_cluster(directory: Path, store: str, python: str = sys.executable) -> Iterator[Cluster]:
    with Switch(PLACES + 1) as switch:
        place = switch.hosts[DATABASE]
        server = Postgres(place.address, inside=place.inside) if store == "postgres" else contextlib.nullcontext()
        with server as database:
            yield Cluster(switch, directory, python, database)


@contextlib.contextmanager
def busy_core(directory: Path) -> Iterator[list[str]]:
    """Keep a core busy, and yield the start of a command that runs on it. The loop also ends if this program dies."""
    pinned = ["taskset", "--cpu-list", str(max(os.sched_getaffinity(0)))]
    with subprocess.Popen([*pinned, sys.executable, core.__file__, directory]) as loop:
        try:
            yield pinned
        finally:
            loop.kill()


class Run:
    """No situation begins after ``seconds``."""

    def __init__(
        self,
        cluster: Cluster,
        situations: Iterable[Situation],
        seed: int,
        seconds: float = math.inf,
        *,
        loaded: bool = False,
    ) -> None:
        self._cluster = cluster
        self._loaded = loaded
        self._situations = situations
        self._rng = random.Random(seed)
        self._seconds = seconds
        self._began = time.monotonic()
        self._judged = 0  # phases
        self._verdict = Verdict()

    async def perform(self) -> Verdict:
        cluster = self._cluster
        try:
            with self._unless_stuck():
                await self._disturb()
            self._judge_phases()
            with self._unless_stuck():
                await self._read()
        finally:
            await cluster.kill()
        appends, final = list(cluster.appends.values()), cluster.hosts[0].lists
        least = len(KEYS) + (0 if self._seconds == math.inf else int(self._seconds * LEAST_RATE))
        self._verdict.broken += cluster.broken + failures(appends, cluster.saves, final, least=least)
        self._verdict.broken += [
            f"disagreement: {host.name} reads other lists than {cluster.hosts[0].name}"
            for host in cluster.hosts
            if host.lists != final
        ]
        self._say(f"Appends: {dict(Counter(append.fate for append in appends))}")
        return self._verdict

    async def _disturb(self) -> None:
        cluster, ran = self._cluster, []
        await cluster.start(load=False)
        await wait_for(lambda: all(host.ready_file.exists() for host in cluster.hosts), "all hosts are ready")
        await cluster.hosts[0].tell("fill")
        await asyncio.gather(*(host.tell(f"load {cluster.rate}") for host in cluster.hosts))
        await cluster.recover()
        try:
            for situation in self._situations:
                if time.monotonic() - self._began > self._seconds:
                    break
                if self._loaded:
                    await self._choose_rate()
                self._say(situation.__name__)
                ran.append(situation.__name__)
                await situation(cluster, self._rng)
                await (self._judge_heal(cluster.phases[-1]) if self._loaded else asyncio.sleep(CALM))
                await cluster.recover()
                self._judge_phases()
        finally:
            self._say(f"Situations that ran: {', '.join(ran)}")

    async def _choose_rate(self) -> None:
        """Each situation needs its own measurement, because an append costs more as the lists grow."""
        cluster = self._cluster
        await asyncio.gather(*(host.tell("rate 0") for host in cluster.hosts))
        for seconds in SAMPLE, SATURATION:  # the first round starts the entities
            began = time.monotonic()
            rounds = [host.tell(f"saturate {seconds}") for host in cluster.hosts]
            speed, *_ = await asyncio.gather(self._mean_speed(seconds), *rounds)
        ends = [one.ended - began for one in cluster.appends.values() if one.fate == "acknowledged"]
        capacity = sum(0 < end < SATURATION for end in ends) / SATURATION
        cluster.rate = LOAD * capacity / speed / len(cluster.hosts)
        self._say(f"The capacity is {capacity:.0f} calls a second at speed {speed:.0f}. The load is {LOAD:.0%} of it.")
        await asyncio.gather(*(host.tell(f"rate {cluster.rate}") for host in cluster.hosts))
        await cluster.recover()

    async def _mean_speed(self, seconds: float) -> float:
        """The speed of the hosts' core during the next ``seconds``."""
        end, speeds = time.monotonic() + seconds, []
        while time.monotonic() < end:
            await asyncio.sleep(core.SAMPLE)
            speeds.append(core.read_speed(self._cluster.directory))
        return statistics.mean(speeds)

    async def _judge_heal(self, heal: Phase) -> None:
        cluster, began = self._cluster, heal.began + LOADED_RECOVERY
        await asyncio.sleep(began - time.monotonic())
        rate = cluster.rate * len(cluster.hosts) * await self._mean_speed(SAMPLE)
        appends = [append for append in cluster.appends.values() if append.began >= began]
        await wait_for(lambda: all(append.ended < math.inf for append in appends), "the calls after a heal have ended")
        found = failures_under_load(appends, began, began + SAMPLE, rate)
        self._say(f"    {LOADED_RECOVERY:g} s after the heal: {found[0] if found else 'the calls succeed'}")
        self._verdict.late += [f'{text}, {LOADED_RECOVERY:g} s after "{heal.name}"' for text in found]

    async def _read(self) -> None:
        """Read the lists after a kill of all hosts, so that they come from the store and not from a process."""
        cluster = self._cluster
        await cluster.kill()
        cluster.cut()
        await cluster.start(load=False)
        await asyncio.gather(*(host.tell("read") for host in cluster.hosts))
        if self._loaded:
            await asyncio.gather(*(host.tell("read crowd") for host in cluster.hosts))

    def _judge_phases(self) -> None:
        cluster = self._cluster
        phases, self._judged = cluster.phases[self._judged :], len(cluster.phases)
        appends = list(cluster.appends.values())
        for phase, following in itertools.pairwise([*phases, None]):
            if phase is not None and phase.served:
                end = time.monotonic() if following is None else following.began
                seconds, who = recovery(appends, BUSY, phase, end)
                text = f"{phase.name}: calls failed or waited for up to {seconds:.1f} s of {end - phase.began:.1f} s"
                self._say(f"    {text}")
                loaded_limit = LOADED_RECOVERY if following is None else math.inf  # the last phase is the heal
                if seconds > (loaded_limit if self._loaded else RECOVERY):
                    self._verdict.late.append(f"late: {text} ({who})")

    @contextlib.contextmanager
    def _unless_stuck(self) -> Iterator[None]:
        try:
            yield
        except Stuck as error:
            self._verdict.broken.append(f"stuck: {error}")

    def _say(self, text: str) -> None:
        store = "embedded" if self._cluster.database is None else "postgres"
        print(f"{store} {time.monotonic() - self._began:4.0f} s  {text}", flush=True)


def _arguments() -> argparse.Namespace:
    names = sorted({situation.__name__ for every in SITUATIONS.values() for situation in every})
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=random.randrange(10_000))
    parser.add_argument("--minutes", type=float, default=5.0)
    parser.add_argument("--store", choices=list(SITUATIONS), help="default: both, at the same time")
    parser.add_argument("--python", default=sys.executable, help="runs the hosts, such as that of a built release")
    parser.add_argument("--only", nargs="+", choices=names, help="run these situations once, and no others")
    parser.add_argument("--load", action="store_true", help="load the hosts; the stores then run one after the other")
    options = parser.parse_args()
    if not (python := shutil.which(options.python)):
        parser.error(f"{options.python} is no program")
    options.python = os.path.abspath(python)  # the hosts run in another directory
    options.plans = {}
    for store in [options.store] if options.store else SITUATIONS:
        known = {situation.__name__: situation for situation in SITUATIONS[store]}
        if options.only is None:
            options.plans[store] = draw(options.seed, store)
        elif all(name in known for name in options.only):
            options.plans[store] = [known[name] for name in options.only]
    if not options.plans:
        parser.error("these situations don't exist for the chosen store")
    return options


async def _perform(runs: Iterable[Run]) -> list[Verdict]:
    return await asyncio.gather(*(run.perform() for run in runs))


def _run(stores: Iterable[str], options: argparse.Namespace, directory: Path) -> list[Verdict]:
    """Run these stores at the same time."""
    seconds = math.inf if options.only else options.minutes * 60
    with contextlib.ExitStack() as stack:
        runs = []
        for store in stores:
            (directory / store).mkdir()
            cluster = stack.enter_context(new_cluster(directory / store, store, options.python))
            if options.load:
                cluster.pinned = stack.enter_context(busy_core(cluster.directory))
            runs.append(Run(cluster, options.plans[store], options.seed, seconds, loaded=options.load))
        try:
            return asyncio.run(_perform(runs))
        except KeyboardInterrupt:
            sys.exit("\nStopped.")


def main() -> None:
    options = _arguments()
    if reason := why_no_namespaces():
        sys.exit(f"make chaos-entities can't run here: {reason}")
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background jobs ignore it
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))  # asyncio then cancels the run
    gc.disable()  # A collection walks the whole history, and the hosts block meanwhile on their full pipes.
    directory = Path(tempfile.mkdtemp(prefix="chaos-entities-"))
    print(f"SEED={options.seed}. Logs and data directories: {directory}", flush=True)
    rounds = [[store] for store in options.plans] if options.load else [options.plans]
    verdicts = [verdict for stores in rounds for verdict in _run(stores, options, directory)]
    for store, verdict in zip(options.plans, verdicts, strict=True):
        found = sorted(verdict.broken + verdict.late)
        for _, texts in itertools.groupby(found, lambda text: text.partition(":")[0]):
            first, *more = texts
            print(f"FAILED {store}: {first}" + (f", and {len(more)} more of this kind" if more else ""))
        (directory / store / "failures.log").write_text("".join(f"{text}\n" for text in found))
    if any(verdict.broken or verdict.late for verdict in verdicts):
        sys.exit(f"SEED={options.seed} has failed. All failures, logs and data directories: {directory}")
    shutil.rmtree(directory)
    limit = LOADED_RECOVERY if options.load else RECOVERY
    print(f"Each acknowledged append is there once and in order, and each recovery took at most {limit:g} s.")


if __name__ == "__main__":
    main()
