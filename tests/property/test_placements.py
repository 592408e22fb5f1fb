"""A call of an entity means the same on the caller's node as on another one.

Named tuples and ``defaultdict`` without an annotation are the exception: they keep their classes only on one node.
"""

from __future__ import annotations

import asyncio
import enum
from collections import Counter
from collections.abc import AsyncIterator
from copy import deepcopy
from dataclasses import dataclass, field
from typing import Any, Generic, NamedTuple, TypeVar

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from barrel_p2p import NOREPLY, Atom, CallError, Entity, Refused, Stop, call, cast, entity, method
from barrel_p2p.testing.world import World

pytestmark = pytest.mark.slow

T = TypeVar("T")


class Status(enum.StrEnum):
    OPEN = "open"
    PAID = "paid"


class Level(enum.IntEnum):
    LOW = 0
    HIGH = 1


class Point(NamedTuple):
    x: int
    level: Level


@dataclass
class Line:
    status: Status
    notes: list[str] = field(default_factory=list)


@dataclass
class Box(Generic[T]):
    content: list[T]


class Declined(Refused):
    def __init__(self, missing):
        super().__init__("no funds")
        self.missing = missing


class Shelf(Entity):
    kind = "shelf"

    async def init(self, key, state=None):
        self.things = state or []

    def keep(self, thing):
        self.things.append(thing)
        return self.things

    @method
    async def put(self, thing):
        await self.save(self.keep(thing))
        return self.things

    @method
    async def typed(self, status: Status, point: Point | None = None, *, box: Box[Level] | None = None) -> list[Status]:
        self.keep([status, repr(point), box])
        return [status]

    @method(concurrent=True)
    async def changes_later(self, thing):
        asyncio.get_running_loop().call_soon(spoil, thing)
        return thing

    @method(concurrent=True)
    async def stream(self, thing, status: Status) -> AsyncIterator[tuple[Any, Status]]:
        for _ in range(3):
            yield self.keep(thing), status

    @method
    async def refuse(self, thing, is_subclass: bool):
        raise (Declined if is_subclass else Refused)(self.keep(thing))

    @method
    async def halt(self, thing):
        raise Stop((Atom("shutdown"), self.keep(thing)))

    @method
    async def show(self) -> str:
        """Everything that the entity holds. Then it changes all of that."""
        shown = repr(self.things)
        spoil(self.things)
        return shown

    async def handle_call(self, request, from_):
        self.reply(from_, self.keep(request))
        self.things.append("after the reply")
        return NOREPLY

    async def handle_cast(self, request):
        self.keep(request)


def spoil(value):
    """Change whatever can be changed."""
    if isinstance(value, (list, tuple)):
        for part in value:
            spoil(part)
        if isinstance(value, list):
            value.append("spoiled")
    elif isinstance(value, dict):
        spoil(list(value.values()))
        value["spoiled"] = 1
    elif isinstance(value, (Line, Box)):
        spoil(list(vars(value).values()))


statuses, levels = st.sampled_from(Status), st.sampled_from(Level)
points = st.builds(Point, st.integers(0, 9), levels)
leaves = st.none() | st.integers() | st.text("aé", max_size=2) | statuses | levels | st.just(Atom("true"))
mutable = st.builds(Line, statuses) | st.builds(bytearray) | st.builds(Counter)
things = st.recursive(
    leaves | mutable,
    lambda part: st.lists(part, max_size=2) | st.tuples(part) | st.fixed_dictionaries({"key": part}),
    max_leaves=3,
)
NO_KEYWORDS = st.builds(dict)
steps = st.one_of(
    st.tuples(st.sampled_from(["put", "changes_later", "halt", "call", "cast"]), st.tuples(things), NO_KEYWORDS),
    st.tuples(st.just("refuse"), st.tuples(things), st.fixed_dictionaries({"is_subclass": st.booleans()})),
    st.tuples(st.just("stream"), st.tuples(things, statuses), NO_KEYWORDS),
    st.tuples(st.just("show"), st.just(()), NO_KEYWORDS),
    st.tuples(
        st.just("typed"),
        st.tuples(statuses | things),
        st.fixed_dictionaries({}, optional={"point": points, "box": st.builds(Box, st.lists(levels, max_size=2))}),
    ),
)


async def outcome_of(node, key, name, arguments, keywords):
    try:
        if name == "call":
            return await call(entity("shelf", key), [*arguments], 60, node=node)
        if name == "cast":
            return cast(entity("shelf", key), arguments, node=node)
        result = getattr(Shelf.ref(key, node, timeout=60), name)(*arguments, **keywords)
        return [item async for item in result] if name == "stream" else await result
    except CallError as error:
        return [type(error), error.reason, getattr(error, "missing", None)]


async def history_of(node, key, script):
    """What a caller sees who changes its arguments and results after each call."""
    seen, held = [], []
    for name, arguments, keywords in [*deepcopy(script), ("show", (), {})]:
        outcome = await outcome_of(node, key, name, arguments, keywords)
        held.append((arguments, keywords, outcome))
        seen.append(repr(held))
        spoil(held[-1])
    return seen


@settings(max_examples=15)
@example([[("changes_later", ([],), {})]])
@given(st.lists(st.lists(steps, min_size=1, max_size=6), min_size=5, max_size=10))
def test_the_same_calls_have_the_same_outcomes_in_both_placements(scripts):
    async def compare(world):
        host, other = await world.cluster(2)
        await host.run(host.node.entities.register, Shelf)
        for number, script in enumerate(scripts):
            here = await host.run(history_of, host.node, ("here", number), script)
            assert here == await other.run(history_of, other.node, ("there", number), script)

    World().play(compare)
