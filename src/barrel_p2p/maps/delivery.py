"""Delivers the writes of a copy that ends, because its map is closed or its node stops. ``hand_over.py`` finds a taker.

``close`` can't wait. So the map is closed for the program at once, and its replica *lingers* until the delivery has
ended. A map that is opened again meanwhile needs the replica's name. It ends the delivery, and inherits the writes.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from contextvars import Context
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import FlushError
from barrel_p2p.maps.hand_over import HandOver
from barrel_p2p.maps.holders import Name
from barrel_p2p.maps.map import ReplicatedMap
from barrel_p2p.maps.sharing import Shared
from barrel_p2p.replication.driver import STOP_PATIENCE_S
from barrel_p2p.replication.entry import Entry
from barrel_p2p.support.tasks import cancel_and_wait, start_task
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.maps")

DRAIN_S: Final = 20.0  # for copies and writes when a copy ends; gunicorn kills a worker after 30 s


class _Lingering(Struct, frozen=True):
    map: ReplicatedMap
    since: int | None  # the stamp of its first unconfirmed write
    task: asyncio.Task[None]


class Delivery:
    """The deliveries of one node.

    Attributes:
        loss: Why no member has taken some writes of this client. Its copies end with it, so its program must know.
    """

    def __init__(self, context: ServiceContext, hand_over: HandOver) -> None:
        self._context = context
        self._hand_over = hand_over
        self._lingering: dict[Atom, _Lingering] = {}  # for at most ``DRAIN_S``, and the confirmation of a client
        self.loss: FlushError | None = None

    def linger(self, closed: ReplicatedMap, shared: Shared, *, has_joined: bool) -> None:
        """End the replica of a closed map when another node has its writes."""
        if has_joined and not self._context.is_client:  # If no other member has the map, this one means to end it.
            shared = replace(shared, is_volatile=False)
        since = shared.replica.machine.unconfirmed
        task = start_task(self._linger(closed, shared), self._context.runtime.loop, context=Context())
        self._lingering[closed.name] = _Lingering(closed, since, task)

    async def _linger(self, closed: ReplicatedMap, shared: Shared) -> None:
        await self._deliver(closed.name, shared, DRAIN_S, "has closed a map")
        del self._lingering[closed.name]
        closed._end_replica()

    def take_back(self, name: Atom) -> list[Entry]:
        """End a replica that lingers, and return its unconfirmed writes."""
        lingering = self._lingering.pop(name, None)
        if lingering is None:
            return []
        lingering.task.cancel()
        lingering.map._end_replica()
        return [] if lingering.since is None else lingering.map._writes_since(lingering.since)

    async def drain(self, copies: dict[Name, Shared], seconds: float) -> None:
        """Deliver the writes of the open copies, and wait for the closed ones."""
        deliveries = [self._deliver(name, shared, seconds, "stops") for name, shared in copies.items()]
        if self._lingering:
            deliveries.append(self._await_lingering(seconds))
        await asyncio.gather(*deliveries)

    async def _await_lingering(self, seconds: float) -> None:
        if tasks := [each.task for each in self._lingering.values()]:
            with suppress(TimeoutError):
                async with self._context.timeout(seconds):
                    await asyncio.wait(tasks)

    async def stop(self) -> None:
        try:
            await cancel_and_wait(*(each.task for each in self._lingering.values()))
        finally:
            while self._lingering:
                self._lingering.popitem()[1].map._end_replica()

    async def _deliver(self, name: Name, shared: Shared, seconds: float, occasion: str) -> None:
        is_owed = self._context.is_client and shared.replica.machine.unconfirmed is not None
        flushing = shared.flushing if is_owed else None
        loss = None if flushing is None else FlushError(f"no member has confirmed the writes to the map {name} in time")
        why: str | None = "its time is up"
        try:
            with suppress(TimeoutError):
                async with self._context.timeout(seconds):
                    why = await self._hand_over.run(name, shared.replica, is_volatile=shared.is_volatile)
            if flushing is not None:  # A hand-over doesn't learn of refusals, and takes another client for enough.
                await flushing.flush(seconds if why is None else STOP_PATIENCE_S)
                loss = None
        except FlushError as error:
            loss = error
            why = why or str(error)
        except Exception as error:  # The snapshot of a program's own type must not cost the maps their delivery.
            why = f"it has raised {error!r:.200}"
        finally:
            if not shared.replica.is_closed:  # Otherwise the map was opened again.
                self._report(shared, occasion, why, loss)

    def _report(self, shared: Shared, occasion: str, why: str | None, loss: FlushError | None) -> None:
        if loss is not None and self.loss is None:
            self.loss = FlushError(f"this client ends, and its writes may be lost: {loss}", loss.reason)
        if why is not None:
            text = "%s %s, and other nodes may lack entries of its %s, because %s"
            log.warning(text, self._context.name, occasion, shared.label, why)
