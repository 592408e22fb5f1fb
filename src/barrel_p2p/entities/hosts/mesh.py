"""Keeps a host connected with all others, so that membership detects their failures quickly.

A killed node counts as alive until its lease ends. But the operating system of its host answers at once that nobody
listens on its port any more. All hosts are connected, so all of them hear of that within a second. None needs to trust
the word of another one: the barrier lets nobody start a key before all hosts have seen the death (``views``).

A monitor keeps each channel open.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Any, Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.process.signals import Monitor
from barrel_p2p.support.clock import Timers
from barrel_p2p.term.types import Atom

RECONNECT_S: Final = 1.0  # The delay between the loss of a channel and the next dial.
NET_KERNEL: Final = Atom("net_kernel")


class HostMesh:
    """The connections of a host with all other hosts of its kinds."""

    def __init__(self, context: ServiceContext) -> None:
        self._runtime = context.runtime
        self._hosts: dict[Atom, None] = {}  # until the next ``keep``
        self._monitors: dict[Atom, Monitor] = {}  # until the host is lost, or no longer kept
        self._timers = Timers(context)
        self._is_stopped = False

    def keep(self, hosts: Iterable[Atom]) -> None:
        """Stay connected with these nodes, and no others."""
        if self._is_stopped:  # the node closes its channels, and must not dial again
            return
        self._hosts = dict.fromkeys(host for host in hosts if host != self._runtime.name)
        for host in [host for host in self._monitors if host not in self._hosts]:
            self._runtime.end_monitor(self._monitors.pop(host))
        for host in self._hosts:
            if host not in self._monitors:
                ref = self._runtime.reference()
                lost = partial(self._lost, host, ref)
                self._monitors[host] = self._runtime.monitor(self._runtime.pid, lost, (NET_KERNEL, host), ref)

    def _lost(self, host: Atom, ref: Any, _: Any) -> None:
        monitor = self._monitors.get(host)
        if monitor is not None and monitor.ref == ref:
            del self._monitors[host]
            self._timers.ensure("reconnect", RECONNECT_S, lambda: self.keep(self._hosts))

    def stop(self) -> None:
        self.keep(())
        self._is_stopped = True
        self._timers.close()
