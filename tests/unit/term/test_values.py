"""Python's own values: each arrives equal and with its type, and no struct of a peer does any harm."""

from __future__ import annotations

import asyncio
import dataclasses
import datetime as dt
import enum
import itertools
import sys
import threading
import uuid
from decimal import Decimal
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from barrel_p2p import Atom, ConfigError, DecodeError, EncodeError, sendable
from barrel_p2p.support.shown import shown
from barrel_p2p.term import classes, io_lib, values
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.maps import TermMap
from barrel_p2p.term.size import fits, weigh
from harness import needs
from harness.costs import work_of

PYTHON, ERLANG = Codec(exact_empty_str=True), Codec()  # for readers of this library, and for others
STRUCT = Atom("__struct__")
BERLIN = ZoneInfo("Europe/Berlin")
PRIME = 2**61 - 1


@sendable("Test.Order")
@dataclasses.dataclass
class Order:
    item: str
    count: int = 1
    notes: Any = None
    total: int = dataclasses.field(default=0, init=False)

    def __post_init__(self) -> None:
        if self.count < 0:
            raise ValueError("less than nothing")


@sendable("Test.Place")
@dataclasses.dataclass(frozen=True, slots=True)
class Place:
    row: int
    seat: Any


@sendable("test_colour")
class Colour(enum.Enum):
    RED = "r"
    GREEN = "g"


@sendable("test_size")
class Size(enum.IntEnum):
    SMALL = 1


@sendable("test_rights")
class Rights(enum.Flag):
    READ = 1
    WRITE = 2


@sendable("Test.Point")
class Point(NamedTuple):
    x: int
    y: int


@sendable("Test.Cart")
class Cart:
    __slots__ = ("__dict__", "owner")

    def __init__(self, owner: str, *items: Any) -> None:
        self.owner = owner
        self.items = list(items)

    def close(self) -> None: ...

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Cart) and (self.owner, self.items) == (other.owner, other.items)


class Money:
    def __init__(self, cents: int) -> None:
        self.cents = cents

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Money) and self.cents == other.cents


sendable("Test.Money", dump=lambda money: {"cents": money.cents}, load=lambda attributes: Money(**attributes))(Money)


def sent(value: Any) -> Any:
    return PYTHON.decode(PYTHON.encode(value))


def is_same(one: Any, other: Any) -> bool:
    if isinstance(one, dt.datetime) and (one.tzinfo, one.utcoffset()) != (other.tzinfo, other.utcoffset()):
        return False
    return type(one) is type(other) and bool(one == other)


@pytest.mark.parametrize("items", [[Size.SMALL], [7, Size.SMALL]])
def test_a_list_of_small_numbers_keeps_its_registered_members(items):
    assert list(map(type, sent(items))) == list(map(type, items))


@pytest.mark.parametrize(
    "value",
    [
        dt.datetime(2026, 1, 2, 3, 4, 5, 678, tzinfo=dt.UTC),
        dt.datetime(2026, 1, 2),
        dt.datetime(2026, 7, 2, tzinfo=BERLIN),
        dt.datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN),  # twice on that day
        dt.datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN, fold=1),
        dt.datetime(2026, 1, 2, tzinfo=dt.timezone(dt.timedelta(hours=-2, minutes=-30))),
        dt.datetime(2026, 10, 25, 2, 30, tzinfo=dt.timezone(dt.timedelta(hours=1), "CET")),  # CET is a time zone, too
        dt.date(1, 1, 1),
        dt.time(23, 59, 59, 999_999),
        dt.timedelta(seconds=-1.5),
        dt.timedelta.max,
        dt.timedelta.min,
        *map(Decimal, ["1.20", "-0", "0E-10", "Infinity", "-Infinity", "1E+6144", "9" * 4000]),
        uuid.UUID(int=5),
        set(),
        {1, "a", (2.0, None)},
        frozenset({"a"}),
        {frozenset({1}), frozenset({frozenset()})},
        {frozenset({1}): dt.date(2026, 1, 2), dt.date(2026, 1, 2): uuid.UUID(int=1), Colour.RED: 1, Place(1, "a"): 2},
        Order("tea", 2, [Order("", notes={"when": dt.date(2026, 1, 2)})]),
        Place(1, (Place(2, frozenset({3})),)),
        Colour.GREEN,
        Size.SMALL,
        Rights.READ | Rights.WRITE,
        Point(1, 2),
        Cart("ann", Order("tea")),
        Money(5),
    ],
    ids=lambda value: type(value).__name__,  # the text of a set differs between processes
)
def test_a_value_arrives_equal_and_with_its_type(value: Any) -> None:
    for whole in (value, [value], (1, {"x": value})):
        assert is_same(sent(whole), whole)
    assert term_key(value) == term_key(sent(value)), "all nodes agree on keys"


