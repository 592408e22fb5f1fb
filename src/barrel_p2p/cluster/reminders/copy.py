"""This node's copy of the reminders: in memory, on its disk, and on its way to other nodes.

Tombstones expire. After that, only the version vector keeps a node that was away from bringing a reminder back (see
``replication.version_vector``). Replicas exchange their vectors every five minutes, so the last reminders of a node
that leaves would be in nobody's vector. A node therefore compares its copy with a neighbour soon after it has set a
reminder. ``copies`` does so at its stop, and delivers its last writes.

Most clients have no copy (``relay``).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Hashable, Sequence
from contextlib import closing, suppress
from typing import Any, Final

from barrel_p2p.cluster.placement.rendezvous import partition
from barrel_p2p.cluster.reminders.begun import BegunReminders
from barrel_p2p.cluster.reminders.file import FILE, ReminderFile
from barrel_p2p.cluster.reminders.kinds import check, token
from barrel_p2p.copies import sharing
from barrel_p2p.copies.holders import Everywhere
from barrel_p2p.copies.service import Copies
from barrel_p2p.disk.jobs import DiskTask
from barrel_p2p.distribution.context import NodeService, ServiceContext
from barrel_p2p.errors import MessageTooLarge, StoreError
from barrel_p2p.membership.service import Membership
from barrel_p2p.replication.driver import ReplicaDriver
from barrel_p2p.replication.entry import Entry, tombstone
from barrel_p2p.replication.hlc import Clock, pack, successor, to_term
from barrel_p2p.replication.map_state import Announce, Commit, MapFull, MapState, Put, Remove
from barrel_p2p.replication.ormap import Change
from barrel_p2p.replication.service import Replication
from barrel_p2p.replication.version_vector import Span
from barrel_p2p.replication.wire import Rules, delta_slices
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.bounded import put_newest
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.slices import in_slices
from barrel_p2p.support.tasks import start_task
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.node_name import has_ephemeral_name
from barrel_p2p.term.tolerance import unchecked
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.reminders")

REMINDERS: Final = Atom("barrel_p2p_reminder_replica")  # the replicated instance, shared with Erlang nodes
MAX_REMINDERS: Final = 200_000  # with those that have fired in the last hour
MAX_BYTES: Final = 256 << 20  # of memory for them
MAX_PAYLOAD: Final = 1 << 16  # each travels through every node, and stays on its disk
NEXT_MS_S: Final = 0.002  # a sleep that ends in a later millisecond, although uvloop rounds its clock
# From a write to the comparison, which many writes share. While copies differ, it grows to the replicas' own interval.
COMPARE: Final = Backoff(1.0, 30.0)
NAME: Final = Everywhere("reminders")
DELIVERY_TIMEOUT_S: Final = 3.0  # for the writes of processes that end with their node
SEND_OFF_S: Final = 0.1  # for a neighbour's answer. Without one, the transport has still had time to send.
INDEXED_AT_ONCE: Final = 1000  # reminders in one turn of the event loop
MAX_CACHED_KEYS: Final = 1024  # with their partitions; more than a node has between a write and its prompt run
NO_ROOM: Final = "the reminder isn't set: the cluster has too many reminders already"
RECENT_MS: Final = 1_200_000  # within which a vector has heard of each living node: four of its periods


class ReminderState(MapState):
    """A map that tells when it was found equal to the copy of a neighbour. Both have exchanged their vectors then."""

    agreed: Callable[[], None]

    def believe(self, vector: Any, wall_ms: int) -> None:
        super().believe(vector, wall_ms)
        self.agreed()


class Copy(NodeService):
    """The map of reminders. ``load`` comes first, then ``attach``, and then ``replicate`` if the node needs it.

    Attributes:
        file: The copy on the disk.
        begun: The reminders that this node has lately begun to run, or whose functions it has seen finish.
        caught_up: Whether this copy has been equal to that of a neighbour since the start.
        key_changed: Called with each key that is loaded or changed, and with whether it has a reminder.
        former_members: The nodes that had other copies when this node ran last.
    """

    _replica: ReplicaDriver

    def __init__(self, context: ServiceContext, clock: Clock) -> None:
        self.context = context
        self._state = ReminderState(
            context.name,
            context.wall_ms(),
            clock=clock,
            rules=Rules(check=lambda entry: check(entry, self.partition_of), max_value_bytes=MAX_PAYLOAD),
            max_entries=MAX_REMINDERS,
            max_bytes=MAX_BYTES,
            check_size=context.check_size,
        )
        self._state.agreed = self._agreed
        self._timers = Timers(context)
        self.begun = BegunReminders(self._timers)
        self.file = ReminderFile(context, self._state, self._commit_written)
        self._partitions: dict[Hashable, int] = {}  # of the latest keys, by ``term_key``
        self._is_flush_due = False
        self._unsent: dict[Hashable, None] = {}  # until the next turn of the event loop
        self._unconfirmed = False  # this node has written since the copies were last found equal
        self._written_meanwhile = False  # and since the last comparison began
        # An entry stays until the next comparison.
        self._clients: dict[Atom, Span] = {}  # what the vector said of the clients among the neighbours
        self.key_changed: Callable[[Any, bool], None] = lambda key, is_live: None
        self._flushing: asyncio.Task[None] | None = None
        self._is_closed = self.is_replicated = self.caught_up = False

    async def load(self) -> None:
        """Read the disk, and let the event loop turn meanwhile."""
        if self.context.listing.exists(FILE):
            with closing(DiskTask(self.file.load())) as loading:
                await loading.finish()
            async for entries in in_slices(self.entries(), INDEXED_AT_ONCE):
                for entry in entries:
                    self.key_changed(entry.key, True)
        else:
            self.file.record_members([])
        self.former_members = self._members = self._read_members()

    def attach(
        self,
        replication: Replication,
        membership: Membership,
        copies: Copies,
        notify: Callable[[Sequence[Change]], None],
    ) -> None:
        self._replication, self._table, self._notify = replication, membership.table, notify
        self._copies = copies

    def replicate(self) -> None:
        """Keep the copy up to date from now on."""
        if not self.is_replicated and not self._is_closed:
            self.is_replicated = True
            self._replica = self._replication.open(
                REMINDERS, self._state, notify=self._changed, persist=self.file.update, slices=delta_slices
            )
            # The caller of a client's write has had its confirmation or its error, so the end raises none.
            self._copies.open(NAME, sharing.Copy(self._replica, NAME.label, "", sharing.Storage.FILE))

    def _changed(self, changes: Sequence[Change]) -> None:
        for change in changes:
            self.key_changed(change.key, change.new is not None and change.new.live)
        self._notify(changes)

    async def stop(self) -> None:
        if self._is_closed:
            return
        self._is_closed = True
        self._timers.close()
        try:
            if self._flushing is not None:
                await self._flushing
            await self.file.settled()
        finally:
            self._announce()
            if self.is_replicated:
                self._replication.close(REMINDERS)  # it writes to the file
            await self.file.aclose()

    def find(self, index: Hashable) -> Entry | None:
        """The live entry of a key, by its ``term_key``."""
        return self._state.map.view.get(index)

    def entries(self) -> list[Entry]:
        """The live entries."""
        return list(self._state.map.view.values())

    def partition_of(self, entry: Entry) -> int:
        """The hash of a key is costly, and a node needs it at each step of a reminder.

        Raises:
            ValueError: The key has no portable hash, and so no owner.
        """
        part = self._partitions.get(entry.index)
        if part is None:
            part = partition(entry.key)
            put_newest(self._partitions, entry.index, part, MAX_CACHED_KEYS)
        return part

    # --- writes -------------------------------------------------------------------------------------------------------

    def value(self, at_ms: int, payload: Any) -> tuple[int, Any, Any]:
        """The value of a reminder, with a new token."""
        return at_ms, payload, to_term(self._state.clock.now(self.context.wall_ms()))

    def prepare(self, operation: Put | Remove) -> Entry:
        """Check a write. Raises ValueError if it is too large, or if there is no room."""
        try:
            return self._prepare(operation)
        except MapFull:
            raise ValueError(NO_ROOM) from None

    def _prepare(self, operation: Put | Remove) -> Entry:
        """The caller of ``remind`` has heard already whether its payload arrives whole."""
        return unchecked(self._state.prepare, operation, self.context.wall_ms())

    async def write(self, operation: Put | Remove) -> None:
        """Write to the disk, then to memory, then to other nodes, and wait for the flush."""
        entry = self.prepare(operation)
        try:
            await self.file.write(entry)
        except MapFull:
            raise ValueError(NO_ROOM) from None
        # Stamps of different nodes have no order within a millisecond. The caller's next write must win on any node.
        if entry.stamp >= pack(self.context.wall_ms()):
            await self.context.sleep(NEXT_MS_S)

    def _commit_written(self, entry: Entry) -> None:
        if not self._replica.is_closed:
            self._take_in(entry)
            self._confirm_soon()

    def remove_fired(self, entry: Entry) -> None:
        """The tombstone is just above the entry, so it can't remove a newer reminder of the same key."""
        self._commit(tombstone(entry.key, successor(entry.stamp)))
        self._unconfirmed = True

    def remove_done(self, key: Any, number: int) -> None:
        """Remove the reminder with this token, unless it has been replaced."""
        entry = self.find(term_key(key))
        if entry is not None and token(entry) == number:
            self.remove_fired(entry)

    def put(self, key: Any, at_ms: int, payload: Any, version: Any = None) -> None:
        """Write without waiting for the disk. Raises ValueError if there is no room."""
        value = (at_ms, payload, version) if version else self.value(at_ms, payload)
        self._commit(self._prepare(Put(key, value)))
        self._confirm_soon()

    def set_again(self, entry: Entry) -> None:
        """Bring back a reminder that has fired. It needs a new stamp, because other nodes have seen the old one."""
        self.begun.discard(entry)
        try:
            self._commit(self._prepare(Put(entry.key, entry.value)))
        except (MapFull, MessageTooLarge) as error:
            log.error("a reminder that its subscriber has not read is lost: %s", error)
        self._confirm_soon()

    def undo_retry(self, old: Entry, retry: Entry) -> None:
        """Restore the entry that a retried write has replaced, unless the key has changed again."""
        entry = self.find(retry.index)
        if self._is_closed or entry is None or token(entry) != token(retry):
            return
        if old.live:
            self.set_again(old)
        else:
            self.remove_fired(entry)

    def _commit(self, entry: Entry) -> None:
        """Write to memory, and soon to the disk."""
        self.file.update([entry.key])
        self._take_in(entry)

    def _take_in(self, entry: Entry) -> None:
        """The writes of one turn of the event loop share a broadcast."""
        self._replica.write(Commit(entry))
        if not self._unsent:
            self.context.call_soon(self._announce)
        self._unsent[entry.index] = None

    def _announce(self) -> None:
        indices, self._unsent = self._unsent, {}
        if indices:
            self._replica.write(Announce(indices))

    async def send_off(self) -> None:
        """Wait until the writes so far outlive this OS process: in its file, and on their way to other nodes.

        Nobody is told of the result. So a disk that hangs is given up, as a silent neighbour is.
        """
        self._announce()
        with suppress(TimeoutError):
            async with self.context.timeout(SEND_OFF_S):
                await self.file.attempted()
        if neighbours := self._neighbours():
            await self.context.sleep(0)  # Broadcasts that wait leave before the messages of a later turn.
            await self.context.ping(neighbours[0], SEND_OFF_S)

    async def deliver(self, peer: Atom, key: Any) -> bool:
        """Send the entry of a key, live or removed, to one node. Return whether it has arrived."""
        entry = self._state.map.entry(key)
        return await self._replica.deliver_entries(peer, [] if entry is None else [entry])

    async def sync(self) -> None:
        """Wait until the writes so far survive a power failure. Raises StoreError."""
        await self.send_off()
        await self.file.complete()
        if self.file.is_open:
            await self.file.sync()

    @property
    def replica(self) -> ReplicaDriver:
        self.replicate()
        return self._replica

    # --- comparing ----------------------------------------------------------------------------------------------------

    async def hand_over(self) -> None:
        """Deliver what this node has written since the drain of its stop, and end the copy for ``copies``."""
        with suppress(TimeoutError):
            async with self.context.timeout(DELIVERY_TIMEOUT_S):
                await self.file.settled()
        self._announce()
        self._timers.close()
        await self._copies.end(NAME, DELIVERY_TIMEOUT_S)

    def compare(self) -> bool:
        """Compare with the oldest neighbour, and exchange vectors. False if there is no neighbour that can."""
        neighbours = self._neighbours()
        if neighbours:
            self._written_meanwhile = False
            self._replica.compare(neighbours[0])
        return bool(neighbours)

    def _neighbours(self) -> list[Atom]:
        """The Python members to compare with. If all neighbours run Erlang, other connected members stand in."""
        if not self._replication.neighbours:
            return []
        return self._answering(self._replication.python_neighbours) or self._answering(self._table.python_members())

    def _answering(self, nodes: list[Atom]) -> list[Atom]:
        peers = [self._table[node] for node in nodes]
        return [peer.name for peer in peers if peer.is_connected and peer.is_responsive and not peer.is_client]

    def neighbour_up(self, peer: Atom) -> None:
        """An Erlang node doesn't write for a client, which then needs a copy of its own."""
        channel = self.context.channel(peer)
        if channel is not None and not channel.is_python:
            self.replicate()

    def _confirm_soon(self) -> None:
        self._unconfirmed = self._written_meanwhile = True
        self._timers.ensure("confirm", COMPARE.first, self._confirm, COMPARE.first)

    def _confirm(self, waited: float) -> None:
        if self._unconfirmed and self.compare():
            pause = COMPARE.after(waited)
            self._timers.start("confirm", pause, self._confirm, pause)

    def _agreed(self) -> None:
        if self._neighbours():  # a client knows no more than this node has told it
            self.caught_up = True
            self._timers.cancel("confirm")
            self._unconfirmed = False
            if self._has_news_of_clients() or self._written_meanwhile:
                self._confirm_soon()

    def _has_news_of_clients(self) -> bool:
        """A client often has only one neighbour, which must not be the only node that knows its writes."""
        clients = [peer for peer in self._replication.python_neighbours if self._table[peer].is_client]
        if not clients or not self._state.map or self.context.is_client:
            return False
        before = self._clients
        seen = self._state.seen
        self._clients = {node: seen.span(node) for node in clients if node in seen}
        return any(span != before.get(node) for node, span in self._clients.items())

    # --- the disk -----------------------------------------------------------------------------------------------------

    def record_members(self, members: Sequence[Atom]) -> None:
        """Keep the names of the nodes that have other copies, for the next start."""
        was_alone, self._members = not self._members, list(members)
        self.file.record_members(members)
        if was_alone and members:
            self.flush_soon()

    def flush_soon(self) -> None:
        """Let the writes so far survive a power failure, without waiting for the disk."""
        self._announce()
        self._is_flush_due = True
        if self._flushing is None and not self._is_closed:
            self._flushing = start_task(self._flush(), self.context.runtime.loop)

    async def _flush(self) -> None:
        try:
            while self._is_flush_due:
                self._is_flush_due = False
                await self.file.attempted()
                if self.file.is_open:
                    await self.file.sync()
        except StoreError as error:
            log.error("%s", error)
        finally:
            self._flushing = None

    def _read_members(self) -> list[Atom]:
        members = self.file.members if self.file.is_open else []
        if members is not None:
            return members
        name = self.context.name
        heard = {
            node: stamp for node, _, stamp in self._state.seen.items() if node != name and not has_ephemeral_name(node)
        }
        since = max(heard.values(), default=0) - pack(RECENT_MS)
        return [node for node, stamp in heard.items() if stamp >= since]
