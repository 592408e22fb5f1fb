"""One judge for all workloads. Without a fault nothing may go wrong, and each cost has a budget."""

from dataclasses import asdict, dataclass, field


@dataclass
class Report:
    """What one node went through."""

    published: int = 0
    heard: list = field(default_factory=list)  # the numbers of the messages, in the order of their arrival
    calls: int = 0
    failed_calls: list = field(default_factory=list)
    ended_leases: list = field(default_factory=list)
    holds_name: bool = False
    connections: int = 0  # the most at one time
    changed_neighbours: int = 0  # that this node has dropped for others


@dataclass
class Costs:
    """``kb_per_s`` and ``connections`` are those of the busiest node. Log lines are warnings and errors."""

    kb_per_s: float
    connections: int
    changed_neighbours: int = 0
    log_lines: int = 0


def judge(reports, expected, *, kb_per_s, log_lines, budget):
    """``reports`` has each node by name. ``expected`` has the range of messages that each subscriber must have got."""
    costs = Costs(
        kb_per_s=round(kb_per_s, 1),
        connections=max(report.connections for report in reports.values()),
        changed_neighbours=sum(report.changed_neighbours for report in reports.values()),
        log_lines=len(log_lines),
    )
    calls = sum(report.calls for report in reports.values())
    messages = sum(len(report.heard) for report in reports.values())
    limits = asdict(budget)
    spent = ", ".join(f"{name} {cost} of {limits[name]}" for name, cost in asdict(costs).items())
    print(f"{len(reports)} nodes, {calls} calls, {messages} messages; {spent}")

    faults = []
    for name, report in reports.items():
        if report.ended_leases:
            faults.append(f"on {name}, the leases of {report.ended_leases} have ended")
        if report.failed_calls:
            faults.append(f"on {name}, {len(report.failed_calls)} calls have failed: {report.failed_calls[0]}")
    for name, numbers in expected.items():
        if [number for number in reports[name].heard if number in numbers] != list(numbers):
            faults.append(f"{name} has not got each message of {numbers} once and in order")
    holders = [name for name, report in reports.items() if report.holds_name]
    if len(holders) > 1:
        faults.append(f"the global name had the holders {holders}")
    faults += [f"{name} is over its budget" for name, cost in asdict(costs).items() if cost > limits[name]]
    assert not faults, "\n".join([*faults, *log_lines[:5]])
    assert calls and messages, "the workload has done nothing"