zones = st.sampled_from([None, dt.UTC, BERLIN, ZoneInfo("Australia/Lord_Howe"), dt.timezone(dt.timedelta(seconds=-1))])
leaves = st.one_of(
    st.datetimes(timezones=zones, allow_imaginary=False), st.datetimes(), st.dates(), st.times(), st.timedeltas(),
    st.uuids(), st.decimals(allow_nan=False), st.integers(), st.sampled_from(Colour),
)  # fmt: skip
anything = st.recursive(
    leaves,
    lambda inner: st.one_of(st.frozensets(inner, max_size=3), st.builds(Place, st.integers(), inner), st.tuples(inner)),
    max_leaves=8,
)


@pytest.mark.slow
@given(anything)
def test_any_value_arrives(value: Any) -> None:
    assert is_same(sent(value), value)
    assert is_same(sent({value: value}), {value: value})


def test_nan_arrives() -> None:
    assert sent(Decimal("-NaN")).is_nan() and str(sent(Decimal("-NaN"))) == "-NaN"


# --- other nodes ------------------------------------------------------------------------------------------------------


def test_what_erlang_gets() -> None:
    def seen(value: Any) -> Any:
        return Codec().decode(ERLANG.encode({"x": value}).replace(b"__struct__", b"__STRUCT__"))["x"]

    kind = Atom("__STRUCT__")
    assert seen(frozenset({1})) == seen({1}) == {kind: "Elixir.MapSet", "map": {1: []}}
    assert seen(Order("tea")) == {kind: "Elixir.Test.Order", "item": "tea", "count": 1, "notes": None, "total": 0}
    assert seen(Colour.RED) == {kind: "test_colour", "name": "RED"}
    assert seen(uuid.UUID(int=5)) == "00000000-0000-0000-0000-000000000005"
    assert seen(Decimal("-1.20")) == {kind: "Elixir.Decimal", "sign": -1, "coef": 120, "exp": -2}
    winter = seen(dt.datetime(2026, 7, 2, tzinfo=BERLIN))
    assert (winter["time_zone"], winter["zone_abbr"]) == ("Europe/Berlin", "CEST")
    assert (winter["utc_offset"], winter["std_offset"], winter["microsecond"]) == (3600, 3600, (0, 0))


def test_output_shows_what_erlang_would() -> None:
    assert io_lib.format("~p", [{1}]) == "#{'__struct__' => 'Elixir.MapSet',map => #{1 => []}}"
    assert "complex" not in io_lib.format("~p", [1j])


def struct(kind: str, /, **fields: Any) -> dict[Any, Any]:
    return {STRUCT: Atom(kind)} | {Atom(key): value for key, value in fields.items()}


DATE = {"calendar": Atom("Elixir.Calendar.ISO"), "year": 2026, "month": 1, "day": 2}
CLOCK = {"hour": 3, "minute": 4, "second": 5, "microsecond": (678, 6)}
ZONE = {"time_zone": b"Etc/UTC", "zone_abbr": b"UTC", "utc_offset": 0, "std_offset": 0}
FIELDS = [
    *DATE,
    *CLOCK,
    *ZONE,
    "week",
    "sign",
    "coef",
    "exp",
    "map",
    "version",
    "name",
    "value",
    "item",
    "hex",
    "reason",
]
HUGE = 1 << 4_000_000


@pytest.mark.slow
@given(
    st.sampled_from(sorted({*values.READERS, *classes.read})),
    st.dictionaries(
        st.sampled_from(FIELDS),
        st.one_of(leaves, st.integers(-3, 3), st.text(max_size=3), st.lists(leaves)),
        max_size=12,
    ),
)
def test_no_struct_is_an_error(name: str, fields: dict[str, Any]) -> None:
    arrived = sent([struct(name, **fields)])[0]
    assert type(arrived) is dict or PYTHON.encode(arrived)


