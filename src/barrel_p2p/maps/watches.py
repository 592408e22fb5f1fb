"""The watches of one replicated map. Each has a *feed*, from which its reader takes the next item when it is ready.

A slow reader therefore gets only the latest value of a key.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable, Mapping
from contextvars import Context
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Generic

from barrel_p2p.copies.syncing import Syncing
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.process.watch import Feed, Nothing, Watch, Watches
from barrel_p2p.replication.driver import ReplicaDriver
from barrel_p2p.replication.entry import Entry
from barrel_p2p.replication.ormap import Change
from barrel_p2p.support.tasks import start_task
from barrel_p2p.term.former_keys import former_key
from barrel_p2p.term.keys import is_same, term_key
from barrel_p2p.term.types import Atom

if TYPE_CHECKING:  # The defaults keep a bare ``ReplicatedMap`` valid. ``typing`` has them only from Python 3.13 on.
    from typing_extensions import TypeVar

    Key = TypeVar("Key", default=Any)
    Value = TypeVar("Value", default=Any)
else:
    from typing import TypeVar

    Key = TypeVar("Key")
    Value = TypeVar("Value")


Copy = Callable[[Any], Any]
Read = Callable[[Any], Any]  # It gets a live entry.
HasExpired = Callable[[Entry], bool]


@dataclass(frozen=True, slots=True)
class MapChange(Generic[Key, Value]):
    """An item of ``ReplicatedMap.watch_all``."""

    key: Key
    """The key that was set or removed."""
    value: Value
    """The present value of the key. A removal has the last value."""
    removed: bool
    """Whether the key has no value any more."""


class MapWatches:
    """Tells the watches of a map what has changed. ``copy`` and ``read`` make the program's keys and values."""

    def __init__(
        self, context: ServiceContext, name: Atom, replica: ReplicaDriver, syncing: Syncing, copy: Copy, read: Read
    ) -> None:
        self._context = context
        self._name = name
        self._replica = replica
        self._syncing = syncing
        self._copy = copy
        self._read = read
        self._of_keys: Watches[_KeyFeed] = Watches(context.runtime)
        self._of_all: Watches[_ChangeFeed] = Watches(context.runtime)
        self._catching_up: asyncio.Task[None] | None = None

    def watch(self, key: Any, find: Callable[[Any], Entry | None]) -> Watch[Any]:
        index = term_key(key)
        depends_on = [index]
        former = former_key(key, index)
        if former is not None:
            depends_on.append(term_key(former))
        catching_up = self._catch_up_if_unsure()
        if catching_up is not None:
            depends_on.append(catching_up)
        feed = _KeyFeed(partial(find, key), self._read, catching_up)
        return self._of_keys.open(feed, *depends_on)

    def watch_all(self, entries: Mapping[Hashable, Entry], has_expired: HasExpired) -> Watch[MapChange]:
        return self._of_all.open(_ChangeFeed(entries, self._copy, self._read, has_expired), None)

    def changed(self, changes: Iterable[Change]) -> None:
        for change in changes:
            entry = change.new or change.old
            assert entry is not None
            self._of_keys.wake(entry.index)
            for feed in self._of_all.feeds_of(None):
                feed.record(entry.index, change)

    def end(self) -> None:
        """Call this while the map can still be read."""
        self._of_keys.finish()
        self._of_all.finish()
        if self._catching_up is not None:
            self._catching_up.cancel()

    def _catch_up_if_unsure(self) -> asyncio.Task[None] | None:
        """A copy that has been alone so far checks again, because its node may have joined a cluster since."""
        if self._replica in self._syncing.caught_up_with_peers:
            return None
        if self._catching_up is None or self._catching_up.done():
            self._catching_up = start_task(
                self._syncing.catch_up_with_retries(self._name, self._replica),
                self._context.runtime.loop,
                context=Context(),
            )
            self._catching_up.add_done_callback(self._of_keys.wake)
        return self._catching_up


class _KeyFeed(Feed[Any]):
    """The values of one key. A missing key is unknown, and not ``None``, until ``catching_up`` is done."""

    def __init__(self, find: Callable[[], Entry | None], read: Read, catching_up: asyncio.Task[None] | None) -> None:
        super().__init__()
        self._find = find
        self._read = read
        self._catching_up = catching_up
        self._last_write: tuple[Atom | None, int] | Nothing | None = Nothing.NEW

    def finish(self) -> None:
        entry, is_unknown = self._find(), self._catching_up is not None and not self._catching_up.done()
        if entry is None and is_unknown:
            self.end()
        else:
            self._find, self._catching_up = lambda: entry, None
            super().finish()

    def take(self) -> Any:
        entry = self._find()
        if entry is None and self._catching_up is not None and not self._catching_up.done():
            return Nothing.NEW
        write = None if entry is None else (entry.node, entry.stamp)
        if write == self._last_write:
            return Nothing.NEW
        self._last_write = write
        return None if entry is None else self._read(entry)


class _ChangeFeed(Feed[MapChange]):
    """The entries of a map, and then its changes. It keeps at most one item for each key."""

    def __init__(self, entries: Mapping[Hashable, Entry], copy: Copy, read: Read, has_expired: HasExpired) -> None:
        super().__init__()
        self._has_expired = has_expired
        self._skipped: set[Hashable] = set()  # the keys that had expired when their turn came, until their removal
        self._copy = copy
        self._read = read
        # These two copies run no Python code for an entry, so even a large map blocks the event loop only briefly.
        self._initial = dict(entries)
        self._initial_order = iter(list(entries))
        self._pending: OrderedDict[Hashable, Change] = OrderedDict()  # the latest change of each key
        self._reader_keys: dict[Hashable, Any] = {}  # the keys of those changes that the reader has; see ``_key_for``

    def record(self, index: Hashable, change: Change) -> None:
        if not (change.put or change.removed):
            return
        is_unread = self._initial.pop(index, None) is not None or index in self._pending or index in self._skipped
        self._skipped.discard(index)
        if not is_unread and change.old is not None and change.old.live:
            self._reader_keys.setdefault(index, change.old.key)
        if change.put or index in self._reader_keys:
            self._pending[index] = change
            self.changed.set()
        else:  # The reader has never seen the removed key.
            self._pending.pop(index, None)

    def take(self) -> MapChange | Nothing:
        for index in self._initial_order:
            entry = self._initial.pop(index, None)
            if entry is not None and not self._skips(entry):
                return MapChange(self._copy(entry.key), self._read(entry), removed=False)
        self._initial.clear()  # frees its table
        while self._pending:
            _, change = self._pending.popitem(last=False)
            entry = change.old if change.removed else change.new
            assert entry is not None
            if change.removed or not self._skips(entry):
                key = self._key_for(entry, is_removed=change.removed)
                return MapChange(self._copy(key), self._read(entry), change.removed)
        return Nothing.NEW

    def _skips(self, entry: Entry) -> bool:
        has_expired = self._has_expired(entry)
        if has_expired:
            self._skipped.add(entry.index)
        return has_expired

    def _key_for(self, entry: Entry, *, is_removed: bool) -> Any:
        """A key keeps the form that the reader has. Erlang rewrites ``"a"`` as ``b"a"``, which a dict tells apart."""
        key = self._reader_keys.pop(entry.index, entry.key)
        if not is_removed and not is_same(key, entry.key):
            self._reader_keys[entry.index] = key
        return key
