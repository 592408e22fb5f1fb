"""Processes that run here for other nodes, counted and bounded for each of them."""

from __future__ import annotations

import logging
from functools import partial
from typing import Any

from barrel_p2p.errors import BarrelError
from barrel_p2p.process.process import Process
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.process.spawning import Function
from barrel_p2p.process.traced import Within
from barrel_p2p.support.tables import remove_inner
from barrel_p2p.term.types import Pid

log = logging.getLogger("barrel_p2p.spawn")

#: Live processes of one peer, and of all old-style calls together. It bounds the memory.
MAX_GUESTS = 10_000


class TooManyGuests(BarrelError):
    """The peer has ``MAX_GUESTS`` processes running here (``system_limit`` in Erlang)."""


class Guests:
    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._of: dict[str, dict[Process, None]] = {}  # until the peer's last process ends
        # An entry stays until the peer's last process ends.
        self._logged: set[str] = set()  # peers that were logged because they have too many

    def spawn(
        self,
        host_of: str,
        func: Function,
        args: tuple[Any, ...],
        *,
        leader: Pid | None,
        name: str | None = None,
        max_mailbox: int | None = None,
        when_full: str = "wait",
        within: Within | None = None,
    ) -> Process:
        """Start a process that counts for ``host_of``. ``leader`` becomes its group leader.

        It begins with the context variables of the node's start, and the trace that ``within`` enters.
        The other arguments are those of ``Runtime.spawn``.

        Raises:
            TooManyGuests, NameTaken, ValueError: Nothing was started.
        """
        mine = self._of.get(host_of, {})
        if len(mine) >= MAX_GUESTS:
            if host_of not in self._logged:
                self._logged.add(host_of)
                text = "%s has %d processes running here; no more are spawned for it (said once, until all have ended)"
                log.warning(text, host_of, len(mine), extra={"peer": host_of})
            raise TooManyGuests(f"{host_of} has {len(mine)} processes running here")

        runtime = self._runtime
        spawn = runtime.spawn if within is None else partial(self._spawn_within, within)
        process = runtime.fresh_variables().run(
            spawn, func, args, name=name, max_mailbox=max_mailbox, when_full=when_full
        )
        process.group_leader = leader
        self._of.setdefault(host_of, mine)[process] = None
        process.task.add_done_callback(lambda _: self._ended(host_of, process))  # type: ignore[union-attr]
        return process

    def _spawn_within(self, within: Within, func: Function, args: tuple[Any, ...], **options: Any) -> Process:
        with within():
            return self._runtime.spawn(func, args, **options)

    def _ended(self, host_of: str, process: Process) -> None:
        remove_inner(self._of, host_of, process)
        if host_of not in self._of:
            self._logged.discard(host_of)