@pytest.mark.parametrize(
    "hostile",
    [
        struct("Elixir.Date", **DATE | {"month": 13}),
        struct("Elixir.Date", **DATE | {"year": -1}),
        struct("Elixir.Date", **DATE | {"year": HUGE}),
        struct("Elixir.Date", **DATE | {"calendar": Atom("Elixir.Mayan")}),
        struct("Elixir.Date", **DATE, more=1),
        struct("Elixir.Date"),
        struct("Elixir.Time", calendar=DATE["calendar"], **CLOCK | {"second": 60}),
        struct("Elixir.NaiveDateTime", **DATE, **CLOCK | {"microsecond": 5}),
        struct("Elixir.DateTime", **DATE, **CLOCK, **ZONE | {"utc_offset": 10**9}),
        struct("Elixir.DateTime", **DATE, **CLOCK, **ZONE | {"time_zone": b"\xff"}),
        struct("Elixir.Duration", year=0, month=1, week=0, day=0, hour=0, minute=0, second=0, microsecond=(0, 0)),
        struct("Elixir.Duration", year=0, month=0, week=HUGE, day=0, hour=0, minute=0, second=0, microsecond=(0, 0)),
        struct("Elixir.Decimal", sign=1, coef=1, exp=10**12),
        struct("Elixir.Decimal", sign=1, coef=HUGE, exp=0),
        struct("Elixir.Decimal", sign=1, coef=-1, exp=0),
        struct("Elixir.Decimal", sign=[], coef=[], exp=[]),
        struct("Elixir.MapSet", map=[1], version=2),
        struct("Elixir.MapSet", map=TermMap([([1], [])]), version=2),
        struct("Elixir.MapSet", map=TermMap([(1, []), (1.0, [])]), version=2),
        struct("Elixir.BarrelP2p.UUID", hex="xyz"),
        struct("Elixir.BarrelP2p.Array", dtype="<f8", shape=(2,), data=b"1"),
        struct("Elixir.Test.Order"),
        struct("Elixir.Test.Order", item="tea", colour="red"),  # a field may have been renamed
        struct("Elixir.Test.Order", item="tea", count=-1),
        struct("Elixir.Test.Order", item="tea", count=[]),
        struct("Elixir.Test.Cart", owner="ann", close="shadows a method"),
        struct("Elixir.Test.Cart", owner="ann", __class__="other"),
        struct("Elixir.Test.Money", pounds=1),
        struct("test_colour", name=Atom("BLUE")),
        struct("test_colour", name=[]),
        struct("test_rights", value=1 << 70),
        struct("Elixir.Test.Nobody", a=1),
        struct("os", system="ls"),
        {STRUCT: [1]},
    ],
    ids=lambda value: shown(value, 60),
)
def test_a_struct_that_stands_for_no_value_stays_a_dict(hostile: Any) -> None:
    data = ERLANG.encode(hostile)
    assert PYTHON.decode(data) == hostile and type(PYTHON.decode(data)) is dict
    assert PYTHON.decode(PYTHON.encode([hostile])) == [hostile]
    work = work_of(lambda: PYTHON.decode(data))
    assert work.calls < 1000 and work.peak_bytes < 100_000 + 10 * len(data), "its cost is bounded by its size"


def test_a_newer_version_of_a_class_may_have_more_fields_with_defaults() -> None:
    assert PYTHON.decode(ERLANG.encode(struct("Elixir.Test.Order", item=b"tea"))) == Order("tea"), "and bytes for a str"


@pytest.mark.slow
def test_combinations_of_flags_that_python_keeps_are_bounded() -> None:
    many = sendable("test_many")(enum.IntFlag("Many", [f"F{i}" for i in range(20)]))
    arrived = PYTHON.decode(ERLANG.encode([struct("test_many", value=value) for value in range(10_000)]))
    assert arrived[:5] == [many(value) for value in range(5)] and type(arrived[-1]) is dict


def test_names_of_time_zones_that_do_not_exist_cost_no_look_at_the_disk() -> None:
    names = [f"../../etc/zone{i}".encode() for i in range(300)]
    structs = [struct("Elixir.DateTime", **DATE, **CLOCK, **ZONE | {"time_zone": name}) for name in names]
    opened: list[str] = []
    sys.addaudithook(lambda event, args: opened.append(args[0]) if event == "open" and recording else None)
    recording = False
    sent(dt.datetime(2026, 1, 1, tzinfo=BERLIN))  # reads the names of the zones
    recording = True
    moments = PYTHON.decode(ERLANG.encode(structs))
    recording = False
    assert not opened and {moment.utcoffset() for moment in moments} == {dt.timedelta(0)}


def test_items_that_collide_stay_in_a_map() -> None:
    """Python's hashes of numbers are no secret, so a peer can choose items that would take quadratic time."""
    for items in ([i * PRIME for i in range(1, 300)], [Decimal(i * PRIME) for i in range(1, 300)]):
        arrived = PYTHON.decode(PYTHON.encode(set(items)))
        assert (
            arrived[STRUCT] == "Elixir.MapSet" and type(arrived["map"]) is TermMap and set(arrived["map"]) == set(items)
        )
    many = set(range(100_000))
    assert sent(many) == many


