"""Follows state with ``async for``: first the present state, and then its changes.

A ``Watch`` is the program's end. Its ``Feed`` knows what the reader has yet to see, and a service keeps the feeds in
its ``Watches``. Only the program refers to a watch, so a dropped watch can remove its feed. The feed holds the task
that waits for it, which the garbage collector would otherwise end.

The models are tokio's ``watch`` and the work queue of Kubernetes.
"""

from __future__ import annotations

import asyncio
from _thread import get_ident
from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable, Iterable
from enum import Enum, auto
from functools import partial
from typing import Any, Final, Generic, Self, TypeVar

from barrel_p2p.process.current import runtime_of
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.support.tables import remove_inner
from barrel_p2p.term.keys import is_same

Item = TypeVar("Item", covariant=True)
FeedT = TypeVar("FeedT", bound="Feed[Any]")


class Nothing(Enum):
    """The reader has caught up. ``None`` can't say that, because it may be an item."""

    NEW = auto()


NOTHING: Final = Nothing.NEW  # The member of an enum is slow to look up.


class Watch(Generic[Item]):
    """An async iterator that gives the present state of something, and then its changes.

    ::

        async for services in node.registry.watch("resize"):
            print(len(services), "workers")

    A slow reader gets only the latest state of each key, and never slows a writer. A watch works in any task of the
    node's event loop, and needs no closing. A cancelled ``anext`` loses nothing. The loop ends when the node stops.
    """

    # It isn't an async generator, because a timeout around ``anext`` would end a generator.
    __slots__ = ("__weakref__", "_feed", "_release", "_runtime")

    def __init__(self, runtime: Runtime, feed: Feed[Item], release: Callable[[], None]) -> None:
        self._runtime = runtime
        self._feed = feed
        self._release = release

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Item:
        runtime = self._runtime
        if get_ident() != runtime.thread:
            runtime_of(runtime)  # raises
        feed = self._feed
        readers = runtime.watch_readers
        if feed.has_ended:  # A loop that watches again must not block either.
            await asyncio.sleep(0)
        turns_to_skip = 2  # The last item may have used up the slice. The readers that it has held up go first.
        while not feed.has_ended:
            if not readers.time_slice.has_time():
                for _ in range(turns_to_skip):
                    await asyncio.sleep(0)
            elif readers.time_slice.must_give_way():
                await asyncio.sleep(0)
            elif (item := feed.take()) is not NOTHING:
                return item
            elif feed.is_finished:
                feed.end()
            else:
                feed.changed.clear()
                task = asyncio.current_task(runtime.loop)
                readers.waiting[task] = feed.changed
                try:
                    await feed.changed.wait()
                finally:
                    del readers.waiting[task], task  # The task may hold an error, whose traceback holds this frame.
            turns_to_skip = 1
        raise StopAsyncIteration

    async def aclose(self) -> None:
        """End the loop, as for an async generator. It also ends a read that waits in another task."""
        runtime_of(self._runtime)  # checks the thread
        if not self._feed.has_ended:
            self._feed.end()
            self._release()

    def __del__(self) -> None:
        """A finalizer may run in any thread, and in the middle of a change."""
        if not self._feed.has_ended:
            self._runtime.call_from_thread(self._release)


class Feed(ABC, Generic[Item]):
    """The items of one watch. Set ``changed`` whenever ``take`` may have a new item."""

    def __init__(self) -> None:
        self.changed: Final = asyncio.Event()
        self.is_finished = self.has_ended = False

    @abstractmethod
    def take(self) -> Item | Nothing:
        """Return the next item, which then counts as seen."""

    def finish(self) -> None:
        """No further change comes. The feed ends when its reader has caught up."""
        self.is_finished = True
        self.changed.set()

    def end(self) -> None:
        self.has_ended = True
        self.changed.set()


class Latest(Feed[Item]):
    """Gives the result of ``read`` whenever it differs from the last one. The reader may change its ``copy``."""

    def __init__(
        self,
        read: Callable[[], Item],
        copy: Callable[[Item], Item] = lambda item: item,
        is_same: Callable[[Item, Item], bool] = is_same,
    ) -> None:
        super().__init__()
        self._read = read
        self._copy = copy
        self._is_same = is_same
        self._last: Item | Nothing = Nothing.NEW

    def take(self) -> Item | Nothing:
        present = self._read()
        if self._last is not NOTHING and self._is_same(present, self._last):
            return Nothing.NEW
        self._last = present
        return self._copy(present)


class Watches(Generic[FeedT]):
    """The open watches of one table.

    Attributes:
        by_key: The feeds of each watched key. Writers test it first, so that they pay nothing without a watch.
    """

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self.by_key: dict[Hashable, dict[FeedT, None]] = {}
        self._count = 0
        self._peak_count = 0  # since the tables were last rebuilt
        self._has_ended = False

    def open(self, feed: FeedT, *keys: Hashable) -> Watch[Any]:
        """Return the watch of a feed that depends on these distinct keys."""
        runtime_of(self._runtime)  # checks the thread
        if self._has_ended:
            feed.end()
        else:
            self._count += 1
            self._peak_count = max(self._peak_count, self._count)
            for key in keys:
                self.by_key.setdefault(key, {})[feed] = None
        return Watch(self._runtime, feed, partial(self._remove, feed, keys))

    def feeds_of(self, key: Hashable) -> Iterable[FeedT]:
        return self.by_key.get(key, ())

    def wake(self, key: Hashable) -> None:
        """The state of a key may have changed."""
        for feed in self.feeds_of(key):
            feed.changed.set()

    def finish(self) -> None:
        """Like ``end``, but each watch first gives its unread changes."""
        self._has_ended = True
        for feed in {feed: None for feeds in self.by_key.values() for feed in feeds}:
            feed.finish()
        self.by_key.clear()

    def end(self) -> None:
        """End all watches, and those that are opened later."""
        self._has_ended = True
        for feeds in self.by_key.values():
            for feed in feeds:
                feed.end()
        self.by_key.clear()

    def _remove(self, feed: FeedT, keys: Iterable[Hashable]) -> None:
        if self._has_ended:
            return
        for key in keys:
            remove_inner(self.by_key, key, feed)
        self._count -= 1
        if self._count <= self._peak_count // 4:  # Deleting its keys doesn't shrink a dict.
            self.by_key = {key: dict(feeds.items()) for key, feeds in self.by_key.items()}
            self._peak_count = self._count
