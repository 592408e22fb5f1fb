"""The sending side of publish/subscribe: a queue for each node with subscribers, here called a *reader*.

A *chunk* has consecutive messages of one topic, and a *frame* carries some chunks. The publisher numbers its messages,
and a reader's *cursor* is the first number that it still needs. A reader is *absent* while its node counts as dead.

The method is Go-Back-N. A chunk stays in the queue until the reader has acknowledged it, and a window limits what is
under way. A reader that misses a frame says so, and the publisher begins a new *round* at the reader's cursor. A reader
that is silent gets an empty frame, a *probe*, to which it answers in the same way. So it doesn't matter which way a
frame takes, or whether a connection is lost in between.

Frames go over the channel to the reader, which is dialled if necessary. There are two exceptions, in which a frame is a
broadcast that names its readers: a topic with more than ``MAX_DIRECT`` readers, and a reader whose path is silent.
A silent reader may only be busy. So it gets data that way only after it has answered a probe there.

A reader's new topic puts the recent chunks of that topic, from the ``History``, into its queue. The reader sorts out
those from before its subscription. An absent reader slows nobody. Its queue keeps a third of the memory, and all that
the history has. When it returns, that *backlog* doesn't count as congestion, or it would stall the other readers.

Readers of different topics share no chunks, so their queues together could fill the memory although each is short. If
they take half of it, each reader gets an equal share of another quarter. Publishers that wait therefore lose nothing.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable
from heapq import merge
from operator import attrgetter
from typing import Final, Literal

from msgspec import Struct, field

from barrel_p2p.pubsub.history import TICK_S, Held, History
from barrel_p2p.pubsub.interests import Forgotten
from barrel_p2p.pubsub.known_topics import Topics, Wanted
from barrel_p2p.pubsub.messages import FRAME_BYTES, Ack, Addressee, Chunk, Incarnation
from barrel_p2p.support.machine import StartTimer, TableMachine, TimerFired
from barrel_p2p.term.types import Atom

MAX_DIRECT: Final = 16  # readers of a topic that a publisher dials: about three times its neighbours
MAX_IN_TREE: Final = 2 << 20  # bytes of a chunk in a broadcast. Every node accepts twice as much
STALLED_TICKS: Final = 2  # without progress, until the first probe
PROBE_TICKS: Final = 8  # between later probes
TREE_PAUSE_S: Final = 0.02  # in which the requests of many readers are collected for one broadcast
MAX_ROUTES: Final = 4096  # topics whose readers are cached

Way = Literal["direct", "unconnected", "silent"]
TreeRoute = Literal["untried", "probed", "works"]
Reason = Literal["overflow", "absent", "restarted", "too_large"]
_END: Final = attrgetter("end")


class Published(Struct, frozen=True):
    chunks: list[Chunk]


class Joined(Struct, frozen=True):
    """This node has got its first neighbour. What it published well before is not for the cluster."""


class PathChanged(Struct, frozen=True):
    """The channel to the node of ``incarnation`` is new, has fallen silent, or answers again."""

    incarnation: Incarnation


class Refused(Struct, frozen=True):
    """``chunk`` is too large for the channel to a reader."""

    incarnation: Incarnation
    chunk: Chunk


class Send(Struct, frozen=True):
    """Send a frame to its only addressee, or as a broadcast."""

    to: list[Addressee]
    chunks: list[Chunk]
    broadcast: bool


class CheckPath(Struct, frozen=True):
    """Ping or dial a peer. ``PathChanged`` follows if that brings news."""

    peer: Atom


class Congested(Struct, frozen=True):
    """Publishers of these topics must wait. None: they may go on."""

    incarnation: Incarnation
    topics: Topics | None


class Dropped(Struct, frozen=True):
    """``first``: it is the first loss since the reader last acknowledged something."""

    peer: Atom
    count: int
    reason: Reason
    first: bool


Event = Published | Joined | Wanted | Forgotten | Ack | PathChanged | Refused | TimerFired
Action = Send | CheckPath | Congested | Dropped | StartTimer


class _Reader(Struct, eq=False):
    topics: Topics
    present: bool = False
    in_flight: deque[Held] = field(default_factory=deque)  # sent in this round, and not acknowledged
    waiting: deque[Held] = field(default_factory=deque)
    in_flight_bytes: int = 0
    bytes: int = 0  # of both
    backlog: int = 0  # of these bytes, those that no publisher waits for
    tree_route: TreeRoute = "untried"  # the way through the tree, since the path last changed
    cursor: int = 0
    round: int = 0
    after: int = 0  # the end of the last chunk that was sent in this round
    stalled: int = 0  # ticks without progress
    congested: bool = False
    has_lost: bool = False


class SendWindow(TableMachine[Event, Action]):
    """The messages of one publisher.

    Args:
        window: Bytes under way to one reader. Its publishers wait if twice as many are queued.
        max_bytes: Of all messages. Then the oldest of the longest queue are dropped.
        way_to: The state of the direct path to a node.
        is_connected: Whether a reader has a channel to this node.

    Attributes:
        progress: Grows with each acknowledged chunk.
    """

    def __init__(
        self, *, window: int, max_bytes: int, way_to: Callable[[Atom], Way], is_connected: Callable[[Incarnation], bool]
    ) -> None:
        super().__init__()
        self._window = window
        self._max_bytes = max_bytes
        self._max_lag = max_bytes // 3
        self._way_to = way_to
        self._is_connected = is_connected
        self.history = History()
        self.progress = 0
        self._awaited = 0  # bytes of the chunks that present readers hold
        self._readers: dict[Incarnation, _Reader] = {}
        self._routes: dict[int, list[_Reader]] = {}
        self._in_tree: dict[_Reader, None] = {}  # their next frame is a broadcast

    @property
    def is_delivered(self) -> bool:
        return not any(reader.bytes and reader.present for reader in self._readers.values())

    def undelivered(self) -> dict[Atom, int]:
        """How many messages each present or connected node has not acknowledged."""
        readers = (
            reader for incarnation, reader in self._readers.items() if reader.present or self._is_connected(incarnation)
        )
        counts = {reader.topics.incarnation[0]: _messages((*reader.in_flight, *reader.waiting)) for reader in readers}
        return {name: count for name, count in counts.items() if count}

    # --- events -------------------------------------------------------------------------------------------------------

    def _on_published(self, event: Published) -> None:
        touched: dict[_Reader, None] = {}
        for chunk in event.chunks:
            held = self.history.add(chunk)
            for reader in self._readers_of(held.key):
                self._hold(reader, held)
                reader.waiting.append(held)
                reader.bytes += held.size
                touched[reader] = None
        for reader in touched:
            self._serve(reader)
        if self._in_tree:
            self._serve_tree()
        while self.history.total > self._max_bytes and self._shed():
            pass
        self._wake_at("tick", self._now + TICK_S)

    def _on_joined(self, event: Joined) -> None:
        self.history.erase_past()

    def _on_wanted(self, event: Wanted) -> None:
        topics, added = event.topics, event.added
        reader = self._readers.get(topics.incarnation)
        is_known = reader is not None
        if reader is None:
            if not event.present and not self._is_connected(topics.incarnation):
                return  # it may not exist. If it arrives, the history serves it
            reader, added = _Reader(topics), None
            self._readers[topics.incarnation] = reader
        old, reader.topics = reader.topics, topics
        if added is None or old != topics:
            self._routes.clear()
            self._requeue(reader, added)
        if reader.present != event.present:
            reader.present = event.present
            for held in (*reader.in_flight, *reader.waiting):
                self._await(held, 1 if reader.present else -1)
            reader.stalled = 0
            reader.backlog = reader.bytes if is_known else 0
            self._rewind(reader)
        if reader.congested:
            self._out.append(Congested(topics.incarnation, topics))
        self._serve_soon(reader)

    def _requeue(self, reader: _Reader, added: Collection[int] | None) -> None:
        """Make the queue fit new topics. Messages of the former ones are queued, or below the cursor."""
        before = [*reader.in_flight, *reader.waiting]
        earlier = self.history.of(added, reader.cursor, self._now)
        queue = {held.end: held for held in (*earlier, *before) if reader.topics.wants(held.key)}
        after = sorted(queue.values(), key=_END)
        if after != before:
            self._replace_queue(reader, after)

    def _on_forgotten(self, event: Forgotten) -> None:
        reader = self._readers.pop(event.incarnation, None)
        if reader is None:
            return
        self._routes.clear()
        self._report(reader, reader.waiting, "restarted" if event.has_restarted else "absent")
        self._replace_queue(reader, [])
        self._serve(reader)

    def _on_ack(self, event: Ack) -> None:
        reader = self._readers.get(event.reader)
        if reader is None:
            return
        reader.cursor = max(reader.cursor, event.cursor)
        reader.tree_route = "works"
        for queue in (reader.in_flight, reader.waiting):
            while queue and queue[0].end <= event.cursor:
                held = queue.popleft()
                self._release(reader, held)
                reader.bytes -= held.size
                # Publishers may refill half of the room, so they go on while the reader catches up.
                reader.backlog = max(min(reader.backlog - held.size // 2, reader.bytes), 0)
                if queue is reader.in_flight:
                    reader.in_flight_bytes -= held.size
                reader.stalled, reader.has_lost = 0, False
                self.progress += 1
        if event.again and event.round == reader.round:
            self._rewind(reader)
        self._serve_soon(reader)

    def _on_path_changed(self, event: PathChanged) -> None:
        reader = self._readers.get(event.incarnation)
        if reader is not None:
            reader.tree_route = "untried"
            if reader.in_flight:
                self._probe([reader])  # the former way may have lost frames
            self._serve_soon(reader)

    def _on_refused(self, event: Refused) -> None:
        reader = self._readers.get(event.incarnation)
        if reader is not None:
            queue = [*reader.in_flight, *reader.waiting]
            self._report(reader, [held for held in queue if held.chunk is event.chunk], "too_large")
            self._replace_queue(reader, [held for held in queue if held.chunk is not event.chunk])
            self._serve_soon(reader)

    def _on_timer_fired(self, event: TimerFired) -> None:
        del self._wakes[event.timer]
        if event.timer == "tick":
            self._tick()
        self._serve_tree()

    def _tick(self) -> None:
        self.history.tick()
        overdue: list[_Reader] = []
        busy = [reader for reader in self._readers.values() if reader.bytes]
        for reader in busy:
            if not reader.present:
                self._limit_lag(reader)
                continue
            reader.stalled += 1
            if reader.stalled % PROBE_TICKS == STALLED_TICKS:
                overdue.append(reader)
            if reader.stalled >= STALLED_TICKS and self._way(reader) == "direct":
                self._out.append(CheckPath(reader.topics.incarnation[0]))
            self._serve(reader)
        self._probe(overdue)
        if self.history or not self.is_delivered:
            self._wake_at("tick", self._now + TICK_S)

    # --- sending ------------------------------------------------------------------------------------------------------

    def _way(self, reader: _Reader) -> Way:
        return self._way_to(reader.topics.incarnation[0])

    def _probe(self, readers: list[_Reader]) -> None:
        far: list[Addressee] = []
        for reader in readers:
            way = self._way(reader)
            if not reader.in_flight and way != "silent":
                continue
            if reader.tree_route == "untried":
                reader.tree_route = "probed"
            if way == "direct":
                self._out.append(Send([_address(reader)], [], broadcast=False))
            else:
                far.append(_address(reader))
        if far:
            self._out.append(Send(far, [], broadcast=True))

    def _readers_of(self, key: int) -> list[_Reader]:
        readers = self._routes.get(key)
        if readers is None:
            if len(self._routes) >= MAX_ROUTES:
                self._routes.clear()
            readers = self._routes[key] = [reader for reader in self._readers.values() if reader.topics.wants(key)]
        return readers

    def _serve_soon(self, reader: _Reader) -> None:
        self._serve(reader)
        if self._in_tree:
            self._wake_at("tree", self._now + TREE_PAUSE_S)
        if reader.bytes:
            self._wake_at("tick", self._now + TICK_S)

    def _serve(self, reader: _Reader) -> None:
        """Send what the window of a reader allows, or choose the way there."""
        self._in_tree.pop(reader, None)
        if reader.present and reader.bytes:
            if self._way(reader) == "direct":
                while reader.waiting and reader.in_flight_bytes < self._window:
                    frame = _fill(reader.waiting)
                    self._out.append(Send([_address(reader)], [held.chunk for held in frame], broadcast=False))
                    _sent(reader, frame[-1].end)
            else:
                self._find_way(reader)
        limit = self._window if reader.congested else 2 * self._window
        limit += reader.backlog
        if self._awaited > self._max_bytes // 2 and self._readers:
            limit = min(limit, self._max_bytes // (4 * len(self._readers)))
        if reader.congested != (reader.present and reader.bytes > limit):
            reader.congested = not reader.congested
            self._out.append(Congested(reader.topics.incarnation, reader.topics if reader.congested else None))

    def _find_way(self, reader: _Reader) -> None:
        held = (reader.waiting or reader.in_flight)[0]
        wide = len(self._readers_of(held.key)) > MAX_DIRECT and held.size <= MAX_IN_TREE
        if not wide:
            self._out.append(CheckPath(reader.topics.incarnation[0]))
        if self._way(reader) != "silent":
            if wide:
                self._in_tree[reader] = None
        elif reader.tree_route == "works":
            self._in_tree[reader] = None
        elif reader.tree_route == "untried":
            self._probe([reader])

    def _fits_tree(self, reader: _Reader) -> bool:
        """A larger chunk burdens all nodes, so it takes the tree only if there is no other way."""
        return reader.waiting[0].size <= MAX_IN_TREE or self._way(reader) == "silent"

    def _serve_tree(self) -> None:
        """Broadcast the next chunks. The readers go in step, so that one broadcast serves all, unless one is silent."""
        while True:
            readers = [reader for reader in self._in_tree if reader.waiting and self._fits_tree(reader)]
            if any(reader.in_flight_bytes >= self._window and reader.stalled < STALLED_TICKS for reader in readers):
                return
            readers = [reader for reader in readers if reader.in_flight_bytes < self._window]
            if not readers:
                return
            frame = _fill(merge(*(reader.waiting for reader in readers), key=_END))
            readers = [reader for reader in readers if reader.waiting[0].end <= frame[-1].end]
            self._out.append(Send(list(map(_address, readers)), [held.chunk for held in frame], broadcast=True))
            for reader in readers:
                _sent(reader, frame[-1].end)

    def _rewind(self, reader: _Reader) -> None:
        reader.waiting.extendleft(reversed(reader.in_flight))
        reader.in_flight.clear()
        reader.in_flight_bytes = reader.after = 0
        reader.round += 1

    def _replace_queue(self, reader: _Reader, queue: list[Held]) -> None:
        self._rewind(reader)
        for held in queue:
            self._hold(reader, held)
        for held in reader.waiting:
            self._release(reader, held)
        reader.waiting = deque(queue)
        reader.bytes = sum(held.size for held in queue)

    def _hold(self, reader: _Reader, held: Held) -> None:
        self.history.hold(held)
        if reader.present:
            self._await(held, 1)

    def _release(self, reader: _Reader, held: Held) -> None:
        self.history.release(held)
        if reader.present:
            self._await(held, -1)

    def _await(self, held: Held, change: int) -> None:
        """Add ``change`` to the present readers that hold a chunk. It counts in ``_awaited`` while there is one."""
        self._awaited += held.size * (bool(held.present_holders + change) - bool(held.present_holders))
        held.present_holders += change

    # --- dropping -----------------------------------------------------------------------------------------------------

    def _limit_lag(self, reader: _Reader) -> None:
        """Drop the oldest chunks of an absent reader. To drop one that the history holds would free nothing."""
        while reader.waiting:
            oldest = reader.waiting[0]
            if reader.bytes - oldest.size < self._max_lag or oldest.end > self.history.start:
                return
            self._drop_oldest(reader, "absent")

    def _shed(self) -> bool:
        """Give up one chunk, and return whether there was one. The newest stays, however large it is."""
        overflows = self._awaited > self._max_bytes  # else the history and the absent readers can make room
        readers = (one for one in self._readers.values() if len(one.waiting) > 1 and (overflows or not one.present))
        longest = max(readers, key=attrgetter("bytes"), default=None)
        if len(self.history) > 1 and (longest is None or longest.bytes <= self.history.bytes):
            self.history.forget_oldest()
        elif longest is not None:
            self._drop_oldest(longest, "overflow" if longest.present else "absent")
        else:
            return False
        return True

    def _drop_oldest(self, reader: _Reader, reason: Reason) -> None:
        held = reader.waiting.popleft()
        reader.bytes -= held.size
        self._release(reader, held)
        self._report(reader, [held], reason)

    def _report(self, reader: _Reader, lost: Iterable[Held], reason: Reason) -> None:
        if count := _messages(lost):
            self._out.append(Dropped(reader.topics.incarnation[0], count, reason, not reader.has_lost))
            reader.has_lost = True


def _address(reader: _Reader) -> Addressee:
    topics = reader.topics
    return Addressee(topics.incarnation, reader.round, reader.after, topics.version, topics.taken_at)


def _fill(queue: Iterable[Held]) -> list[Held]:
    """The first chunks that fit into a frame, at least one. Repetitions are left out."""
    frame: list[Held] = []
    size = 0
    for held in queue:
        if frame and held.end == frame[-1].end:
            if held.chunk.data:  # one reader may have only the mark of a chunk that another still holds
                size += held.size - frame[-1].size
                frame[-1] = held
            continue
        if frame and size + held.size > FRAME_BYTES:
            break
        frame.append(held)
        size += held.size
    return frame if size <= FRAME_BYTES else frame[:-1] or frame


def _sent(reader: _Reader, end: int) -> None:
    while reader.waiting and reader.waiting[0].end <= end:
        held = reader.waiting.popleft()
        reader.in_flight.append(held)
        reader.in_flight_bytes += held.size
        reader.after = held.end


def _messages(queue: Iterable[Held]) -> int:
    return sum(held.chunk.count for held in queue if held.chunk.data)
