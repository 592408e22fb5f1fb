"""Runs a scenario: its joins, faults, broadcasts and checkers. Makes a report at the end."""

from __future__ import annotations

import dataclasses
import gc
import time
import traceback
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from typing import Any

from barrel_p2p.errors import ConfigError
from barrel_p2p.support.platform.machine import peak_memory
from barrel_p2p.support.platform.shell import quoted
from barrel_p2p.support.version import __version__
from barrel_p2p.testing import checkers, graph
from barrel_p2p.testing.broadcasts import Entry, Outcome
from barrel_p2p.testing.cluster import Cluster, MakeMember
from barrel_p2p.testing.faults import Faults
from barrel_p2p.testing.malice import Malice, Siege
from barrel_p2p.testing.nodes import Nodes
from barrel_p2p.testing.report import Report, SimulationFailed
from barrel_p2p.testing.scenario import Broadcasts, Scenario, load
from barrel_p2p.testing.world import WorldFailed

Progress = Callable[[float, float, int], None]
"""Gets the simulated seconds so far, their total, and the number of live nodes."""

OUTCOME_MS = 20_000  # after this time a broadcast is over
PROGRESS_MS = 5_000
SAMPLES = 24  # of the sizes of tables, in one run


def run(
    scenario: Scenario | str | Path,
    *,
    seed: int | None = None,
    nodes: int | None = None,
    progress: Progress | None = None,
    make: MakeMember | None = None,
) -> Report:
    """Run a scenario and return its figures.

    ::

        print(run("chaos", seed=7).broadcasts)

    Args:
        scenario: A ``Scenario``, the path of a TOML file, or the name of a standard scenario.
        seed: Replaces the scenario's seed.
        nodes: Replaces the scenario's number of nodes.
        progress: Called every five simulated seconds.
        make: Makes the members, for tests with nodes of another kind.

    Raises:
        SimulationFailed: A checker found a broken promise. The message has the command that replays it.
        ConfigError: The scenario is invalid.
    """
    plan = scenario if isinstance(scenario, Scenario) else load(scenario)
    source = plan.name if isinstance(scenario, Scenario) else str(scenario)
    plan = dataclasses.replace(plan, nodes=nodes or plan.nodes, seed=plan.seed if seed is None else seed)
    for name in plan.checks:
        if name not in _ALL:
            raise ConfigError(f"there is no checker {name!r}; there are {', '.join(_ALL)}")
        if name in checkers.OF_SERVICES and not plan.services:
            raise ConfigError(f"the checker {name!r} needs a scenario with `services = true`")
    collects = gc.isenabled()
    if not plan.services:  # real nodes make garbage with cycles
        gc.disable()  # it takes a third of the time, and the memory of dead members is small
    try:
        cluster: Cluster[Any] = Nodes(plan, plan.seed) if plan.services else Cluster(plan, plan.seed, make)
        with cluster.running() if isinstance(cluster, Nodes) else nullcontext():
            return _Run(cluster, source, progress).run()
    finally:
        if collects:
            gc.enable()


def needed_duration(plan: Scenario) -> float:
    """The ``duration`` in which all broadcasts of a scenario are sent and judged."""
    ends = [0.0]
    for group in plan.broadcasts:
        if group.count:
            last = group.at + (group.count - 1) * group.every
            ends.append(last if group.mode == "flood" else last + OUTCOME_MS / 1000)
    return max(ends)


_ALL = {**checkers.ALWAYS, **checkers.QUIET}


