"""Tells a server whether its callers still wait.

A caller that stops waiting removes its monitor. That holds for every release of this library, and for Erlang. The alias
of a call is the reference of that monitor. A hand-made call without an alias always counts as awaited.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from barrel_p2p.process.accepted_calls import is_awaited
from barrel_p2p.process.call import GEN_CALL, RemoteCall
from barrel_p2p.process.process import Process, alias_in
from barrel_p2p.process.signals import Monitor
from barrel_p2p.term.types import Atom, Pid, Reference

#: The turns of the event loop that a pool's server yields to learn that callers have left: a timer fires or a signal
#: arrives, and then the caller ends its call.
PAUSE_TURNS: Final = 3


def is_call(message: Any) -> bool:
    if type(message) is RemoteCall:
        return True
    match message:
        case tuple((Atom() as kind, tuple((Pid(), _)), _)):
            return kind == GEN_CALL
    return False


def alias_of_call(message: Any) -> Reference | None:
    if type(message) is RemoteCall:
        alias: Reference = message[1][1].tail
        return alias
    return alias_in(message[1][1]) if is_call(message) else None


def has_left(process: Process, from_: Any) -> bool:
    alias = alias_in(from_[1])
    return alias is not None and not is_awaited(process, from_, alias._etf)


def monitor_of(process: Process, alias: Reference) -> Monitor | None:
    """None if the caller has left, or monitors a proxy."""
    return next((each for each in process.monitored_by or () if each.ref == alias), None)


def on_leaving(process: Process, alias: Reference, callback: Callable[[], object]) -> None:
    """Run ``callback`` soon after a caller has stopped waiting. Each use needs a ``forget_caller``."""
    if not isinstance(process.monitored_by, _WatchedMonitors):
        process.monitored_by = _WatchedMonitors(process)
    process.monitored_by.callbacks[alias._etf] = callback


def forget_caller(process: Process, alias: Reference) -> None:
    if isinstance(process.monitored_by, _WatchedMonitors):
        process.monitored_by.callbacks.pop(alias._etf, None)


class _WatchedMonitors(dict[Monitor, None]):
    """The monitors on a server. The fast path needs a plain dict, so only servers that ask for it get this class."""

    def __init__(self, process: Process) -> None:
        super().__init__(process.monitored_by or {})
        self._loop: Final = process.runtime.loop
        self.callbacks: Final[dict[bytes, Callable[[], object]]] = {}

    def pop(self, monitor: Monitor, default: None = None) -> None:  # type: ignore[override]
        super().pop(monitor, None)
        callback = self.callbacks.pop(monitor.ref._etf, None)
        if callback is not None:
            self._loop.call_soon(callback)  # The runtime is in the middle of a change.
