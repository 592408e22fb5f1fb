"""A random value of any supported kind comes back equal and of its documented class, or its call has raised.

Each strategy gives a value together with what the manual promises for it, so the oracle knows nothing of the codec.
"""

from __future__ import annotations

import dataclasses
import enum
from collections import Counter, OrderedDict, defaultdict
from dataclasses import dataclass
from datetime import UTC
from functools import cached_property
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import attrs
import msgspec
import numpy
import pydantic
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from barrel_p2p import EncodeError, Entity, GenServer, call, method, sendable
from harness.samples import examples
from harness.stories import story
from harness.term import terms

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:Generating overly large repr")]


class Status(enum.StrEnum):
    OPEN = "open"
    PAID = "paid"


class Level(enum.IntEnum):
    LOW = 1
    HIGH = 300


class Colour(enum.Enum):
    RED = 1
    BLUE = "blue"


@dataclass(frozen=True)
class Order:
    part: Any
    status: Status | None = None
    level: Level = Level.LOW

    @cached_property
    def label(self):
        return f"{self.status}"


@dataclass(frozen=True, slots=True)
class Frozen:
    part: Any


class Record(msgspec.Struct, frozen=True):
    part: Any


class Pair(NamedTuple):
    part: Any
    count: int = 0


@sendable("Whole.Parcel")
@dataclass(frozen=True)
class Parcel:
    part: Any
    cents: int
    postage: int

    def __post_init__(self):
        object.__setattr__(self, "cents", self.cents + self.postage)
        object.__setattr__(self, "is_free", not self.cents)


@sendable("Whole.Attrs")
@attrs.frozen
class Attrs:
    part: Any


@sendable("Whole.Model")
class Model(pydantic.BaseModel, frozen=True):
    name: str
    sizes: list[int]


@dataclass
class Unregistered:
    part: Any

    def __init__(self, part):
        self.part = part


class Rows(list):
    pass


class Settings(dict):
    pass


class Case(NamedTuple):
    value: Any
    promised: Any
    is_refused: bool = False


def with_attribute(value, name="extra"):
    object.__setattr__(value, name, 1)
    return value


def with_cache(order):
    assert order.label
    return order


def around(case, make, promise=None, *, is_refused=False):
    return Case(make(case.value), (promise or make)(case.promised), case.is_refused or is_refused)


def around_all(cases, make, promise=None):
    value, promised = make([each.value for each in cases]), (promise or make)([each.promised for each in cases])
    return Case(value, promised, any(each.is_refused for each in cases))


hashable = st.one_of(terms.integers, terms.text, st.uuids(), st.dates())
unchanged = st.one_of(
    st.none() | st.booleans() | terms.integers | terms.floats | terms.text | st.binary(max_size=8),
    terms.atoms.filter(lambda atom: atom not in ("true", "false", "undefined")),
    terms.pids | terms.references | terms.ports | terms.exports | terms.bit_strings,
    st.dates() | st.times() | st.timedeltas() | st.uuids() | st.decimals(allow_nan=False, places=4),
    st.datetimes(timezones=st.sampled_from([None, UTC])),
    st.builds(lambda day: day.replace(year=2030, month=1, tzinfo=ZoneInfo("Europe/Berlin")), st.datetimes()),
    st.sets(hashable, max_size=4) | st.frozensets(hashable, max_size=4),
    st.sampled_from(Colour),
    st.builds(Model, name=terms.text, sizes=st.lists(st.integers(), max_size=3)),
    st.lists(st.integers(-9, 9), max_size=4).map(numpy.array),
)
leaves = st.one_of(
    unchanged.map(lambda value: Case(value, value)),
    unchanged.map(lambda value: Case(value, value)),
    st.sampled_from([*Status, *Level]).map(lambda member: Case(member, member.value)),
    st.binary(max_size=4).map(lambda data: Case(bytearray(data), data)),
    terms.text.map(lambda text: Case(Counter(text), dict(Counter(text)))),
)


def keyed(kind):
    return lambda parts: kind({f"key {number}": part for number, part in enumerate(parts)})


