"""Offers the pooled servers of this node: after their ``init``, when the node has joined and its maps have caught up.

The start of a server doesn't wait for the node. It would block its supervisor for as long as the node is cut off.
Within ``hold_readiness`` the program still prepares the server, perhaps by calling it. So only its own node finds it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Hashable
from contextvars import Context
from enum import Enum, auto
from typing import Any

from msgspec import Struct

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import BarrelError
from barrel_p2p.maps.service import MapsService
from barrel_p2p.membership.joining.service import JoiningService
from barrel_p2p.process.current import caller_in
from barrel_p2p.process.isolation import Isolation
from barrel_p2p.process.reasons import reason_of
from barrel_p2p.process.signals import Monitor
from barrel_p2p.registry.service import RegistryService, copied, name_key
from barrel_p2p.support.shown import shown
from barrel_p2p.support.tasks import Tasks
from barrel_p2p.support.waiting import wait_until
from barrel_p2p.term.types import Pid

log = logging.getLogger("barrel_p2p.registry")


class _Stage(Enum):
    IN_INIT = auto()
    WAITING = auto()  # for the node to join, and for its maps
    HELD = auto()  # by ``hold_readiness``


class _Reservation(Struct):
    """A server that is not offered yet."""

    name: Any
    pid: Pid
    monitor: Monitor
    stage: _Stage = _Stage.IN_INIT
    offering: asyncio.Task[None] | None = None


class Offers:
    """The node isn't ready while it has reservations. So a rolling update waits for its servers.

    Attributes:
        on_unready: Functions that are called after each new reservation.
    """

    def __init__(
        self,
        context: ServiceContext,
        registry: RegistryService,
        joining: JoiningService,
        maps: MapsService,
        is_readiness_held: Callable[[], bool],
    ) -> None:
        self._is_readiness_held = is_readiness_held
        self._runtime = context.runtime
        self._codec = context.codec
        self._registry = registry
        self._joining = joining
        self._maps = maps
        self._reserved: dict[Hashable, _Reservation] = {}
        self._retired: dict[Hashable, Pid] = {}
        self._changed = asyncio.Event()
        self._tasks = Tasks(context.runtime.loop)
        self.on_unready: list[Callable[[], None]] = []
        joining.on_ready.append(self._changed.set)

    def holder(self, name: Any) -> Pid | None:
        """The process of this node that has a name, whether it is offered yet or not."""
        key = name_key(name)
        entry = self._reserved.get(key) or self._registry.local.get(key)
        return None if entry is None else entry.pid

    def last_holder(self, name: Any) -> Pid | None:
        """The holder, or else a retired one that still cleans up."""
        return self.holder(name) or self._retired.get(name_key(name))

    def reserve(self, name: Any, pid: Pid) -> Pid:
        holder = self.holder(name)
        if holder is not None:
            return holder
        name = copied(name)
        self._isolate(name, pid)
        self._registry.meters.track(name, "pool")
        monitor = self._runtime.watch(pid, lambda _: self._release(name))
        self._reserved[name_key(name)] = _Reservation(name, pid, monitor)
        for watcher in self.on_unready:
            watcher()
        return pid

    def _isolate(self, name: Any, pid: Pid) -> None:
        """A caller can't choose its instance, so a local one gets copies too."""
        process = self._runtime.find(pid)
        if process is not None and process.isolation is None:
            process.isolation = Isolation(self._codec, f"an instance of the pool {shown(name, 100)}", logger=log.name)

    def offer(self, name: Any) -> None:
        reservation = self._reserved[name_key(name)]
        reservation.stage = _Stage.WAITING
        if self._can_serve() and not self._is_readiness_held():
            self._register(reservation)
            return
        if self._can_serve():
            self._hold(reservation)
        reservation.offering = self._tasks.start(self._offer_later(reservation), Context())

    def is_waiting(self, name: Any) -> bool:
        """Whether a server of that name has started, and waits for its node."""
        reservation = self._reserved.get(name_key(name))
        return reservation is not None and reservation.stage is _Stage.WAITING

    def held_instance(self, name: Any) -> Pid | None:
        """The server that takes the requests of this node only."""
        reservation = self._reserved.get(name_key(name))
        return reservation.pid if reservation is not None and reservation.stage is _Stage.HELD else None

    def withdraw(self, name: Any) -> None:
        self._release(name)
        self._registry.unregister(name)

    def retire(self, name: Any, pid: Pid) -> None:
        """Withdraw a server that cleans up. Its successor may need what it releases, such as a port."""
        if self.holder(name) != pid:
            return
        self.withdraw(name)
        key = name_key(name)
        self._retired[key] = pid
        self._runtime.watch(pid, lambda _: self._forget(key, pid))

    async def wait_for(self, name: Any, timeout: float | None) -> None:
        await wait_until(lambda: not self.is_waiting(name), self._changed, timeout)

    def is_called_from_init(self) -> bool:
        """Whether the current task runs the ``init`` of a server that has a reservation."""
        caller = caller_in(self._runtime)
        if caller is None or caller.task is not asyncio.current_task():
            return False
        return any(each.pid == caller.pid and each.stage is _Stage.IN_INIT for each in self._reserved.values())

    def are_complete(self) -> bool:
        return not self._reserved

    def unready_reasons(self) -> list[str]:
        reasons = []
        for reservation in self._reserved.values():
            server = f"its server for the pool {shown(reservation.name, 80)}"
            if reservation.stage is _Stage.IN_INIT:
                reasons.append(f"the init of {server} has not returned")
            elif self._joining.ready and self._maps.is_ready() and self._maps.catching_up():  # else others tell why
                reasons.append(f"{server} waits for a map to catch up")
        return reasons

    def stop(self) -> None:
        self._tasks.cancel()

    def _can_serve(self) -> bool:
        return self._joining.ready and not self._maps.catching_up()

    def _hold(self, reservation: _Reservation) -> None:
        reservation.stage = _Stage.HELD
        self._registry.early_casts.release(reservation.name)
        self._changed.set()

    async def _offer_later(self, reservation: _Reservation) -> None:
        await wait_until(lambda: self._joining.ready, self._changed)
        while self._maps.catching_up() or self._is_readiness_held():
            if self._maps.catching_up():
                await asyncio.wait(self._maps.catching_up())
            else:
                self._hold(reservation)
                await wait_until(lambda: not self._is_readiness_held(), self._runtime.may_be_ready)
        reservation.offering = None
        try:
            self._register(reservation)
        except (BarrelError, ValueError) as error:
            text = "the server for the pool %s ends, because it can't be offered: %s"
            log.error(text, shown(reservation.name), error)
            process = self._runtime.find(reservation.pid)
            if process is not None:
                self._runtime.terminate(process, reason_of(error))

    def _register(self, reservation: _Reservation) -> None:
        self._release(reservation.name)
        if not self._registry.has_withdrawn:  # A stopping node must not attract calls again.
            self._registry.register(reservation.name, reservation.pid, {})

    def _forget(self, key: Hashable, pid: Pid) -> None:
        if self._retired.get(key) == pid:
            del self._retired[key]

    def _release(self, name: Any) -> None:
        reservation = self._reserved.pop(name_key(name), None)
        if reservation is not None:
            self._runtime.end_monitor(reservation.monitor)
            if reservation.offering is not None:
                reservation.offering.cancel()
            self._changed.set()
            self._runtime.may_be_ready.set()
