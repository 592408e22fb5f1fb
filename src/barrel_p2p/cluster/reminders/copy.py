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
from collections.abc import Callable, Hashable, Iterable, Sequence
from contextlib import closing
from typing import Any, Final

from barrel_p2p.cluster.reminders.begun import BegunReminders
from barrel_p2p.cluster.reminders.file import FILE, REMINDER_FORMAT, ReminderFile
from barrel_p2p.cluster.reminders.kinds import check, token
from barrel_p2p.copies import sharing
from barrel_p2p.copies.holders import Everywhere
from barrel_p2p.copies.service import Copies
from barrel_p2p.disk.pending import PendingWrite
from barrel_p2p.distribution.context import NodeService, ServiceContext
from barrel_p2p.errors import ConfigError, MessageTooLarge, StoreError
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
HAND_OVER_S: Final = 3.0  # for the writes of processes that end with their node
SEND_OFF_S: Final = 0.1  # for a neighbour's answer. Without one, the transport has still had time to send.
INDEXED_AT_ONCE: Final = 1000  # reminders in one turn of the event loop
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
            rules=Rules(check=check, max_value_bytes=MAX_PAYLOAD),
            max_entries=MAX_REMINDERS,
            max_bytes=MAX_BYTES,
            check_size=context.check_size,
        )
        self._state.agreed = self._agreed
        self._timers = Timers(context)
        self.begun = BegunReminders(self._timers)
        self._file: ReminderFile | None = None
        self._pending = PendingWrite(context, context.runtime.loop, self._complete_file, _report_refusal)
        self._unsaved: list[Entry] = []  # in memory only, until the next turn of the event loop
        self._unconfirmed = False  # this node has written since the copies were last found equal
        self._written_meanwhile = False  # and since the last comparison began
        # An entry stays until the next comparison.
        self._clients: dict[Atom, Span] = {}  # what the vector said of the clients among the neighbours
        self.key_changed: Callable[[Any, bool], None] = lambda key, is_live: None
        self._flushing: asyncio.Task[None] | None = None
        self._is_closed = self.is_replicated = self.caught_up = False

    async def load(self) -> None:
        """Read the disk, and let the event loop turn meanwhile."""
        if self.context.disk.exists(FILE):
            file = ReminderFile(self.context, FILE, REMINDER_FORMAT, self._state)
            with closing(file.load()) as steps:
                for _ in steps:
                    await self.context.sleep(0)
            self._file = file
            async for entries in in_slices(self.entries(), INDEXED_AT_ONCE):
                for entry in entries:
                    self.key_changed(entry.key, True)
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
                REMINDERS, self._state, notify=self._changed, persist=self._persist, slices=delta_slices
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
        self._save()
        self._timers.close()
        if self.is_replicated:
            self._replication.close(REMINDERS)  # it writes to the file
        try:
            await self._pending.close()
            if self._flushing is not None:
                await self._flushing
        finally:
            if self._file is not None:
                self._file.close()

    def find(self, index: Hashable) -> Entry | None:
        """The live entry of a key, by its ``term_key``."""
        return self._state.map.view.get(index)

    def entries(self) -> list[Entry]:
        """The live entries."""
        return list(self._state.map.view.values())

    # --- writes -------------------------------------------------------------------------------------------------------

    def value(self, at_ms: int, payload: Any) -> tuple[int, Any, Any]:
        """The value of a reminder, with a new token."""
        return at_ms, payload, to_term(self._state.clock.now(self.context.wall_ms()))

    def prepare(self, operation: Put | Remove) -> Entry:
        """Check a write. Raises ValueError if it is too large, or if there is no room."""
        try:
            return self._prepare(operation)
        except MapFull:
            raise ValueError("the reminder isn't set: the cluster has too many reminders already") from None

    def _prepare(self, operation: Put | Remove) -> Entry:
        """The caller of ``remind`` has heard already whether its payload arrives whole."""
        return unchecked(self._state.prepare, operation, self.context.wall_ms())

    async def write(self, operation: Put | Remove) -> None:
        """Write to the disk, then to memory, then to other nodes, and wait for the flush."""
        entry = self.prepare(operation)
        try:
            file = self._open()
        except ConfigError as error:
            raise StoreError(str(error)) from None
        file.save(entry)
        self._replica.write(Commit(entry))
        self._replica.write(Announce([entry.index]))
        self._confirm_soon()
        await file.sync()
        # Stamps of different nodes have no order within a millisecond. The caller's next write must win on any node.
        if entry.stamp >= pack(self.context.wall_ms()):
            await self.context.sleep(NEXT_MS_S)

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
        """Write to memory. The writes of one turn of the event loop share a transaction and a broadcast."""
        self._replica.write(Commit(entry))
        if not self._unsaved:
            self.context.call_soon(self._save)
        self._unsaved.append(entry)

    def _save(self) -> None:
        entries, self._unsaved = self._unsaved, []
        if entries:
            self._persist([entry.key for entry in entries])
            self._replica.write(Announce([entry.index for entry in entries]))

    async def send_off(self) -> None:
        """Wait until the writes so far outlive this OS process: in its file, and on their way to other nodes."""
        self._save()
        if neighbours := self._neighbours():
            await self.context.sleep(0)  # Broadcasts that wait leave before the messages of a later turn.
            await self.context.ping(neighbours[0], SEND_OFF_S)

    async def sync(self) -> None:
        """Wait until the writes so far survive a power failure. Raises StoreError."""
        await self.send_off()
        if self._pending.error is not None:
            raise StoreError(str(self._pending.error))
        if self._file is not None:
            self._file.complete()
            await self._file.sync()

    @property
    def replica(self) -> ReplicaDriver:
        self.replicate()
        return self._replica

    # --- comparing ----------------------------------------------------------------------------------------------------

    async def hand_over(self) -> None:
        """Deliver what this node has written since the drain of its stop, and end the copy for ``copies``."""
        self._save()
        self._timers.close()
        copy = self._copies.sharing.copies.get(NAME)
        try:
            if copy is not None and copy.owes_writes:
                await self._copies.delivery.deliver(NAME, copy, HAND_OVER_S, "stops")
        finally:
            self._copies.close(NAME, delivers=False)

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

    def note_members(self, members: Sequence[Atom]) -> None:
        """Keep the names of the nodes that have other copies, for the next start."""
        was_alone, self._members = not self._members, list(members)
        if self._file is not None:
            self._save_members(self._file)
            if was_alone and members:
                self.flush_soon()

    def _save_members(self, file: ReminderFile) -> None:
        try:
            file.note_members(self._members)
        except StoreError:
            self._pending.ask()

    def flush_soon(self) -> None:
        """Let the writes so far survive a power failure, without waiting for the disk."""
        self._save()
        if self._file is not None:
            self._flushing = start_task(self._flush(self._file, self._flushing), self.context.runtime.loop)

    async def _flush(self, file: ReminderFile, earlier: asyncio.Task[None] | None) -> None:
        if earlier is not None:
            await earlier
        try:
            await file.sync()
        except StoreError as error:
            log.error("%s", error)

    def _read_members(self) -> list[Atom]:
        members = [] if self._file is None else self._file.members()
        if members is not None:
            return members
        name = self.context.name
        heard = {
            node: stamp for node, _, stamp in self._state.seen.items() if node != name and not has_ephemeral_name(node)
        }
        since = max(heard.values(), default=0) - pack(RECENT_MS)
        return [node for node, stamp in heard.items() if stamp >= since]

    def _open(self) -> ReminderFile:
        """The file. It is made for the first reminder, because most clusters never have one."""
        if self._file is None:
            file = ReminderFile(self.context, FILE, REMINDER_FORMAT, self._state)
            for _ in file.load():
                pass
            self._file = file
            self._save_members(file)
            self._file.update([entry.key for entry in self._state.map.entries()])
        return self._file

    def _persist(self, keys: Iterable[Any]) -> None:
        """Write what other nodes did, and what fired here."""
        if self._file is None and self._pending.error is not None:
            return  # A new file gets all entries.
        try:
            self._open().update(keys)
        except ConfigError:
            self._pending.ask()

    async def _complete_file(self) -> None:
        """Make the file and its note of the members. Refused rows are the business of the file."""
        self._open().note_members(self._members)


def _report_refusal(error: Exception) -> None:
    log.error("%s; until the disk works again, a restart may lose reminders, or repeat those that have fired", error)
