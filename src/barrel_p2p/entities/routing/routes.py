"""Where a node finds the processes of entities: the pids that it knows, and what waits until it knows one.

A node asks the owner of a key for its pid. Messages and calls wait meanwhile, in order. After that they go straight to
the pid, so an entity is as fast as any other process. The host tells each node that knows a pid when the process has
ended.

**Order.** A process that has moved leaves messages behind, and others are still under way to it. Its old host passes
them on. A later message of the same sender must not overtake them. So a node asks the old host for the new pid. There
the question waits behind the messages, and then takes the same channel to the new host. If the start
takes long, the node asks the new host too. That host then sends the question the same way.

**Waiting.** A host keeps a question until it can answer, or until the callers have timed out. A lost channel or a
change of the hosts makes the node ask again at once. A question that was passed on can get lost unnoticed. So questions
are also repeated with exponential backoff, and those for one host share their messages.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable, Sequence
from math import inf
from typing import Any, Final

from msgspec import Struct, field

from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.wire import (
    FAILED,
    FORGOTTEN,
    FOUND,
    GONE,
    HOLD_S,
    OVERLOADED,
    STALLED,
    WAITS,
    PeerLost,
    SendTo,
)
from barrel_p2p.support.machine import StartTimer, TableMachine, TimerFired
from barrel_p2p.term.types import Atom, Pid

MAX_PIDS: Final = 50_000  # The size of the cache of pids, some 15 MB. The oldest entry goes first.
BACKOFF_S: Final = (1.0, 2.0, 4.0, 8.0)  # The pauses between the repeats of a question.
TICK_S: Final = 1.0
SLICE: Final = 256  # The number of questions that are repeated in one turn of the event loop.
MAX_REASON: Final = 2000  # characters
#: How long a report of a stalled store holds. It outlasts the pause of a key before its retry, and the two reports
#: after that, of which the first may not list the key yet.
REASON_TTL_S: Final = 2.0

Id = tuple[str, Hashable]  # the kind and ``Key.id``

# --- events -----------------------------------------------------------------------------------------------------------


class Wanted(Struct, frozen=True):
    """``item`` needs the pid of a key. It is anything that ``Deliver`` shall give back.

    ``deadline``: Its caller waits until then. Only an item with a deadline can be refused.
    ``repeats``: The item is never dropped, but comes again for as long as somebody waits.
    """

    kind: str
    key: Key
    item: Any
    deadline: float = inf
    repeats: bool = False


class Dropped(Struct, frozen=True):
    """``item`` waits no more."""

    kind: str
    key: Key
    item: Any


class Told(Struct, frozen=True):
    """A host has answered, or tells of an end."""

    peer: Atom
    kind: str
    message: Sequence[Any]


class Missed(Struct, frozen=True):
    """The process with this pid has ended."""

    kind: str
    key: Key
    pid: Pid


class Moved(Struct, frozen=True):
    """Keys may have other owners."""


Event = Wanted | Dropped | Told | Missed | Moved | PeerLost | TimerFired

# --- actions ----------------------------------------------------------------------------------------------------------


class Ask(Struct, frozen=True):
    """Ask a host for the pid of a key, whose callers wait for ``timeout`` more seconds."""

    kind: str
    host: Atom
    key: Key
    timeout: float


class Send(Struct, frozen=True):
    """Send a message of ``wire`` about a kind."""

    kind: str
    to: SendTo


class Deliver(Struct, frozen=True):
    """The pid is known."""

    kind: str
    key: Key
    pid: Pid
    item: Any


class Fail(Struct, frozen=True):
    """The process didn't start on ``node``."""

    kind: str
    key: Key
    items: list[Any]
    node: Atom
    reason: Any


class Refuse(Struct, frozen=True):
    """The host is overloaded, and can't start the process in time."""

    kind: str
    key: Key
    item: Any


Action = Ask | Send | Deliver | Fail | Refuse | StartTimer


class _Search(Struct):
    kind: str
    key: Key
    through: Atom | None = None  # This host ran the process that has ended.
    host: Atom | None = None  # This host was asked last.
    asked: float = 0.0
    repeats: int = 0  # It is the place in ``BACKOFF_S``.
    deadline: float = -inf  # This is the latest deadline of all items so far.
    told: float = -inf  # The host knows this deadline.
    items: dict[Any, float] = field(default_factory=dict)  # Each item has its deadline.
    expiries: dict[Any, float] = field(default_factory=dict)  # These items end then, unless they come again.


class _Stall(Struct):
    """What a host has reported of its store."""

    until: float
    reasons: dict[int, str]  # by partition
    of_starts: str
    is_slow: bool = False  # The store is overloaded, and not out of reach.


