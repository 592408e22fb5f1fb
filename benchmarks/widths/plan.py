"""The targets of the benchmark."""

from __future__ import annotations

from typing import Final, Literal, NamedTuple


class Target(NamedTuple):
    """The most that a row may take at its large size: in seconds, or times its reference, or times its small size."""

    limit: float
    unit: Literal["seconds", "ratio", "growth"]


TARGETS: Final = {
    "the first lock of a test": Target(0.1, "seconds"),
    "the first reminder of a lone node": Target(0.1, "seconds"),
    "a test with one save, from start to end": Target(0.6, "seconds"),
    "the first save of a kind on settled hosts": Target(0.3, "seconds"),
    "a call of the blocking client": Target(1.5, "ratio"),
    "`registry.lookup`": Target(1 / 0.6, "ratio"),
    "`groups.members`": Target(2, "ratio"),
    "a change that a watch of the group sees": Target(2, "ratio"),
    "`DynamicSupervisor.count_children`": Target(2, "growth"),
    "`Supervisor.count_children`": Target(2, "growth"),
    "`terminate_child` of an ended child": Target(2, "growth"),
    "the longest step of `/metrics`": Target(0.005, "seconds"),
    "the longest step of the dashboard": Target(0.005, "seconds"),
    "a write with `flush`": Target(6, "ratio"),
    "`Stream.readline`": Target(2, "ratio"),
    "a forwarded connection": Target(1 / 0.6, "ratio"),
}
