"""A value that fits stays as it is. Any other is converted only if exactly one type can be meant."""

import enum
import os
import random
from dataclasses import dataclass
from typing import Final, NamedTuple, Union

import msgspec
import pydantic
import pytest
from typing_extensions import TypeAliasType, TypedDict

from barrel_p2p import Atom, DecodeError, sendable
from barrel_p2p.servers.parameters import Parameters
from barrel_p2p.term import annotations, stored
from barrel_p2p.term.annotations import converter_for
from barrel_p2p.term.codec import Codec

codec = Codec(exact_empty_str=True)


class Status(enum.StrEnum):
    OPEN = "open"


class Door(enum.StrEnum):
    OPEN = "open"


class Credit(NamedTuple):
    cents: int


class Debit(NamedTuple):
    cents: int


class Patch(TypedDict, total=False):
    count: int


@dataclass
class Order:
    status: Final[Status] = Status.OPEN
    count: int = 0
    previous: "Order | None" = None


class Tag(msgspec.Struct):
    credit: Credit


@sendable("Rule.Model")
class Model(pydantic.BaseModel):
    door: Door


@sendable("Rule.Aliased")
@pydantic.dataclasses.dataclass
class Aliased:
    total: int = pydantic.Field(default=0, alias="sum")


VALUES = [7, Status.OPEN, Door.OPEN, Credit(1), Debit(1), Order(), Tag(Credit(2)), Model(door="open"), Aliased(sum=3)]


def draw(rng, depth):
    if depth == 0:
        return rng.choice([(Patch, {"count": 1}), *((type(each), each) for each in VALUES)])
    kind, value = draw(rng, depth - 1)
    union = (Union[draw(rng, depth - 1)[0], kind], value)  # noqa: UP007
    row = (TypedDict("Row", {"it": kind}), {"it": value})
    return rng.choice([union, union, row, (list[kind], [value]), (TypeAliasType("Alias", kind), value)])


@pytest.mark.slow
def test_a_value_never_comes_back_as_another_class(caplog):
    for seed in range(int(os.environ.get("TEST_SEEDS", "500"))):
        kind, value = draw(random.Random(seed), 1 + seed % 3)
        convert = converter_for(kind) or (lambda same: same)
        assert convert(value) is value, kind
        plain = codec.decode(codec.encode(value))
        for back in convert(plain), stored.read(codec, stored.encode(codec, value), stored.Renamed.OBJECT, convert):
            assert back == value, kind
            if repr(back) != repr(value):
                assert repr(back) == repr(plain), kind
                annotations._cached_form.cache_clear()  # each annotation warns once
                annotations._fields_of.cache_clear()
                caplog.clear()
                converter_for(kind)(plain)
                assert "ambiguous" in caplog.text, kind


def test_an_ambiguous_argument_is_not_refused():
    def change(self, to: Status | Door): ...

    (argument,), _ = Parameters(change).check(("change", "open"), {})
    assert type(argument) is str


def test_a_tuple_becomes_the_only_named_tuple_of_its_length():
    class First(NamedTuple):
        total: int

    class Second(NamedTuple):
        total: int
        coupon: str = ""

    class Rival(NamedTuple):
        count: int

    for union in First | Second, Second | First | None:
        assert [type(converter_for(union)(each)) for each in [(7,), (7, "x")]] == [First, Second]
    assert converter_for(Second | None)((7,)) == Second(7)
    assert type(converter_for(First | Second | Rival)((7,))) is tuple


@pytest.mark.slow
def test_depth_and_cycles():
    order = None
    for _ in range(2000):
        order = Order("open", 0, order)
    order = converter_for(Order)(order)
    while order.previous:
        order = order.previous
    assert order.status is Status.OPEN
    order.previous = order
    assert converter_for(Order)(order) is order


@pytest.mark.parametrize("place", [Order, Order | None, list[Order], dict[str, Order]])
def test_a_nested_key_is_never_dropped(place):
    term = {"previous": {"count": 1, "note": "fragile"}}
    term = {list[Order]: [term], dict[str, Order]: {"first": term}}.get(place, term)
    with pytest.raises(DecodeError, match="would lose the key 'note', which Order doesn't declare") as refusal:
        converter_for(place)(term)
    assert "fragile" not in str(refusal.value)


def test_another_type_of_a_union_may_take_what_would_be_dropped():
    @dataclass
    class Loose:
        previous: dict

    term = {"previous": {"count": 1, "note": "fragile"}}
    assert converter_for(Order | dict)(term) is term
    assert converter_for(Order | Loose)(term) == Loose(term["previous"])
    assert converter_for(list[Order] | list[Loose])([term]) == [Loose(term["previous"])]


@dataclass
class Reading:
    tags: set[int] | None = None
    level: float = 0.0


@pytest.mark.parametrize(
    ("whole", "lossy", "loss"),
    [({"tags": [1, 2]}, {"tags": [1, 1]}, "a duplicate"), ({"level": 2**60}, {"level": 2**60 + 1}, "digits")],
)
def test_a_conversion_loses_no_duplicate_and_no_digit(whole, lossy, loss):
    assert type(converter_for(Reading)(whole)) is Reading
    with pytest.raises(DecodeError, match=f"would lose {loss}"):
        converter_for(Reading)(lossy)


class Cat(msgspec.Struct, tag=True):
    lives: int


class Dog(msgspec.Struct, tag=True):
    lives: int


class Home(msgspec.Struct):
    pet: Cat | Dog


class Size(pydantic.BaseModel):
    cm: float = 0


@sendable("Rule.Parcel")
class Parcel(pydantic.BaseModel):
    width: Size = Size()
    height: Size = Size()
    weights: list[float] = []

    @pydantic.field_validator("width", mode="before")
    def from_inches(cls, size):
        return {"cm": 2.5 * size["inches"]}

    @pydantic.model_validator(mode="after")
    def sort(self):
        self.weights.sort()
        return self


def test_what_a_class_reads_or_changes_by_itself_is_not_dropped():
    assert converter_for(Home)({"pet": {"type": "Cat", "lives": 9}}) == Home(Cat(9))
    parcel = converter_for(Parcel)({"width": {"inches": 2}, "weights": [2, 1]})
    assert (parcel.width.cm, parcel.weights) == (5, [1, 2])
    for key in "inches", "copy":
        with pytest.raises(DecodeError, match=f"the key '{key}'"):
            converter_for(Parcel)({"height": {key: 2}})


def test_the_error_names_the_line_that_erases_a_dropped_field():
    old = codec.encode({Atom("__struct__"): Atom("Elixir.Rule.Aliased"), Atom("note"): 1})
    with pytest.raises(DecodeError, match="`note = None`"):
        stored.read(codec, old, stored.Renamed.ERROR)


@pytest.mark.parametrize("is_registered", [False, True])
def test_pydantic_does_not_pick_another_class_in_silence(is_registered, caplog):
    first, second = NamedTuple("A", [("n", int)]), NamedTuple("B", [("n", int)])
    for each in (first, second) if is_registered else ():
        sendable(f"Rule.{each.__name__}")(each)
    kind = sendable("Rule.Entry")(pydantic.create_model("Entry", part=(first | second, ...)))
    back = codec.decode(codec.encode(kind(part=second(1)))).part
    assert (type(back) is second) == ("ambiguous" not in caplog.text) == is_registered
