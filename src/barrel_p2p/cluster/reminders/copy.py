"""This node's copy of the reminders: in memory, on its disk, and on its way to other nodes.

Tombstones expire. After that, only the version vector keeps a node that was away from bringing a reminder back (see
``replication.version_vector``). Replicas exchange their vectors every five minutes, so the last reminders of a node
that leaves would be in nobody's vector. A node therefore compares its copy with a neighbour soon after it has set a
reminder, and before it stops. If the copies are equal, it also knows that its reminders have arrived.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Any, Final

from barrel_p2p.cluster.reminders.alarms import token
from barrel_p2p.cluster.reminders.file import FILE, REMINDER_FORMAT, ReminderFile
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import ConfigError, MessageTooLarge, StoreError
from barrel_p2p.replication import replica_events
from barrel_p2p.replication.entry import Entry, tombstone
from barrel_p2p.replication.hlc import pack, successor, to_term
from barrel_p2p.replication.map_state import Announce, Commit, MapFull, MapState, Put, Remove
from barrel_p2p.replication.ormap import Change
from barrel_p2p.replication.service import Replication
from barrel_p2p.replication.version_vector import Span
from barrel_p2p.replication.wire import delta_slices
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.tasks import start_task
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.node_name import is_visitor
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.reminders")

NEXT_MS_S: Final = 0.002  # a sleep that ends in a later millisecond, although uvloop rounds its clock
COMPARE_S: Final = 1.0  # from a write to the comparison, which many writes share; it doubles while copies differ
MAX_COMPARE_S: Final = 30.0  # as often as replicas compare anyway
HAND_OVER_S: Final = (0.25, 0.75, 2.0)  # for each comparison of a node that stops
POLL_S: Final = 0.005  # between two looks whether that has ended
RECENT_MS: Final = 1_200_000  # within which a vector has heard of each living node: four of its periods


class ReminderState(MapState):
    """A map that tells when it was found equal to the copy of a neighbour. Both have exchanged their vectors then."""

    agreed: Callable[[], None]

    def believe(self, vector: Any, wall_ms: int) -> None:
        super().believe(vector, wall_ms)
        self.agreed()


class Copy:
    """Loads ``state`` from the disk, and replicates it under ``name``.

    Attributes:
        caught_up: Whether this copy has been equal to that of a neighbour since the start.
        former_members: The nodes that had other copies when this node ran last.
    """

    def __init__(
        self,
        context: ServiceContext,
        replication: Replication,
        name: Atom,
        state: ReminderState,
        notify: Callable[[Sequence[Change]], None],
    ) -> None:
        self._context = context
        self._replication = replication
        self._name = name
        self._state = state
        self._timers = Timers(context)
        self._file = self._load() if context.disk.exists(FILE) else None
        self._refused = False  # the disk can't hold the file, which was logged
        self._unsaved: list[Entry] = []  # in memory only, until the next turn of the event loop
        self._unconfirmed = False  # this node has written since the copies were last found equal
        self._written_meanwhile = False  # and since the last comparison began
        self._clients: dict[Atom, Span] = {}  # what the vector said of the clients among the neighbours
        self._flushing: asyncio.Task[None] | None = None
        self.caught_up = False
        self.former_members = self._members = self._read_members()
        state.agreed = self._agreed
        self._replica = replication.open(name, state, notify=notify, persist=self._persist, slices=delta_slices)

    async def close(self) -> None:
        self._save()
        self._timers.close()
        self._replication.close(self._name)  # it writes to the file
        try:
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

    def is_outdated(self, key: Any, number: int) -> bool:
        """Whether the reminder with this token was removed or replaced. It may also be unknown here as yet."""
        entry = self._state.map.entry(key)
        return entry is not None and (token(entry) if entry.live else entry.stamp) > number

    # --- writes -------------------------------------------------------------------------------------------------------

    async def write(self, operation: Put | Remove) -> None:
        """Write to the disk, then to memory, then to other nodes, and wait for the flush."""
        try:
            entry = self._state.prepare(operation, self._context.wall_ms())
        except MapFull:
            raise ValueError("the reminder isn't set: the cluster has too many reminders already") from None
        file = self._open()
        file.save(entry)
        self._replica.write(Commit(entry))
        self._replica.write(Announce([entry.index]))
        self._confirm_soon()
        await file.sync()
        # Stamps of different nodes have no order within a millisecond. The caller's next write must win on any node.
        if entry.stamp >= pack(self._context.wall_ms()):
            await self._context.sleep(NEXT_MS_S)

    def remove_fired(self, entry: Entry) -> None:
        self._commit(tombstone(entry.key, successor(entry.stamp)))
        self._unconfirmed = True

    def remove_done(self, key: Any, number: int) -> None:
        """Remove the reminder with this token, unless it has been replaced."""
        entry = self.find(term_key(key))
        if entry is not None and token(entry) == number:
            self.remove_fired(entry)

    def put(self, key: Any, at_ms: int, payload: Any, version: Any = None) -> None:
        """Write without waiting for the disk. Raises ValueError if there is no room."""
        wall_ms = self._context.wall_ms()
        value = (at_ms, payload, version or to_term(self._state.clock.now(wall_ms)))
        self._commit(self._state.prepare(Put(key, value), wall_ms))
        self._confirm_soon()

    def set_again(self, entry: Entry) -> None:
        """Bring back a reminder that has fired. It needs a new stamp, because other nodes have seen the old one."""
        try:
            self._commit(self._state.prepare(Put(entry.key, entry.value), self._context.wall_ms()))
        except (MapFull, MessageTooLarge) as error:
            log.error("a reminder that its subscriber has not read is lost: %s", error)
        self._confirm_soon()

    def _commit(self, entry: Entry) -> None:
        """Write to memory. The writes of one turn of the event loop share a transaction and a broadcast."""
        self._replica.write(Commit(entry))
        if not self._unsaved:
            self._context.call_soon(self._save)
        self._unsaved.append(entry)

    def _save(self) -> None:
        entries, self._unsaved = self._unsaved, []
        if entries:
            self._persist([entry.key for entry in entries])
            self._replica.write(Announce([entry.index for entry in entries]))

    # --- comparing ----------------------------------------------------------------------------------------------------

    async def hand_over(self) -> bool:
        """Return whether a neighbour has all that this node has written. Wait some seconds for that."""
        self._save()
        self._timers.close()
        self._unconfirmed |= bool(self._state.map) and not is_visitor(self._context.name)  # it may know more, too
        for seconds in HAND_OVER_S:
            if not self._unconfirmed or not self.compare():
                break
            end = self._context.now() + seconds
            while self._unconfirmed and self._neighbours() and self._context.now() < end:
                await self._context.sleep(POLL_S)
        return not self._unconfirmed

    def count_own(self) -> int:
        """How many of the reminders this node has set."""
        return sum(entry.node == self._context.name for entry in self._state.map.view.values())

    def compare(self) -> bool:
        """Compare with the oldest neighbour, and exchange vectors. False if there is no neighbour that can."""
        neighbours = self._neighbours()
        if neighbours:
            self._written_meanwhile = False
            self._replica.tell(replica_events.PeerUp(neighbours[0], True))  # as with a new one: no vector is left out
        return bool(neighbours)

    def _neighbours(self) -> list[Atom]:
        return [peer for peer in self._replication.python_neighbours if not is_visitor(peer)]

    def _confirm_soon(self) -> None:
        self._unconfirmed = self._written_meanwhile = True
        if "confirm" not in self._timers:
            self._timers.start("confirm", COMPARE_S, self._confirm, COMPARE_S)

    def _confirm(self, waited: float) -> None:
        if self._unconfirmed and self.compare():
            pause = min(2 * waited, MAX_COMPARE_S)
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
        clients = [peer for peer in self._replication.python_neighbours if is_visitor(peer)]
        if not clients or not self._state.map or is_visitor(self._context.name):
            return False
        before = self._clients
        self._clients = {node: span for node, span, _ in self._state.seen.items() if node in clients}
        return any(span != before.get(node) for node, span in self._clients.items())

    # --- the disk -----------------------------------------------------------------------------------------------------

    def note_members(self, members: Sequence[Atom]) -> None:
        """Keep the names of the nodes that have other copies, for the next start."""
        was_alone, self._members = not self._members, list(members)
        if self._file is not None:
            self._file.note_members(members)
            if was_alone and members:
                self.flush_soon()

    def flush_soon(self) -> None:
        """Let the writes so far survive a power failure, without waiting for the disk."""
        self._save()
        if self._file is not None:
            self._flushing = start_task(self._flush(self._file, self._flushing), self._context.runtime.loop)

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
        name = self._context.name
        heard = {node: stamp for node, _, stamp in self._state.seen.items() if node != name and not is_visitor(node)}
        since = max(heard.values(), default=0) - pack(RECENT_MS)
        return [node for node, stamp in heard.items() if stamp >= since]

    def _open(self) -> ReminderFile:
        """The file. It is made for the first reminder, because most clusters never have one."""
        if self._file is None:
            self._file = self._load()
            self._file.note_members(self._members)
            self._file.update([entry.key for entry in self._state.map.entries()])
        return self._file

    def _load(self) -> ReminderFile:
        file = ReminderFile(self._context, FILE, REMINDER_FORMAT, self._state)
        for _ in file.load():
            pass
        return file

    def _persist(self, keys: Iterable[Any]) -> None:
        """Write what other nodes did, and what fired here."""
        try:
            self._open().update(keys)
        except ConfigError as error:
            if not self._refused:
                self._refused = True
                log.error("%s; reminders of other nodes are kept in memory only", error)