class Routes(TableMachine[Event, Action]):
    """The pids that one node knows, and its searches for others.

    Args:
        owner: Returns the owner of a partition of a kind, or None if nobody hosts it. If the owner is the node of the
            third argument, it returns the next host in the preference list, which knows more soon.

    Attributes:
        pids: The known pids.
    """

    def __init__(self, node: Atom, owner: Callable[[str, int, Atom | None], Atom | None]) -> None:
        super().__init__()
        self._node = node
        self._owner = owner
        self._searches: dict[Id, _Search] = {}
        self._asked: list[OrderedDict[Id, _Search]] = [OrderedDict() for _ in BACKOFF_S]  # the oldest first
        self._outdated: list[tuple[Id, Atom | None]] = []  # To be asked again, but not of that host. The next is last.
        self._left: dict[Id, Atom] = {}  # These hosts may still have messages for a key.
        self._left_before: dict[Id, Atom] = {}  # This is ``_left`` before the last tick.
        self._reasons: OrderedDict[Id, tuple[str, float]] = OrderedDict()  # the oldest first
        self._stalls: dict[tuple[str, Atom], _Stall] = {}  # until ``REASON_TTL_S`` have passed
        # An entry stays until the host is lost.
        self._hosts: set[Atom] = set()  # Only these nodes may be in the other tables.
        self.pids: OrderedDict[Id, Pid] = OrderedDict()  # the oldest first

    def unavailable_reason(self, kind: str, key: Key, now: float) -> str | None:
        """Why a key waits for its store, if its host has just said that it does."""
        text, until = self._reasons.get((kind, key.id), (None, now))
        if now < until:
            return text
        stalls = {host: stall for (of, host), stall in self._stalls.items() if of == kind and now < stall.until}
        text = next((stall.reasons[key.part] for stall in stalls.values() if key.part in stall.reasons), None)
        search = self._searches.get((kind, key.id))
        if text is None and search is not None and search.host in stalls:
            text = stalls[search.host].of_starts
        return text[:MAX_REASON] if text else None

    def is_slow(self, kind: str, host: Atom, now: float) -> bool:
        """Whether a host has just said that its store is only overloaded."""
        stall = self._stalls.get((kind, host))
        return stall is not None and stall.is_slow and now < stall.until

    # --- searches -----------------------------------------------------------------------------------------------------

    def _on_wanted(self, event: Wanted) -> None:
        id = (event.kind, event.key.id)
        pid = self.pids.get(id)
        if pid is not None:
            self._out.append(Deliver(event.kind, event.key, pid, event.item))
            return
        search = self._searches.get(id)
        if search is None:
            through = self._left.pop(id, None) or self._left_before.pop(id, None)
            search = self._searches[id] = _Search(event.kind, event.key, through)
        search.items[event.item] = event.deadline
        search.deadline = max(search.deadline, event.deadline)
        if event.repeats:
            search.expiries[event.item] = min(event.deadline, self._now + HOLD_S)
        if search.told == -inf:
            self._ask(search)
        elif search.told - self._now < (event.deadline - self._now) / 2:
            self._tell_host(search)  # The host would give up long before this caller.

    def _ask(self, search: _Search, *, avoid: Atom | None = None, repeats: int = 0) -> None:
        id = (search.kind, search.key.id)
        self._asked[search.repeats].pop(id, None)
        search.host = search.through or self._owner(search.kind, search.key.part, avoid)
        search.asked = self._now
        search.repeats = repeats
        self._asked[search.repeats][id] = search
        self._tell_host(search)
        self._keep_ticking()

    def _tell_host(self, search: _Search) -> None:
        search.told = search.deadline
        if search.host is not None:
            self._hosts.add(search.host)
            self._out.append(Ask(search.kind, search.host, search.key, search.deadline - self._now))

    def _end(self, id: Id) -> _Search | None:
        search = self._searches.pop(id, None)
        if search is not None:
            del self._asked[search.repeats][id]
        return search

    def _on_dropped(self, event: Dropped) -> None:
        id = (event.kind, event.key.id)
        search = self._searches.get(id)
        if search is not None and search.items.pop(event.item, None) is not None and not search.items:
            self._end(id)

    def _keep_items(self, search: _Search, items: dict[Any, float]) -> bool:
        """Return whether the search goes on."""
        search.items = items
        search.expiries = {item: at for item, at in search.expiries.items() if item in items}
        search.deadline = max(items.values(), default=-inf)
        if not items:
            self._end((search.kind, search.key.id))
        return bool(items)

    # --- answers ------------------------------------------------------------------------------------------------------

    def _on_told(self, event: Told) -> None:
        what, subject, detail = event.message
        if what == STALLED:
            self._stalls[event.kind, event.peer] = _Stall(self._now + REASON_TTL_S, subject, detail)
            self._keep_ticking()
        elif what == OVERLOADED:
            if not subject and (stall := self._stalls.get((event.kind, event.peer))) is not None:
                stall.is_slow = True
            for key, timeout in zip(subject, detail, strict=False):
                self._refused((event.kind, key.id), event.peer, timeout)
        else:
            self._told_of_key(event, what, subject, detail)

    def _told_of_key(self, event: Told, what: Atom, key: Key, detail: Any) -> None:
        id = (event.kind, key.id)
        if what == FOUND:
            search = self._searches.get(id)
            if search is None or detail.node != event.peer:
                return
            self._end(id)
            if len(self.pids) >= MAX_PIDS:
                self.pids.popitem(last=False)
            self.pids[id] = detail
            self._hosts.add(event.peer)
            self._out += [Deliver(search.kind, search.key, detail, item) for item in search.items]
        elif what == FAILED:
            search = self._end(id)
            if search is not None:
                self._out.append(Fail(search.kind, search.key, list(search.items), event.peer, detail))
        elif what == WAITS:
            self._reasons.pop(id, None)
            if len(self._reasons) < MAX_PIDS:
                self._reasons[id] = detail[:MAX_REASON], self._now + REASON_TTL_S
                self._keep_ticking()
        elif what == GONE:
            self._forget(id, detail)
            self._out.append(Send(event.kind, SendTo(event.peer, (FORGOTTEN, key.term, detail))))

    def _refused(self, id: Id, host: Atom, timeout: float) -> None:
        """Items that have come since the question may wait for longer, so the search goes on for them."""
        search = self._searches.get(id)
        if search is None or search.host != host or timeout == inf:
            return
        last = self._now + timeout
        self._out += [Refuse(search.kind, search.key, item) for item, at in search.items.items() if at <= last]
        if self._keep_items(search, {item: at for item, at in search.items.items() if at > last}):
            self._tell_host(search)

    def _on_missed(self, event: Missed) -> None:
        self._forget((event.kind, event.key.id), event.pid)

    def _forget(self, id: Id, pid: Pid) -> None:
        if self.pids.get(id) == pid:
            del self.pids[id]
            if pid.node != self._node:
                self._left[id] = pid.node
                self._keep_ticking()

    # --- repeats ------------------------------------------------------------------------------------------------------

    def _on_peer_lost(self, event: PeerLost) -> None:
        peer = event.peer
        if peer not in self._hosts:
            return
        self._hosts.remove(peer)
        for id in [id for id, pid in self.pids.items() if pid.node == peer]:
            del self.pids[id]
        for hosts in (self._left, self._left_before):
            for id in [id for id, host in hosts.items() if host == peer]:
                del hosts[id]
        for id, search in reversed(self._searches.items()):
            if search.host == peer:
                search.through = None
                self._outdated.append((id, peer))
        self._repeat()

    def _on_moved(self, event: Moved) -> None:
        self._outdated = [(id, None) for id in reversed(self._searches)]
        self._repeat()

    def _keep_ticking(self) -> None:
        self._wake_at("tick", self._now + TICK_S)

    def _on_timer_fired(self, event: TimerFired) -> None:
        if event.timer == "tick":
            self._wakes.pop("tick", None)
            self._left_before, self._left = self._left, {}
            while self._reasons and next(iter(self._reasons.values()))[1] <= self._now:
                self._reasons.popitem(last=False)
            self._stalls = {source: stall for source, stall in self._stalls.items() if self._now < stall.until}
            if self._left_before or self._reasons or self._stalls or self._searches:
                self._keep_ticking()
        self._repeat()

    def _repeat(self) -> None:
        for _ in range(SLICE):
            if self._outdated:
                id, avoid = self._outdated.pop()
                if (search := self._searches.get(id)) is not None and search.through is None:
                    self._ask(search, avoid=avoid)
            elif (search := self._next_due()) is None:
                return
            elif not search.expiries or self._keep_items(search, self._unexpired(search)):
                search.through = None  # the old host has passed on what it had, or is dead
                self._ask(search, repeats=min(search.repeats + 1, len(BACKOFF_S) - 1))
        self._out.append(StartTimer("slice", self._now))

    def _next_due(self) -> _Search | None:
        for pause, searches in zip(BACKOFF_S, self._asked, strict=True):
            if searches and self._now - (search := next(iter(searches.values()))).asked >= pause:
                return search
        return None

    def _unexpired(self, search: _Search) -> dict[Any, float]:
        return {item: at for item, at in search.items.items() if self._now < search.expiries.get(item, inf)}
