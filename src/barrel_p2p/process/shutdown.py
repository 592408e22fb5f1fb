"""Ends the processes of a node that stops. ``Runtime.stop`` has the rules."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import TYPE_CHECKING, Final

from barrel_p2p.process.current import current
from barrel_p2p.process.process import RUNNING, Process
from barrel_p2p.process.reasons import KILL

if TYPE_CHECKING:
    from barrel_p2p.process.runtime import Runtime

ENDED_AT_ONCE: Final = 25  # processes that end in one turn; takes about a millisecond


class Shutdown:
    """Sends ``reason`` to the processes, and ``kill`` after ``timeout`` seconds. It never kills a supervisor.

    The *protected* processes are the node's own. They are spared, unless ``includes_protected`` is set.
    """

    def __init__(self, runtime: Runtime, reason: object, timeout: float, *, includes_protected: bool) -> None:
        self._runtime = runtime
        self._reason = reason
        self._timeout = timeout
        self._includes_protected = includes_protected
        self._kill_at = runtime.loop.time() + timeout
        self._told: dict[int, object] = {}  # the last signal to each process, by id

    async def run(self) -> None:
        """It takes several rounds, because a process may start others as it ends."""
        while True:
            now = self._runtime.loop.time()
            supervisors = self._supervisors()
            has_told = await self._signal_in_slices(supervisors, kills=now >= self._kill_at)
            rest = [process for id, process in self._runtime.processes.items() if id in self._told]
            tasks = [process.task for process in rest if process.task is not None]
            if not tasks and not has_told:
                return
            if tasks and not await self._await_ends(tasks, now, supervisors.intersection(rest)):
                return

    def _supervisors(self) -> set[Process]:
        """The processes that have children here, or wait for the cleanup of a child on another node."""
        runtime = self._runtime
        waiting = [runtime.find(pid) for child, pid in runtime.awaited_cleanups if child.node != runtime.name]
        return {*runtime.supervisors.values(), *filter(None, waiting)}

    async def _signal_in_slices(self, supervisors: set[Process], *, kills: bool) -> bool:
        """Return whether any process has got a new signal."""
        processes = self._runtime.processes
        spared = self._spared()
        has_told = False
        ids = deque(processes)
        while batch := [ids.popleft() for _ in range(min(ENDED_AT_ONCE, len(ids)))]:
            for id in batch:
                process = processes.get(id)
                if process is not None and id not in spared:
                    has_told |= self._signal(process, kills=kills and process not in supervisors)
            if ids:
                await asyncio.sleep(0)  # these end before the next ones are told
            for id in batch:  # else the ids would hold the memory of all processes, and free it in one long turn
                if id not in processes:
                    self._told.pop(id, None)
        return has_told

    def _spared(self) -> set[int]:
        """The ids of the processes that their supervisor ends, or that end later."""
        spared = {pid.id for pid, supervisor in self._runtime.supervisors.items() if supervisor.status == RUNNING}
        if not self._includes_protected:
            spared.update(pid.id for pid in self._runtime.protected)
        return spared

    def _signal(self, process: Process, *, kills: bool) -> bool:
        if process is current.get() or process.coro is None:  # the caller of the stop, or a block of the program
            return False
        signal = KILL if kills else self._reason
        if self._told.get(process.pid.id) is signal:
            return False
        self._told[process.pid.id] = signal
        self._runtime.exit_signal(process, self._runtime.pid, signal, linked=False)
        return True

    async def _await_ends(self, tasks: list[asyncio.Task[object]], now: float, supervisors: set[Process]) -> bool:
        """Wait until the next round is due. Return False if the killed processes have had their time too."""
        give_up_at = self._kill_at + self._timeout
        if now < self._kill_at:
            await asyncio.wait(tasks, timeout=self._kill_at - now)
        elif supervisors:
            ended: set[asyncio.Task[object]] = set()
            while not ended and supervisors <= self._supervisors():  # One may have killed a child whose node hangs.
                ended, _ = await asyncio.wait(tasks, timeout=self._timeout, return_when=asyncio.FIRST_COMPLETED)
            self._kill_at = self._runtime.loop.time()
        elif now < give_up_at:
            await asyncio.wait(tasks, timeout=give_up_at - now)
        else:
            return False
        return True
