"""Stores the reminders of the cluster, and fires those of this node."""

from __future__ import annotations

import contextlib
import logging
from collections import deque
from collections.abc import Hashable, Sequence
from itertools import islice
from typing import Any, Final

from barrel_p2p.cluster.placement.rendezvous import RING_SIZE
from barrel_p2p.cluster.placement.service import PlacementService
from barrel_p2p.cluster.reminders import alarms, runs
from barrel_p2p.cluster.reminders.absence import AbsenceDriver
from barrel_p2p.cluster.reminders.copy import Copy, ReminderState
from barrel_p2p.cluster.reminders.kinds import parked
from barrel_p2p.cluster.reminders.mailboxes import Mailboxes
from barrel_p2p.cluster.reminders.runner import Runner
from barrel_p2p.cluster.reminders.work import Work
from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.context import NodeService
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.distribution.peer_driver import PeerDriver
from barrel_p2p.errors import ConfigError, NotConnected
from barrel_p2p.membership.joining.service import JoiningService
from barrel_p2p.membership.service import Membership
from barrel_p2p.overlay.hyparview.events import Notification, PeerUp
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.process.process import Process
from barrel_p2p.registry.api import Registry
from barrel_p2p.registry.service import RegistryService
from barrel_p2p.replication.entry import Entry
from barrel_p2p.replication.hlc import to_term
from barrel_p2p.replication.map_state import Put, Remove
from barrel_p2p.replication.ormap import Change
from barrel_p2p.replication.service import Replication
from barrel_p2p.replication.wire import Rules
from barrel_p2p.support.shown import Shown
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.node_name import is_visitor
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.reminders")

REMINDERS: Final = Atom("barrel_p2p_reminder_replica")  # the replicated instance, shared with Erlang nodes
LISTENERS: Final = Atom("barrel_p2p_reminders")  # the service that nodes offer while a process listens there
EVENT: Final = Atom("barrel_p2p_reminder")
FIRE: Final = Atom("fire")
MAX_REMINDERS: Final = 200_000  # with those that have fired in the last hour; not measured
MAX_BYTES: Final = 256 << 20  # of memory for them
MAX_PAYLOAD: Final = 1 << 16  # each travels through every node, and stays on its disk
CHANGES_AT_ONCE: Final = 500  # that the alarms hear of in one turn of the event loop; not measured


