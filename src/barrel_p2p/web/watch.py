"""Polls the cluster while somebody watches. All browsers share one cached result."""

from __future__ import annotations

import asyncio
from typing import Final

from msgspec import Struct

from barrel_p2p.errors import BarrelError
from barrel_p2p.observe.crawl import Cluster, Snapshot, Source, consult, crawl
from barrel_p2p.observe.health import Trends, follow
from barrel_p2p.observe.overlay import STYLES, Point, layout, links_of
from barrel_p2p.support.tasks import start_task
from barrel_p2p.term.types import Atom

MAX_NODES: Final = 100  # that are asked in one poll; more names would not be readable
PAUSE_S: Final = 2.0  # between two polls, as in ``barrel top``
FIRST_PAUSE_S: Final = 0.5  # after the first poll, because rates need two
SHARE: Final = 5  # The minimum pause, as a multiple of the last poll's duration. It spares a slow cluster.
MAX_PAUSE_S: Final = 4.0  # A poll that has waited for a hung node must not make the next data stale.
WAIT_S: Final = 2.5  # of a browser for a new poll. It then gets the last one, well before it gives up itself.
OLD_S: Final = 30.0  # rates since an older poll would say nothing about the present


class Poll(Struct, frozen=True):
    """What was seen.

    Attributes:
        before: The poll before. It is empty at first.
        directory: The services and events that the target knows of.
        links: The kind of link between each pair of connected nodes.
        places: A place in the unit square for each node.
        trends: The loads of the kinds, since somebody has begun to watch.
    """

    now: Cluster
    before: Cluster
    directory: Snapshot
    links: dict[tuple[Atom, Atom], str]
    places: dict[str, Point]
    trends: Trends


class Report(Struct, frozen=True):
    """What a browser gets.

    Attributes:
        poll: The last poll that has succeeded, if any has.
        age: Its age in seconds.
        failure: Why the latest attempt has failed. Empty if it has succeeded.
    """

    poll: Poll | None
    age: float
    failure: str


class Watch:
    def __init__(self, source: Source) -> None:
        self._source = source
        self._polling: asyncio.Task[None] | None = None  # It outlives a browser that gives up.
        self._last: Poll | None = None
        self._at = 0.0
        self._failure = ""
        self._due = 0.0

    async def report(self) -> Report:
        """Report the last poll. If a new one is due, wait a short time for that."""
        time = asyncio.get_running_loop().time
        if (self._polling is None or self._polling.done()) and (self._failure or time() >= self._due):
            self._polling = start_task(self._try_to_poll())
        if (polling := self._polling) is not None and not polling.done():
            has_news = self._last is not None or self._failure
            await asyncio.wait([polling], timeout=WAIT_S if has_news else None)
            if polling.done():
                polling.result()
        return Report(self._last, time() - self._at, self._failure)

    async def _try_to_poll(self) -> None:
        try:
            await self._poll()
        except BarrelError as error:
            self._failure = f"{self._source.target} does not answer: {error}"
        else:
            self._failure = ""

    async def _poll(self) -> None:
        time = asyncio.get_running_loop().time
        began = time()
        before = self._last if began - self._at < OLD_S else None
        now = await crawl(self._source, MAX_NODES)
        directory = await consult(self._source)
        now.add_directory(directory)
        ended = time()
        links = links_of(now)
        places = await _places(now, links, self._last)
        earlier, trends = (Cluster(None), {}) if before is None else (before.now, before.trends)
        self._last = Poll(now, earlier, directory, links, places, follow(trends, now, earlier))
        self._at = ended
        pause = max(PAUSE_S if before is not None else FIRST_PAUSE_S, SHARE * (ended - began))
        self._due = ended + min(pause, MAX_PAUSE_S)


async def _places(now: Cluster, links: dict[tuple[Atom, Atom], str], before: Poll | None) -> dict[str, Point]:
    """Keep the picture as it is until a node or a link of the overlay comes or goes."""
    nodes = [*now.seen, *now.unseen]
    if before is not None and before.places.keys() == set(nodes) and _overlay(links) == _overlay(before.links):
        return before.places
    weights: dict[tuple[str, str], float] = {pair: STYLES[kind].weight for pair, kind in links.items()}
    # Up to a second of work for a hundred new nodes, which must not block the event loop.
    return await asyncio.to_thread(layout, nodes, weights, before.places if before is not None else None)


def _overlay(links: dict[tuple[Atom, Atom], str]) -> set[tuple[Atom, Atom]]:
    return {pair for pair, kind in links.items() if kind != "demand"}
