"""Gives a child the ``shutdown`` of its supervisor on another node.

A process that doesn't trap exits cleans up under a limit of its own node, and an exit signal has no field for another
limit. So ``{Pid, Seconds}`` follows the signal. ``Seconds`` is a float, or ``infinity``.
"""

from __future__ import annotations

from typing import Any, Final

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.channel import Channel
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.term.types import Atom, Pid

CLEANUP_TIMES: Final = Atom(Feature.CLEANUP_TIMES.value)
INFINITY: Final = Atom("infinity")


def cleanup_time(pid: Pid, seconds: float | None) -> tuple[Pid, float | Atom]:
    return pid, INFINITY if seconds is None else float(seconds)


def take_cleanup_time(runtime: Runtime, _: Channel, message: Any) -> None:
    match message:
        case (Pid() as pid, float(seconds)) if pid.node == runtime.name:
            runtime.allow_cleanup(pid, seconds)
        case (Pid() as pid, Atom("infinity")) if pid.node == runtime.name:
            runtime.allow_cleanup(pid, None)
