"""The dashboard of a large cluster."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from typing import Any

import pytest

from barrel_p2p.observe.crawl import Source
from barrel_p2p.term.types import Atom, Pid
from barrel_p2p.web.extra import make_app
from barrel_p2p.web.watch import MAX_NODES
from harness.observe.snapshots import snapshot
from harness.web.asgi import PAGE, TOKEN, get

NODES = [Atom(f"worker-{number}@h") for number in range(3 * MAX_NODES)]
DIRECTORY = {"members": len(NODES), "service_count": 0, "services": [], "metadata": [], "events": []}


@pytest.mark.slow
def test_a_look_asks_a_limited_number_of_nodes() -> None:
    """In this cluster each node has four neighbours: those beside it in the list."""
    asked: Counter[Atom] = Counter()

    async def ask(function: Atom, path: list[Atom]) -> Any:
        if function == "directory":
            return DIRECTORY
        name = path[-1] if path else NODES[0]
        asked[name] += 1
        place = NODES.index(name)
        return snapshot(name, eager=tuple(NODES[(place + step) % len(NODES)] for step in (-2, -1, 1, 2)))

    page = asyncio.run(get(make_app(Source(NODES[0], ask), (), TOKEN), PAGE)).text
    assert page.count("?node=worker-") >= 24 and f"{len(asked)} shown" in page and f"<dd>{len(NODES)}</dd>" in page
    assert 24 < len(asked) <= MAX_NODES and set(asked.values()) == {1}


@pytest.mark.slow
def test_only_its_flag_marks_a_reminder_as_ended_and_the_last_release_sends_none() -> None:
    told = {"what": "reminder fails", "kind": "cart", "method": "", "age": 5, "quiet": 0, "count": 3}
    problems = [
        told | {"subject": "new", "detail": "no luck", "has_ended": True},
        told | {"subject": "old", "detail": "ended after a timeout"},
    ]

    async def ask(function: Atom, path: list[Atom]) -> Any:
        return DIRECTORY if function == "directory" else snapshot(NODES[0], problems=problems)

    page = asyncio.run(get(make_app(Source(NODES[0], ask), (), TOKEN), PAGE)).text
    badges = dict(re.findall(r'data-key="reminder fails cart (\w+).*?>(reminder \w+)</b>', page))
    assert badges == {"new": "reminder ended", "old": "reminder fails"}


MANY = range(20_000)
PROCESS = {"pid": Pid(NODES[1], 1, 0, 1), "name": "n", "mailbox": 1, "wakes": 1, "state": Atom("receiving")}


@pytest.mark.slow
@pytest.mark.parametrize(
    "lie",
    [
        {"version": "v" * 100_000},
        {"peers": NODES * 10},
        {"passive": tuple(NODES) * 10},
        {"replicas": {Atom(f"barrel_p2p_map_replica${number}"): 1 for number in MANY}},
        {"entities": {Atom(f"kind {number}"): 1 for number in MANY}},
        {"top": [PROCESS] * 20_000},
        {"top": [PROCESS | {"name": "n" * 1000}]},
    ],
    ids=lambda lie: next(iter(lie)),
)
def test_a_member_that_sends_more_than_anyone_can_read_is_named(lie: dict[str, Any]) -> None:
    async def ask(function: Atom, path: list[Atom]) -> Any:
        if function == "directory":
            return DIRECTORY
        return snapshot(NODES[1], **lie) if path else snapshot(NODES[0], eager=(NODES[1],))

    page = asyncio.run(get(make_app(Source(NODES[0], ask), (), TOKEN), f"{PAGE}?node={NODES[1]}")).text
    assert f"No details: {NODES[1]} sent an invalid snapshot" in page
