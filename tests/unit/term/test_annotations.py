"""Values that have travelled get the types of their annotations again."""

from __future__ import annotations

import enum
import sys
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Mapping, MutableSet, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Annotated, Any, Generic, Literal, NamedTuple, NewType, TypedDict, TypeVar

import msgspec
import pydantic
import pytest

from barrel_p2p import Atom, sendable
from barrel_p2p.term.annotations import converter_for, hints_of
from barrel_p2p.term.codec import Codec

if TYPE_CHECKING:
    from decimal import Decimal

T = TypeVar("T")
codec = Codec(exact_empty_str=True)


class Status(enum.StrEnum):
    OPEN = "open"
    PAID = "paid"


class Level(enum.IntEnum):
    HIGH = 1


class Right(enum.IntFlag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: int
    level: Level = Level.HIGH


class Row(TypedDict):
    status: Status
    note: str


@dataclass(frozen=True)
class Box(Generic[T]):
    content: T
    more: list[T] = field(default_factory=list)


@dataclass
class Line:
    item: str
    status: Status = Status.OPEN
    parts: list[Line] = field(default_factory=list)


@dataclass
class Checked:
    count: int

    def __post_init__(self):
        raise AssertionError("the code of a class that isn't registered has run")


@sendable("Annotations.Ticket")
@dataclass
class Ticket:
    statuses: dict[int, Status]

    def __post_init__(self):
        self.label = self.statuses[0].name


class Tag(msgspec.Struct, Generic[T], frozen=True, rename="camel"):
    long_name: T


@sendable("Annotations.Page")
class Page(pydantic.BaseModel, Generic[T]):
    items: list[T]


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Status, Status.PAID),
        (Level | None, Level.HIGH),
        (Right, Right.READ | Right.WRITE),
        (Literal[Status.PAID], Status.PAID),
        (NewType("Phase", Status), Status.PAID),
        (list[Status], [Status.PAID, Status.OPEN]),
        (Sequence[Level], (Level.HIGH,)),
        (tuple[str, Status], ("paid", Status.PAID)),
        (tuple[Status, ...], (Status.PAID,)),
        (frozenset[Status], frozenset({Status.PAID})),
        (dict[Status, list[Level]], {Status.PAID: [Level.HIGH]}),
        (Mapping[str, Point], {"a": Point(1)}),
        (OrderedDict[str, int], OrderedDict(a=1)),
        (Counter[Status], Counter([Status.PAID])),
        (defaultdict[str, list[Status]], {"a": [Status.PAID]}),  # nothing tells its factory
        (MutableSet[Status], {Status.PAID}),
        (bytearray, bytearray(b"tea")),
        (Row, {"status": Status.PAID, "note": "paid"}),
        (Box[Status], Box(Status.PAID, [Status.OPEN])),
        (Box[Box[Level]], Box(Box(Level.HIGH))),
        (Page[Line], Page[Line](items=[Line("tea")])),
        (Tag[Point], Tag(Point(1))),
        (list[Status] | Level | None, Level.HIGH),
    ],
)
def test_a_value_comes_back_with_its_types(annotation, value):
    arrived = codec.decode(codec.encode(value))
    before = repr(arrived)
    assert before != repr(value)
    assert repr(converter_for(annotation)(arrived)) == repr(value)
    assert repr(arrived) == before, "the argument has changed"
    assert converter_for(annotation)(value) is value


@pytest.mark.parametrize(
    ("annotation", "term", "value"),
    [
        (Status, b"paid", Status.PAID),
        (Status, Atom("paid"), Status.PAID),
        (Line, {Atom("item"): b"tea", Atom("parts"): [{b"item": b"bag"}]}, Line("tea", parts=[Line("bag")])),
        (Tag[Status], {"long_name": "paid"}, Tag(Status.PAID)),
        (Page[Level], {"items": [1]}, Page[Level](items=[Level.HIGH])),
        (Page[Level], Page(items=[1]), Page[Level](items=[Level.HIGH])),
    ],
)
def test_what_erlang_sends_becomes_an_object(annotation, term, value):
    assert repr(converter_for(annotation)(term)) == repr(value)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Status, "unknown"),
        (Status, []),
        (Level, True),
        (enum.IntFlag, 1),
        (Status | str, "paid"),
        (Line | dict, {"item": "tea"}),
        (Line, {"item": 1}),
        (Line, {"item": "tea", "renamed": 1}),
        (Line, {Atom("__struct__"): Atom("other:Line"), "item": "tea"}),
        (Checked, {"count": 1}),
        (Page[int], {"items": ["many"]}),
        (Point, (1, 1, 1)),
        (list[Status], {"paid": 1}),
    ],
)
def test_any_other_value_stays_as_it_is(annotation, value):
    assert converter_for(annotation)(value) is value


@pytest.mark.parametrize("annotation", [int, Any, None, list[str], dict[str, list[int]], int | None, Status | Any, T])
def test_plain_values_need_no_converter(annotation):
    assert converter_for(annotation) is None


def test_a_name_that_only_type_checkers_know_hides_no_other_annotation():
    async def pay(price: Decimal, status: Annotated[Status, "why"]) -> list[Level]: ...

    assert hints_of(pay) == {"status": Status, "return": list[Level]}


@pytest.mark.skipif(sys.version_info < (3, 12), reason="the type statement is new in Python 3.12")
def test_aliases_of_the_type_statement():
    names = {"Status": Status}
    exec("type Many[T] = list[T]\ntype Tree = Status | list[Tree]", names)
    assert converter_for(names["Many"][Status])(["paid"])[0] is Status.PAID
    assert converter_for(names["Tree"])("paid") is Status.PAID


@pytest.mark.parametrize("annotation", [pydantic.BaseModel, pydantic.BaseModel | None, list[pydantic.BaseModel]])
def test_the_base_of_all_models_names_no_class_to_rebuild(annotation):
    assert converter_for(annotation) is None
