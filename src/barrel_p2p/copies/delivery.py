"""Delivers the writes of a copy that ends, because it is closed or its node stops. ``hand_over.py`` finds a taker.

``close`` can't wait. So the copy is closed for the program at once, and its replica *lingers* until the delivery has
ended. A copy that is opened again meanwhile needs the replica's name. It ends the delivery, and inherits the writes.

A delivery that fails logs a warning. The end of the program also raises an error if the writes exist nowhere else:

- ``FlushError`` in a client, whose files end with it. For a map it wants a member's *receipt*, as ``flush`` does.
- ``NotConnected`` in a member that has never found its cluster, unless its file has the writes, or it may be the first.

Any other member keeps the writes in its file, or was a part of its cluster, where a state ends with its last copy.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable
from contextlib import suppress
from contextvars import Context
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from barrel_p2p.copies.hand_over import NOT_JOINED, HandOver
from barrel_p2p.copies.holders import Name
from barrel_p2p.copies.sharing import Copy, Storage
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import BarrelError, FlushError, NotConnected
from barrel_p2p.membership.joining.status import JoinStatus
from barrel_p2p.replication.driver import STOP_PEER_TIMEOUT_S
from barrel_p2p.support.tasks import cancel_and_wait, start_task

log = logging.getLogger("barrel_p2p.maps")

DRAIN_S: Final = 20.0  # for copies and writes when a copy ends; gunicorn kills a worker after 30 s


class _Lingering(Struct, frozen=True):
    copy: Copy
    since: int | None  # the stamp of its first unconfirmed write
    task: asyncio.Task[None]


class Delivery:
    """The deliveries of one node."""

    def __init__(self, context: ServiceContext, status: JoinStatus, hand_over: HandOver) -> None:
        self._context = context
        self._status = status
        self._hand_over = hand_over
        self._lingering: dict[Name, _Lingering] = {}  # for at most ``DRAIN_S``, and the confirmation of a client
        self._loss: BarrelError | None = None

    def take_loss(self) -> BarrelError | None:
        """The error for the program's end, if writes of a client or of a node that never joined may be lost."""
        loss, self._loss = self._loss, None
        return loss

    def linger(self, name: Name, copy: Copy) -> None:
        """End the replica of a closed copy when another node has its writes."""
        if not (self._status.awaits_cluster or self._context.is_client):
            # A member that closes the last copy ends the state on purpose, so a lack of other holders is no loss.
            copy = replace(copy, storage=Storage.UNKNOWN)
        since = copy.replica.machine.unconfirmed
        task = start_task(self._linger(name, copy), self._context.runtime.loop, context=Context())
        self._lingering[name] = _Lingering(copy, since, task)

    async def _linger(self, name: Name, copy: Copy) -> None:
        await self.deliver(name, copy, DRAIN_S, f"has closed a {copy.kind}")
        del self._lingering[name]
        copy.end()

    def take_back(self, name: Name) -> Iterable[Any]:
        """End a replica that lingers, and return its unconfirmed writes."""
        lingering = self._lingering.pop(name, None)
        if lingering is None:
            return []
        lingering.task.cancel()
        lingering.copy.end()
        return [] if lingering.since is None else lingering.copy.writes_since(lingering.since)

    async def drain(self, copies: dict[Name, Copy], seconds: float) -> None:
        """Deliver the writes of the open copies, and wait for the closed ones."""
        deliveries = [self.deliver(name, copy, seconds, "stops") for name, copy in copies.items()]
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
                self._lingering.popitem()[1].copy.end()

    async def deliver(self, name: Name, copy: Copy, seconds: float, occasion: str) -> None:
        receipts = copy.receipts if copy.receipts is not None and copy.receipts.are_missing else None
        loss = None if receipts is None else FlushError(f"no member has confirmed the writes to the {copy} in time")
        why: str | None = f"no other copy has confirmed them within {seconds:g} s"
        try:
            with suppress(TimeoutError):
                async with self._context.timeout(seconds):
                    why = await self._hand_over.run(name, copy)
            if receipts is not None:  # The taker may have been another client, or may have refused the writes.
                await receipts.await_last(seconds if why is None else STOP_PEER_TIMEOUT_S)
                loss = None
        except FlushError as error:
            loss = error
            why = why or str(error)
        except Exception as error:  # The snapshot of a program's own type must not cost the maps their delivery.
            why = f"it has raised {error!r:.200}"
        finally:
            if not copy.replica.is_closed:  # Otherwise it was opened again.
                self._report(copy, occasion, why, loss)

    def _report(self, copy: Copy, occasion: str, why: str | None, loss: FlushError | None) -> None:
        node = self._context.name
        if why is not None:
            log.warning("%s %s, and other nodes may lack entries of its %s, because %s", node, occasion, copy, why)
        if self._loss is not None:
            return
        if loss is not None:
            self._loss = FlushError(f"this client ends, and its writes may be lost: {loss}", loss.reason)
        elif why is not None and self._context.is_client and copy.receipts is None and copy.storage is not Storage.FILE:
            self._loss = FlushError(f"this client ends, and its writes to the {copy} may be lost, because {why}")
        elif why == NOT_JOINED and not (copy.storage is Storage.FILE or self._status.may_be_first):
            text = f"no other node has the writes of {node} to the {copy}, because {self._status.wait_reason()}"
            self._loss = NotConnected(f"{text}. Check contact_nodes")
