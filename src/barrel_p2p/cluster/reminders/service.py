"""Sets and cancels the reminders of the cluster, and starts and stops what runs them on this node."""

from __future__ import annotations

import logging
from typing import Any

from barrel_p2p.cluster.placement.service import PlacementService
from barrel_p2p.cluster.reminders import runs
from barrel_p2p.cluster.reminders.absence import Absence
from barrel_p2p.cluster.reminders.copy import Copy
from barrel_p2p.cluster.reminders.kinds import kind_of, parked
from barrel_p2p.cluster.reminders.relay import Relay
from barrel_p2p.cluster.reminders.runner import Runner
from barrel_p2p.cluster.reminders.work import Work
from barrel_p2p.copies.service import Copies
from barrel_p2p.distribution.context import NodeService
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.errors import ConfigError, NotConnected
from barrel_p2p.maps.file_checks import REMINDERS, FileChecks
from barrel_p2p.membership.joining.service import JoiningService
from barrel_p2p.membership.service import Membership
from barrel_p2p.overlay.hyparview.events import Notification, PeerUp
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.process.process import Process
from barrel_p2p.registry.service import RegistryService
from barrel_p2p.replication.map_state import Put, Remove
from barrel_p2p.replication.service import Replication
from barrel_p2p.support.shown import Shown
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.reminders")


class RemindersService(NodeService):
    """The reminders of one node.

    Attributes:
        copy: The reminders, as this node knows them. It has been loaded. A client fills it only when it needs it.
        runner: Runs the reminders that are due.
    """

    def __init__(
        self,
        kernel: Kernel,
        copy: Copy,
        overlay: Overlay,
        replication: Replication,
        membership: Membership,
        joining: JoiningService,
        copies: Copies,
        placement: PlacementService,
        registry: RegistryService,
        file_checks: FileChecks,
    ) -> None:
        self._context = kernel
        self._is_client = kernel.is_client
        self._overlay = overlay
        self._joining = joining
        self._has_ever_joined = joining.mark.is_set or bool(copy.former_members)  # Older releases leave no mark.
        self._offline_kinds: set[str | None] = set()  # of the keys that it has written before it had ever joined
        self._has_subscribed = False
        self._membership = membership
        self._stopped = False
        self._file_checks = file_checks
        file_checks.reminders = copy.file
        self.copy = copy
        self.runner = Runner(copy, registry, joining, placement)
        self._delivery = self.runner.delivery
        self._relay = Relay(kernel, membership, self._store)
        self._absence = Absence(kernel, membership, joining, copy, self.runner.release_old)
        copy.attach(replication, membership, copies, self.runner.changed)
        if not self._is_client:
            copy.replicate()
        overlay.listen(self._view_changed)

    def start(self) -> None:
        self._absence.start()

    async def drain(self) -> None:
        self._delivery.drain()
        self.runner.withdraw()

    async def stop(self) -> None:
        self._stopped = True
        self._absence.stop()
        self.runner.stop()
        try:
            await self._delivery.close()
            await self.copy.hand_over()
        finally:
            await self.copy.stop()

    def add(self, work: Work) -> None:
        """Let this node call a function of the user."""
        self._check_running()
        self._joining.on_demand.require("it would run the function by itself")
        self.runner.add(work)

    def subscribe(self, process: Process) -> None:
        self._joining.on_demand.use()
        self.copy.replicate()
        self._delivery.subscribe(process)
        self._has_subscribed = True
        self.runner.follow_placement()

    def unsubscribe(self, process: Process) -> None:
        self._delivery.unsubscribe(process)

    async def put(self, key: Any, at_ms: int, payload: Any) -> None:
        if await self._write(key, self.copy.value(at_ms, payload)):
            text = "the reminder %s will wait, because it has no subscriber and no function: `handle` takes (kind, ...)"
            log.warning(text, Shown(key))

    async def remove(self, key: Any) -> None:
        await self._write(key, None)

    async def _write(self, key: Any, value: Any) -> bool:
        """Write as ``_store`` does, with the same result. A client asks a member to do it."""
        codec = self._context.codec
        key, value = codec.decode(codec.encode((key, value)))
        self._check_running()
        if not self._is_client:
            is_mistake = await self._store(key, value)
            if self._has_never_joined():
                self._offline_kinds.add(kind_of(key))
            return is_mistake
        await self._joining.on_demand.use_and_wait()
        table = self._membership.table  # A neighbour that is a client passes messages on to the members.
        has_cluster = any(table.has_other_members or not table[peer].is_client for peer in self._overlay.linked)
        if not has_cluster and not self._delivery.subscribers.any():
            raise NotConnected(
                "this client is in no cluster, so no other node would hear of its reminders: "
                "give it contact_nodes, or await node.join(...). If it has lost its cluster, try again later"
            )
        self.copy.prepare(Remove(key) if value is None else Put(key, value))
        result = await self._relay.write(key, value)
        if result is None:  # The members run Erlang, or are slow. They get the write from this client's own copy.
            result = await self._store(key, value)
            if has_cluster and not await self._reaches_member(key):
                raise NotConnected(
                    "no member answers this client, or their disks hang. So the change of the reminder may be lost "
                    "when the client ends: repeat it",
                    "no_answer",
                )
        return result

    async def _reaches_member(self, key: Any) -> bool:
        """Whether the file of a member has this client's write of a key."""
        for peer in self._overlay.linked:
            # The broadcast isn't enough, because it may reach this member only through others.
            if self._membership.table[peer].is_client or not await self.copy.deliver(peer, key):
                continue
            if await self._file_checks.ask(peer, REMINDERS) == "complete":
                return True
        return False

    async def _store(self, key: Any, value: Any) -> bool:
        """Write a value, or remove the key for None. Return whether the key seems to be a mistake."""
        self._check_running()
        self.copy.replicate()
        if value is None:
            await self.copy.write(Remove(key))
            return False
        if self.runner.is_for_function(key):
            value = (parked(value[0], self._context.wall_ms()), *value[1:])
        await self.copy.write(Put(key, value))
        return self.runner.is_near_miss(key) and not self._delivery.listeners()

    def _has_never_joined(self) -> bool:
        """Whether the node looks for a cluster that its data directory has never been in, and can't begin one."""
        status = self._joining.status
        has_joined = self._has_ever_joined or status.has_had_neighbour
        return status.awaits_cluster and not (has_joined or self._joining.may_be_first)

    def take_loss(self) -> NotConnected | None:
        """The error for the end of a node whose reminders nobody would run or cancel, as with a mistyped contact."""
        kinds, self._offline_kinds = self._offline_kinds, set()
        if not self._has_never_joined() or all(map(self._runs_itself, kinds)):
            return None
        text = f"no other node has the reminders that {self._context.name} has set or cancelled"
        return NotConnected(f"{text}, because {self._joining.status.wait_reason()}. Check contact_nodes")

    def _runs_itself(self, kind: str | None) -> bool:
        return self.runner.handles(kind) or (self._has_subscribed and not self.runner.is_for_function((kind,)))

    def _check_running(self) -> None:
        if self._stopped:
            raise ConfigError(f"{self._context.name} has stopped: use its reminders only while it runs")

    def _view_changed(self, what: Notification) -> None:
        if isinstance(what, PeerUp):
            self.copy.neighbour_up(Atom(what.peer))
            if self._overlay.is_first(what):  # it brings reminders that others may be firing just now
                self.runner.tell(runs.Joined())