def test_classes_whose_hash_or_comparison_fails_do_no_harm() -> None:
    @sendable("Test.Angry")
    @dataclasses.dataclass
    class Angry:
        x: int

        def __hash__(self) -> int:
            if armed:
                raise RuntimeError("no hash today")
            return 1

    armed = False
    data = PYTHON.encode({Angry(1): 1})
    armed = True
    arrived = PYTHON.decode(data)
    assert type(arrived) is TermMap and arrived[Angry(1)] == 1


# --- errors -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (
            {"orders": [Order("tea", notes={"a": 1j})]},
            r"^at \['orders'\]\[0\]\.notes\['a'\]: complex has no Erlang form$",
        ),
        ({float("inf")}, r"^at <item inf>: float inf"),
        (dt.time(1, tzinfo=dt.UTC), "send a datetime"),
        (dt.datetime(2026, 1, 1, tzinfo=dt.timezone(dt.timedelta(microseconds=1))), "whole seconds"),
        (Decimal("1E+7000"), "exponent beyond 6144"),
        (Decimal("sNaN"), "sNaN"),
        (Cart.__new__(Cart), "^$"),
    ],
    ids=lambda value: shown(value, 40),
)
def test_an_error_names_the_attribute_that_can_not_be_sent(value: Any, text: str) -> None:
    if text == "^$":
        assert PYTHON.encode(value)  # it has no attributes yet
        return
    with pytest.raises(EncodeError, match=text):
        PYTHON.encode(value)


def test_a_faulty_dump_is_told() -> None:
    money = Money.__new__(Money)
    with pytest.raises(EncodeError, match=r"Money could not be made a term: AttributeError"):
        PYTHON.encode([money])


def test_wrong_registrations_are_refused() -> None:
    for name, kind, text in [
        ("Test.Order", Cart, "belongs to"),
        ("Test.Text", type("Text", (str,), {}), "give dump and load"),
        ("", Cart, "the name of the class"),
    ]:
        with pytest.raises(ConfigError, match=text):
            sendable(name)(kind)
    with pytest.raises(ConfigError, match="both dump and load"):
        sendable("Test.Half", dump=vars)

    @dataclasses.dataclass
    class Half:
        x: int
        seed: dataclasses.InitVar[int]

    with pytest.raises(ConfigError, match="'seed', which is no field"):
        sendable("Test.Half")(Half)


# --- bounds -----------------------------------------------------------------------------------------------------------


@pytest.mark.costly
@pytest.mark.slow
def test_deep_values_fit_a_small_stack() -> None:
    deepest: dict[str, int] = {}

    def nest(wrap: Any, first_depth: int) -> None:
        codec = Codec(max_depth=1024, exact_empty_str=True)
        value: Any = 1
        for _ in range(first_depth):  # Each object with code of its own is tried on a copy of all that it holds.
            value = wrap(value)
        for depth in itertools.count(first_depth):
            try:
                data = codec.encode(value)
            except EncodeError as error:
                assert "nested deeper" in str(error)
                deepest[wrap.__name__] = depth
                return
            try:
                assert codec.decode(data) is not None
            except DecodeError as error:  # Python's own limit for the hash of a key
                assert "recursion" in str(error)
            value = wrap(value)

    def in_set(value: Any) -> Any:
        return frozenset({value})

    def in_order(value: Any) -> Any:
        return Order("x", notes=value)

    threading.stack_size(needs.SMALL_STACK)
    try:
        threads = [threading.Thread(target=nest, args=each) for each in ((in_set, 0), (in_order, 499))]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    finally:
        threading.stack_size(0)
    assert deepest["in_order"] >= 500 and deepest["in_set"] >= 300


def test_a_value_weighs_what_it_holds() -> None:
    text = "x" * 10_000
    for value in (Order(text), {text}, Cart("ann", text), (Colour.RED, [Place(1, text)])):
        assert 10_000 <= weigh(value) < 13_000
        assert not fits(value, 5_000) and fits(value, 12_000)


def test_showing_a_value_costs_what_is_shown() -> None:
    assert shown({1}) == "{1}" and shown(frozenset({1})) == "frozenset({1})"
    assert shown(Place(1, "a")) == "Place(row=1, seat='a')" == repr(Place(1, "a"))
    assert len(shown(Order("x" * 10**7, notes=set(range(10**6))), 100)) == 100


def test_a_forgotten_await_is_named() -> None:
    forgotten = asyncio.sleep(0)
    with pytest.raises(EncodeError, match=r"at \[0\]: coroutine has no Erlang form; an await is missing"):
        PYTHON.encode([forgotten])
    forgotten.close()