class _Run:
    def __init__(self, cluster: Cluster[Any], source: str, progress: Progress | None) -> None:
        self._plan = plan = cluster.scenario
        self._source = source
        self._progress = progress
        self._cluster = cluster
        self._malice: Malice | None = None
        self._clock = self._cluster.clock
        self._end_ms = int((plan.ready + plan.duration) * 1000)
        self._phases: dict[str, graph.Shape] = {}

    def run(self) -> Report:
        began = time.process_time(), time.perf_counter()
        plan, clock = self._plan, self._clock
        ready_ms = int(plan.ready * 1000)
        self._plan_joins()
        clock.at(ready_ms, self._ready)
        Faults(self._cluster, ready_ms)
        for group in plan.broadcasts:
            for number in range(group.count):
                clock.at(ready_ms + int((group.at + number * group.every) * 1000), self._broadcast, group)
        clock.at(int(plan.check_every * 1000), self._check_always)
        if self._progress is not None:
            clock.at(0, self._tell_progress, self._progress)
        self._run_clock()
        self._check(_ALL)
        self._phases["end"] = graph.shape(self._cluster.live, self._cluster.rng)
        return self._report(time.process_time() - began[0], time.perf_counter() - began[1])

    def _run_clock(self) -> None:
        try:
            self._clock.run(self._end_ms)
        except SimulationFailed:
            raise
        except Exception as error:  # a machine must never raise
            cause = error.__cause__ if isinstance(error, WorldFailed) and error.__cause__ else error
            what = traceback.format_exception_only(cause)[-1].strip()
            for where in traceback.extract_tb(cause.__traceback__)[-1:]:
                what += f" ({where.name}, {Path(where.filename).name}:{where.lineno})"
            self._fail([f"a node crashed: {what}"], error)

    def _plan_joins(self) -> None:
        plan = self._plan
        contacts = min(plan.join.contacts, plan.nodes)
        for number in range(plan.nodes):
            contact = None if number == 0 else f"n{int(self._cluster.rng.random() * min(number, contacts))}@sim"
            at_ms = int(plan.join.within * 1000 * number / plan.nodes)
            self._clock.at(at_ms, self._cluster.start, f"n{number}@sim", contact)

    def _ready(self) -> None:
        cluster, plan = self._cluster, self._plan
        self._phases["ready"] = graph.shape(cluster.live, cluster.rng)
        besiegers = 0 if plan.malicious is None else plan.malicious.besiegers
        if plan.malicious is not None and besiegers:
            Siege(cluster, cluster.live[-besiegers:], per_minute=plan.malicious.per_minute)
        if isinstance(cluster, Nodes):
            cluster.users.use(self._end_ms - int(plan.quiet * 1000) // 3)
            if "sized" in plan.checks or "steady" in plan.checks:
                self._clock.after(0, self._measure, cluster, int(plan.duration * 1000) // SAMPLES)
            else:
                self._clock.at(self._end_ms, cluster.measure)  # for the report
            if plan.malicious is not None and not besiegers:
                member = cluster.live[-1]
                until_ms = self._end_ms - int(plan.quiet * 1000)
                self._malice = Malice(cluster, member, per_minute=plan.malicious.per_minute, until_ms=until_ms)

    def _measure(self, cluster: Nodes, every_ms: int) -> None:
        self._clock.after(every_ms, self._measure, cluster, every_ms)
        cluster.measure()

    def _tell_progress(self, progress: Progress) -> None:
        progress(self._clock.seconds, self._end_ms / 1000, len(self._cluster.live))
        self._clock.after(PROGRESS_MS, self._tell_progress, progress)

    # --- broadcasts ---------------------------------------------------------------------------------------------------

    def _broadcast(self, group: Broadcasts) -> None:
        cluster = self._cluster
        live = [member for member in cluster.honest if member.up_ms >= 0]
        if not live:
            return
        sender = live[0] if group.senders == "first" else live[int(cluster.rng.random() * len(live))]
        if group.mode == "flood":
            self._flood(group, cluster.live.index(sender))
        else:
            entry = cluster.send_out(sender, group.label)
            self._clock.after(OUTCOME_MS, self._broadcast_over, entry)

    def _flood(self, group: Broadcasts, sender: int) -> None:
        live = self._cluster.live
        hops = graph.distances(graph.links(live), sender)
        self._cluster.ledger.outcomes.append(
            Outcome(group.label, self._clock.seconds, False, len(live), len(hops), 0.0, max(hops.values()), 0.0)
        )

    def _broadcast_over(self, entry: Entry) -> None:
        cluster = self._cluster
        outcome, missed = cluster.ledger.close(entry, cluster.honest, disturbed_ms=cluster.disturbed_ms)
        if outcome.quiet and missed and "delivered" in self._plan.checks:
            self._fail([f"delivered: broadcast {entry.number} of {outcome.at} s did not reach {', '.join(missed)}"])

    # --- checks -------------------------------------------------------------------------------------------------------

    def _check_always(self) -> None:
        self._check(checkers.ALWAYS)
        self._clock.after(self._plan.check_every * 1000, self._check_always)

    def _check(self, which: dict[str, checkers.Checker]) -> None:
        problems = []
        for name, checker in which.items():
            if name in self._plan.checks:
                problems += [f"{name}: {line}" for line in checker(self._cluster)]
        if problems:
            self._fail(problems)

    def _fail(self, problems: list[str], cause: Exception | None = None) -> None:
        plan = self._plan
        replay = f"barrel sim {quoted(self._source)} --seed {quoted(plan.seed)} --nodes {plan.nodes}"
        more = f" (and {len(problems) - 1} more)" if len(problems) > 1 else ""
        at = f"after {self._clock.seconds} s"
        raise SimulationFailed(
            f"{problems[0]}{more}, {at}; barrel-p2p {__version__}; replay: {replay}", replay, problems
        ) from cause

    def _report(self, cpu: float, wall: float) -> Report:
        cluster = self._cluster
        return Report(
            scenario=self._plan.name,
            seed=self._plan.seed,
            nodes=self._plan.nodes,
            version=f"barrel-p2p {__version__}",
            simulated=self._clock.seconds,
            cpu=cpu,
            wall=wall,
            events=self._clock.passed,
            memory=peak_memory(),
            sent={kind.__name__: count for kind, count in cluster.sent.items()},
            phases=self._phases,
            outcomes=tuple(cluster.ledger.outcomes),
            hostile=0 if self._malice is None else self._malice.sent,
            refused=dict(cluster.refused) if isinstance(cluster, Nodes) else {},
            tables=cluster.growth.largest() if isinstance(cluster, Nodes) else {},
        )
