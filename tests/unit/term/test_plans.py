"""A plan gives the same result as the general way, and Python does little work for each object."""

import enum
from collections import defaultdict
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from typing import Any, AnyStr, Generic, TypedDict
from uuid import UUID

import msgspec
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from barrel_p2p import Atom, DecodeError, EncodeError, sendable
from barrel_p2p.process.isolation import Isolation
from barrel_p2p.term import values
from barrel_p2p.term.annotations import converter_for
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.types import STRUCT
from harness.costs import work_of
from harness.samples import examples
from harness.term import terms

CODECS = {False: Codec(), True: Codec(exact_empty_str=True)}
CODEC = CODECS[True]
Level = enum.IntEnum("Level", "LOW HIGH")
Colour = enum.Enum("Colour", "RED GREEN")


@dataclass
class Line:
    item: str
    content: Any = None


class Packed(msgspec.Struct):
    content: Any
    optional: Any = msgspec.UNSET


@sendable("Plans.Embedding")
class Embedding(pydantic.BaseModel):
    vector: list[float]


class Turn(TypedDict):
    role: str


offsets = st.integers(-86_399, 86_399).map(lambda seconds: timezone(timedelta(seconds=seconds)))
decimals = st.builds("{}{}E{}".format, st.sampled_from("+-"), st.integers(0, 2**129), st.integers(-170, 170))
contents = st.sampled_from(
    [1, "", b"x", Level.LOW, [Level.LOW], {Level.LOW: (Level.HIGH,)}, {Level.LOW}, [Line("a", Level.LOW), Level.LOW]]
)
planned = st.one_of(
    st.datetimes(timezones=st.sampled_from([None, UTC]) | offsets | st.timezones()),
    st.dates(),
    decimals.map(Decimal),
    st.uuids(),
    st.sets(st.integers() | st.uuids(), max_size=3),
    st.frozensets(st.text(), max_size=3),
    st.sampled_from(Colour),
    st.builds(Line, st.text(max_size=2), contents),
    st.builds(Packed, contents, contents | st.just(msgspec.UNSET)),
)
odd_parts = terms.leaves | st.sampled_from(
    [True, 0, -1, 13, 3600, 2**128, 1.0, (0, 6), (1, 0), (True, 6), (0, 0, 0), "UTC", b"UTC", "g" * 32, {1: [1]}]
)


@pytest.mark.slow
@examples(600)
@given(planned, st.booleans())
def test_a_plan_writes_what_the_general_way_writes(value, exact):
    codec = CODECS[exact]
    assert codec.encode(value) == codec.encode(values.outgoing(value, exact))


@pytest.mark.slow
@examples(900)
@given(planned, st.dictionaries(st.integers(0, 11), odd_parts, max_size=2), st.booleans())
def test_a_plan_reads_what_the_general_way_reads(value, damage, exact):
    codec = CODECS[exact]
    struct = values.outgoing(value, True)
    keys = list(struct)[1:]
    struct |= {keys[position % len(keys)]: part for position, part in damage.items()}
    parts = codec.decode(codec.encode(tuple(struct.values())))
    expected = values.incoming(dict(zip(struct, parts, strict=True)), exact, False)
    arrived = codec.decode(codec.encode(struct))
    assert type(arrived) is type(expected)
    assert arrived == expected
    assert CODEC.encode(arrived) == CODEC.encode(expected)


def calls_per_item(work, make):
    """The calls in Python that one more item costs."""
    few, many = make(100), make(200)
    work(few)
    return round((work_of(lambda: work(many)).calls - work_of(lambda: work(few)).calls) / 100)


def sent(value):
    return CODEC.decode(CODEC.encode(value))


def test_the_usual_values_cost_no_call_in_python():
    now = datetime.now(UTC)
    row = (UUID(int=1), now, now.date(), now.replace(tzinfo=None), Decimal("1.50"))
    assert calls_per_item(sent, lambda count: [row] * count) == 0
    assert calls_per_item(CODEC.weigh, lambda count: [row] * count) == 0


@pytest.mark.parametrize("more", [{}, {Atom("unknown"): 1}])
def test_a_dataclass_costs_a_few_calls(more):
    name = Atom(f"{__name__}:Line")
    alive = sent({Atom("__struct__"): name, Atom("item"): "jam", Atom("content"): None} | more)
    assert type(alive) is Line
    limit = 5  # its ``__init__``, and a look for unknown fields if any object has some
    assert calls_per_item(sent, lambda count: [Line("tea")] * count) <= limit


@pytest.mark.parametrize("holder", [Packed, lambda vector: Embedding(vector=vector)])
def test_python_visits_no_float_of_a_vector(holder):
    assert calls_per_item(sent, lambda count: holder([0.5] * count)) == 0


def test_an_annotation_visits_no_item_that_needs_no_conversion():
    assert calls_per_item(converter_for(list[Turn]), lambda count: [{"role": "user"} for _ in range(count)]) == 0


def test_a_local_copy_rebuilds_only_the_containers_that_need_it():
    copy = Isolation(CODEC, None).copy
    assert calls_per_item(copy, lambda count: (defaultdict(list), [{"tags": [[1]]}] * count)) == 0


def test_a_class_that_refuses_a_struct_runs_once():
    runs = []

    @sendable("Plans.Picky")
    @dataclass
    class Picky:
        count: int

        def __post_init__(self):
            runs.append(self.count)
            raise ValueError

    struct = {STRUCT: Atom("Elixir.Plans.Picky"), Atom("count"): 1}
    assert sent(struct) == struct
    assert runs == [1]


def test_the_name_of_a_field_may_have_a_dot():
    fields = {"host.name": "web", "level": "info"}
    model = sendable("Plans.Dotted")(pydantic.create_model("Dotted", **dict.fromkeys(fields, str)))
    assert sent(model(**fields)) == model(**fields)


def test_the_type_arguments_of_an_object_do_not_travel():
    @sendable("Plans.Box")
    class Box(Generic[AnyStr]):
        __slots__ = ("__orig_class__",)

    assert type(sent(Box[str]())) is Box


def test_a_struct_with_a_key_twice_is_refused():
    data = CODEC.encode(values.outgoing(Line("tea"), True) | {Atom("itex"): 1})
    with pytest.raises(DecodeError, match="duplicate key"):
        CODEC.decode(data.replace(b"itex", b"item"))


def test_an_object_arrives_after_more_classes_than_get_a_plan():
    message = [*({STRUCT: Atom(f"Elixir.Invented{number}")} for number in range(200)), Line("tea")]
    assert sent(message) == message


def test_an_object_that_holds_itself_is_refused():
    line = Line("tea")
    line.content = line
    with pytest.raises(EncodeError, match=r"\.content.*holds itself"):
        CODEC.encode(line)


@pytest.mark.slow
@given(st.dictionaries(st.text(max_size=40), st.none()))
def test_dicts_keep_their_keys(keys):
    assert sent([keys, keys]) == [keys, keys]


def test_the_dicts_of_a_list_share_their_keys():
    [first], [second] = sent([{"role": 1}, {"role": 2}])
    assert first is second