class RemindersService(PeerDriver, NodeService):
    """Gives due reminders to subscribers.

    Attributes:
        copy: The reminders, as this node knows them.
        runner: Calls the functions of the reminders that are not for subscribers.
    """

    def __init__(
        self,
        kernel: Kernel,
        overlay: Overlay,
        replication: Replication,
        membership: Membership,
        joining: JoiningService,
        placement: PlacementService,
        registry: Registry,
        registry_service: RegistryService,
    ) -> None:
        self._name = kernel.name
        self._codec = kernel.codec
        self._registry = registry
        self._replication = replication
        self._membership = membership
        self._changes: deque[Change] = deque()  # that the alarms have yet to hear of
        self._unread: dict[Hashable, Entry] = {}  # that are yet to be set again
        self._draining = False
        self._mailboxes = Mailboxes(kernel.runtime, self._left_unread)
        self._state = ReminderState(
            kernel.name,
            kernel.wall_ms(),
            clock=replication.clock,
            rules=Rules(check=alarms.check, max_value_bytes=MAX_PAYLOAD),
            max_entries=MAX_REMINDERS,
            max_bytes=MAX_BYTES,
            check_size=kernel.check_size,
        )
        self.copy = Copy(kernel, replication, REMINDERS, self._state, self._changed)
        self._old = list(self._state.map.view.values())
        self.runner = Runner(kernel, self.copy, registry_service, joining, lambda: self._old)
        self._absence = AbsenceDriver(kernel, membership, joining, self.copy, self._release_old)
        self._machine = alarms.Alarms(
            kernel.name, self._state.map, owner=placement.api.owner, listeners=self._listeners, now=kernel.now()
        )
        super().__init__(self._machine, kernel, LISTENERS)
        placement.watch(lambda partitions: self.tell(alarms.Moved(partitions)))
        overlay.listen(self._membership_changed)

    def start(self) -> None:
        self._absence.start(has_reminders=bool(self._old))

    async def drain(self) -> None:
        self._draining = True
        self._listeners()
        self.runner.withdraw()

    async def stop(self) -> None:  # type: ignore[override]
        super().stop()
        self._absence.stop()
        self.runner.stop()
        self._mailboxes.close()
        try:
            while self._unread:
                self._set_again()
                await self._context.sleep(0)
            if not await self.copy.hand_over() and is_visitor(self._name) and (count := self.copy.count_own()):
                log.warning("%d reminders of this client may be lost: no member has confirmed that it has them", count)
        finally:
            await self.copy.close()

    async def put(self, key: Any, at_ms: int, payload: Any) -> None:
        version = to_term(self._state.clock.now(self._context.wall_ms()))
        key, payload = self._codec.decode(self._codec.encode((key, payload)))
        if self.runner.is_for_function(key):
            at_ms = parked(at_ms, self._context.wall_ms())
        await self._write(Put(key, (at_ms, payload, version)))
        if self.runner.is_near_miss(key) and not self._registry.lookup(LISTENERS):
            text = "the reminder %s will wait, because it has no subscriber and no function: `handle` takes (kind, ...)"
            log.warning(text, Shown(key))

    def add(self, work: Work) -> None:
        """Let this node call a function of the user."""
        self._check_running()
        if is_visitor(self._name) and not self._context.options.contact_nodes and not self._is_in_cluster():
            raise NotConnected(
                "this client is in no cluster, so it would run the function by itself: "
                "give it contact_nodes, or await node.join(...) first"
            )
        self.runner.add(work)

    async def remove(self, key: Any) -> None:
        await self._write(Remove(self._codec.decode(self._codec.encode(key))))

    def _check_running(self) -> None:
        if self._stopped:
            raise ConfigError(f"{self._name} has stopped: use its reminders only while it runs")

    async def _write(self, operation: Put | Remove) -> None:
        self._check_running()
        if is_visitor(self._name) and not self._is_in_cluster() and not self._mailboxes.any():
            raise NotConnected(
                "this client is in no cluster, so no other node would hear of its reminders: "
                "give it contact_nodes, or await node.join(...). If it has lost its cluster, try again later"
            )
        await self.copy.write(operation)

    def _is_in_cluster(self) -> bool:
        neighbours = self._replication.neighbours
        return bool(neighbours) and (not all(map(is_visitor, neighbours)) or bool(self._membership.table.members()))

    def subscribe(self, process: Process) -> None:
        self._mailboxes.add(process)
        if not self._draining and self._registry.lookup_local(LISTENERS) is None:
            lives_with_node = self._context.runtime.names["net_kernel"]
            self._registry.register(LISTENERS, lives_with_node.pid)
        self.tell(alarms.Listening())

    def unsubscribe(self, process: Process) -> None:
        self._mailboxes.remove(process)
        self._listeners()

    # --- changes ------------------------------------------------------------------------------------------------------

    def _changed(self, changes: Sequence[Change]) -> None:
        for old, new in changes:
            if new is not None and (old is None or not old.live):  # a fired reminder was cancelled or replaced
                self._mailboxes.forget(new.index)
                self._unread.pop(new.index, None)
        self.runner.progress.changed(changes)
        self._tell_later(changes)  # because firing writes

    def _release_old(self) -> None:
        old, self._old = self._old, []
        self._tell_later([Change(None, entry) for entry in old])

    def _tell_later(self, changes: Sequence[Change]) -> None:
        if changes and not self._changes:
            self._context.call_soon(self._tell_changes)
        self._changes.extend(changes)

    def _tell_changes(self) -> None:
        changes = [self._changes.popleft() for _ in range(min(len(self._changes), CHANGES_AT_ONCE))]
        if self._changes:
            self._context.call_soon(self._tell_changes)
        self.tell(alarms.Changed(changes))
        self.runner.changed(changes)

    # --- reminders that nobody has read -------------------------------------------------------------------------------

    def _left_unread(self, entries: Sequence[Entry]) -> None:
        if not self._unread and not self._stopped:
            self._context.call_soon(self._set_again)
        self._unread.update((entry.index, entry) for entry in entries)

    def _set_again(self) -> None:
        """Each keeps its value, and so its time and its token."""
        for index in list(islice(self._unread, alarms.PER_TURN)):
            self.copy.set_again(self._unread.pop(index))
        if self._unread and not self._stopped:
            self._context.call_soon(self._set_again)

    # --- firing -------------------------------------------------------------------------------------------------------

    def _membership_changed(self, what: Notification) -> None:
        """The first neighbour brings reminders that others may be firing just now."""
        if isinstance(what, PeerUp) and len(self._replication.neighbours) <= 1:
            self.tell(alarms.Moved(range(RING_SIZE)))
            self.runner.tell(runs.Joined())

    def _listeners(self) -> list[Atom]:
        """The nodes where a process listens. Other nodes are told when the last one here has ended."""
        listens = self._mailboxes.any() and not self._draining
        if not listens and self._registry.lookup_local(LISTENERS) is not None:
            self._registry.unregister(LISTENERS)
        return [service.node for service in self._registry.lookup(LISTENERS) if listens or service.node != self._name]

    def received(self, channel: Channel, term: Any) -> None:
        match term:
            case (Atom() as what, key, int() as number) if what == FIRE:
                with contextlib.suppress(ValueError, RecursionError):  # no node has such a key
                    self.tell(alarms.FireAsked(term_key(key), number))

    def _handle(self, event: Any) -> Sequence[Any]:
        return self._machine.handle(event, now=self._context.now(), wall_ms=self._context.wall_ms())

    def _perform(self, action: Any) -> None:
        match action:
            case alarms.Fire(entry) | alarms.AskToFire(_, entry) if self.runner.is_for_function(entry.key):
                pass  # a node with the function will park it
            case alarms.Fire(entry):
                key, payload = self._codec.decode(self._codec.encode((entry.key, entry.value[1])))
                self._mailboxes.deliver((EVENT, key, payload, alarms.token(entry)), entry)
                self.copy.remove_fired(entry)
            case alarms.AskToFire(node, entry):
                self._send(node, (FIRE, entry.key, alarms.token(entry)), dial=True)