def holders(parts):
    several = st.lists(parts, max_size=3)
    statuses, levels = st.sampled_from([*Status, None, "lost"]), st.sampled_from([*Level, 7])

    def order(case, status, level, finish):
        return around(case, lambda part: finish(Order(part, status, level)), is_refused=finish is with_attribute)

    def parcel(case, postage):
        return around(case, lambda part: Parcel(part, 5, postage), is_refused=bool(postage))

    return st.one_of(
        st.builds(around_all, several, st.sampled_from([list, tuple, keyed(dict)])),
        st.builds(around_all, several, st.just(Rows), st.just(list)),
        st.builds(
            around_all,
            several,
            st.sampled_from([Settings, OrderedDict, lambda items: defaultdict(list, items)]).map(keyed),
            st.just(keyed(dict)),
        ),
        st.builds(around, parts, st.sampled_from([Frozen, Attrs])),
        st.builds(around, parts, st.just(Pair), st.just(lambda part: (part, 0))),
        st.builds(around, parts, st.just(lambda part: Record(Frozen(part)))),  # A struct keeps each enum's class.
        st.builds(order, parts, statuses, levels, st.sampled_from([lambda same: same, with_cache, with_attribute])),
        st.builds(parcel, parts, st.sampled_from([0, 0, 499])),
    )


def refused(case, make):
    return around(case, make, is_refused=True)


whole = st.recursive(leaves, holders, max_leaves=8)
LOSSES = [Unregistered, lambda part: with_attribute(Rows([part])), lambda part: with_attribute(Settings(part=part))]
cases = st.one_of(whole, holders(whole), holders(whole | st.builds(refused, whole, st.sampled_from(LOSSES))))


def picture(value):
    """Equal for two values only if they are equal, and have the same classes throughout. A map's may be read-only."""
    if isinstance(value, numpy.ndarray):
        return numpy.ndarray, value.dtype, value.tolist()
    if isinstance(value, (Attrs, Record)):
        return type(value), picture(value.part)
    if dataclasses.is_dataclass(value) and type(value).__module__ == __name__:
        return type(value), [picture(getattr(value, field.name)) for field in dataclasses.fields(value)]
    kind = type(value)
    if kind.__module__ == "barrel_p2p.term.read_only":
        kind = next(base for base in (list, dict, set) if isinstance(value, base))
    if isinstance(value, dict):
        return kind, {key: picture(part) for key, part in value.items()}
    if isinstance(value, (list, tuple)):
        return kind, list(map(picture, value))
    return kind, value, getattr(value, "tzinfo", None)


class Echo(GenServer):
    async def handle_call(self, request, from_):
        return request


class Keeper(Entity):
    kind = "keeper"

    @method
    async def keep(self, number):
        try:
            await self.save([KEPT[number]])
        except EncodeError as error:
            return str(error)
        return None

    async def init(self, key, state=None):
        pass


KEPT: dict[int, Any] = {}  # Only the save may copy these.


def has_other_mapping(value):
    """A state must load with the classes of its mappings."""
    return any(kind.__name__ in repr(picture(value)) for kind in (Counter, OrderedDict, defaultdict, Settings))


def drawn_cases():
    drawn = []

    @settings(examples(900), suppress_health_check=list(HealthCheck))
    @given(cases)
    def draw(case):
        drawn.append(case)

    draw()
    return drawn


@story
async def test_a_value_that_is_sent_saved_or_mapped_comes_back_whole_or_raises(world):
    drawn = drawn_cases()
    assert 0.05 < sum(case.is_refused for case in drawn) / len(drawn) < 0.6
    here, there = await world.cluster(2)
    echo = await there.run(Echo.start)
    own, other = [await host.run(host.node.maps.open, "values") for host in (here, there)]
    await here.run(here.node.entities.register, Keeper)

    async def sent(number, value):
        return (await call(echo, [value], 60))[0]

    async def saved(number, value):
        KEPT[number] = value
        if refusal := await Keeper.ref("key", timeout=60).keep(number):
            raise EncodeError(refusal)
        return (await here.node.entities.state(Keeper, "key"))[0]

    async def mapped(number, value):
        own[number] = value
        await world.until(lambda: number in other)
        assert picture(own[number]) == picture(other[number])
        return other[number]

    async def check():
        for number, case in enumerate(drawn):
            before = picture(case.value)
            for way in sent, saved, mapped:
                if case.is_refused or (way is saved and has_other_mapping(case.value)):
                    with pytest.raises(EncodeError):
                        await way(number, case.value)
                else:
                    assert picture(await way(number, case.value)) == picture(case.promised), way.__name__
            assert picture(case.value) == before

    await here.run(check)
    KEPT.clear()
