"""Opens and ends the copies of one node: those of maps, of reminders, and of a program's own CRDTs.

A *copy* is this node's replica of such a state. It *owes* the writes that no other node is known to have. It delivers
them when it is closed, or its node stops. ``hand_over.py`` finds a node that takes them.

``close`` can't wait. So the copy is closed for the program at once, and its replica *lingers* until the delivery has
ended. A copy that is opened again meanwhile needs the replica's name. It ends the delivery, and inherits the writes.

A delivery that fails logs a warning. The end of the program also raises an error if the writes exist nowhere else:

- ``FlushError`` in a client, whose files end with it. For a map it wants a member's confirmation, a *receipt*.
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
from barrel_p2p.copies.holders import Everywhere, Name
from barrel_p2p.copies.sharing import Copy, Sharing, Storage
from barrel_p2p.copies.syncing import Syncing
from barrel_p2p.distribution.context import NodeService
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.errors import BarrelError, FlushError, NotConnected
from barrel_p2p.membership.joining.service import JoiningService
from barrel_p2p.membership.service import Membership
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.replication.driver import STOP_PEER_TIMEOUT_S
from barrel_p2p.replication.service import Replication
from barrel_p2p.support.tasks import cancel_and_wait, start_task

log = logging.getLogger("barrel_p2p.maps")

DRAIN_S: Final = 20.0  # for copies and writes when a copy ends; gunicorn kills a worker after 30 s


class _Lingering(Struct, frozen=True):
    copy: Copy
    since: int | None  # the stamp of its first unconfirmed write
    task: asyncio.Task[None]


class Copies(NodeService):
    def __init__(
        self,
        kernel: Kernel,
        overlay: Overlay,
        replication: Replication,
        membership: Membership,
        joining: JoiningService,
    ) -> None:
        self._kernel = kernel
        self._joining = joining
        self.status: Final = joining.status
        self.sharing: Final = Sharing(kernel, overlay, membership)
        self.holders: Final = self.sharing.holders
        self.syncing: Final = Syncing(kernel, overlay, replication, membership, joining, self.holders)
        self._hand_over = HandOver(kernel, overlay, membership.table, self.syncing)
        self._open: dict[Name, Copy] = {}
        self._lingering: dict[Name, _Lingering] = {}  # for at most ``DRAIN_S``, and the confirmation of a client
        self._loss: BarrelError | None = None
        self._keeps_data = False  # A copy has ended whose file may have what no other node has.

    # --- opening and closing ------------------------------------------------------------------------------------------

    def open(self, name: Name, copy: Copy) -> None:
        self._open[name] = copy
        if not isinstance(name, Everywhere):
            self._joining.on_demand.use()
            self.sharing.add(name, copy)

    def close(self, name: Name, *, delivers: bool = True) -> None:
        """End a copy. If it owes writes, its replica lingers until another node has them."""
        copy = self._open.pop(name, None)
        if copy is None:  # The node has stopped.
            return
        is_only_copy = bool(copy.replica.machine.size) and not self.holders.of(name)
        if is_only_copy or (copy.owes_writes and not delivers):
            self._keep_data_of(copy)
        is_whole_cluster = self.syncing.is_alone(name) and not self._kernel.is_client
        is_being_pulled = bool(copy.replica.machine.receivers)
        if delivers and not is_whole_cluster and (copy.owes_writes or is_being_pulled):
            if not (self.status.awaits_cluster or self._kernel.is_client):
                # A member that closes the last copy ends the state on purpose, so a lack of other holders is no loss.
                copy = replace(copy, storage=Storage.UNKNOWN)
            since = copy.replica.machine.unconfirmed
            task = start_task(self._linger(name, copy), self._kernel.runtime.loop, context=Context())
            self._lingering[name] = _Lingering(copy, since, task)
        else:
            copy.end()
        self.sharing.remove(name)
        self.syncing.news.set()

    async def _linger(self, name: Name, copy: Copy) -> None:
        await self._deliver(name, copy, DRAIN_S, f"has closed a {copy.kind}")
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

    # --- stopping -----------------------------------------------------------------------------------------------------

    @property
    def owes_writes(self) -> bool:
        return any(copy.owes_writes for copy in self._open.values())

    async def drain(self, seconds: float = DRAIN_S) -> None:
        """Deliver the writes of the open copies, and wait for the closed ones."""
        deliveries = [self._deliver(name, copy, seconds, "stops") for name, copy in self._open.items()]
        if self._lingering:
            deliveries.append(self._await_lingering(seconds))
        await asyncio.gather(*deliveries)

    async def _await_lingering(self, seconds: float) -> None:
        if tasks := [each.task for each in self._lingering.values()]:
            with suppress(TimeoutError):
                async with self._kernel.timeout(seconds):
                    await asyncio.wait(tasks)

    async def end(self, name: Name, seconds: float) -> None:
        """Deliver what was written since the drain, and close the copy. Its service stops."""
        try:
            if name in self._open and self._open[name].owes_writes:
                await self._deliver(name, self._open[name], seconds, "stops")
        finally:
            self.close(name, delivers=False)

    async def stop(self) -> None:
        while self._open:
            name, copy = self._open.popitem()
            self._keep_data_of(copy)
            self.sharing.remove(name)
        try:
            await cancel_and_wait(*(each.task for each in self._lingering.values()))
        finally:
            while self._lingering:
                self._lingering.popitem()[1].copy.end()
        if not self._keeps_data:
            self._joining.say_goodbye()

    def _keep_data_of(self, copy: Copy) -> None:
        self._keeps_data |= copy.storage is not Storage.MEMORY

    def take_loss(self) -> BarrelError | None:
        """The error for the program's end, if writes of a client or of a node that never joined may be lost."""
        loss, self._loss = self._loss, None
        return loss

    # --- one delivery -------------------------------------------------------------------------------------------------

    async def _deliver(self, name: Name, copy: Copy, seconds: float, occasion: str) -> None:
        receipts = copy.receipts if copy.receipts is not None and copy.receipts.are_missing else None
        loss = None if receipts is None else FlushError(f"no member has confirmed the writes to the {copy} in time")
        why: str | None = f"no other copy has confirmed them within {seconds:g} s"
        try:
            with suppress(TimeoutError):
                async with self._kernel.timeout(seconds):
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
        node = self._kernel.name
        if why is not None:
            self._keep_data_of(copy)
            log.warning("%s %s, and other nodes may lack entries of its %s, because %s", node, occasion, copy, why)
        if self._loss is not None:
            return
        if loss is not None:
            self._loss = FlushError(f"this client ends, and its writes may be lost: {loss}", loss.reason)
        elif why is not None and self._kernel.is_client and copy.receipts is None and copy.storage is not Storage.FILE:
            self._loss = FlushError(f"this client ends, and its writes to the {copy} may be lost, because {why}")
        elif why == NOT_JOINED and not (copy.storage is Storage.FILE or self._joining.may_be_first):
            text = f"no other node has the writes of {node} to the {copy}, because {self.status.wait_reason()}"
            self._loss = NotConnected(f"{text}. Check contact_nodes")
