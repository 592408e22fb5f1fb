"""What Erlang and Elixir send goes back as it came, and keys stay where the releases put them."""

from __future__ import annotations

import copy
import dataclasses
import datetime as dt
import pickle
from typing import Any

import pytest
from hypothesis import given, settings

from barrel_p2p import Atom, DecodeError, sendable
from barrel_p2p.cluster.placement.rendezvous import partition
from barrel_p2p.entities.keys import Key, term_of
from barrel_p2p.replication.map_state import MapState, Put
from barrel_p2p.replication.wire import delta_term
from barrel_p2p.support.shown import shown
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.keys import canonical, key_hash, term_key
from barrel_p2p.term.maps import TermMap
from harness.term.structs import ISO, duration, struct, terms_with_structs, time_with
from harness.term.terms import as_erlang_has_it

PYTHON, ERLANG = Codec(exact_empty_str=True), Codec()

NEW_SET = struct("MapSet", map={1: []})
OLD_SET = struct("MapSet", map={1: []}, version=2)
MOMENT = struct(
    "DateTime",
    calendar=ISO,
    year=2026,
    month=10,
    day=25,
    hour=2,
    minute=30,
    second=0,
    time_zone=b"Europe/Berlin",
    zone_abbr=b"CET",
    utc_offset=3600,
    std_offset=0,
    microsecond=(120_000, 3),
)  # the second time that the clocks show this


def from_erlang(term: Any) -> Any:
    return ERLANG.decode(ERLANG.encode(term))


def is_same_term(one: Any, other: Any) -> bool:
    return ERLANG.canonical(one) == ERLANG.canonical(other)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:Generating overly large repr")
@settings(max_examples=max(250, settings().max_examples))
@given(terms_with_structs())
def test_any_term_goes_back_as_it_came(term: Any) -> None:
    arrived = from_erlang(as_erlang_has_it(term))
    assert is_same_term(arrived, term)
    assert is_same_term(PYTHON.decode(PYTHON.encode(arrived)), term), "also from another Python node"
    assert is_same_term(PYTHON.decode_stored(PYTHON.encode_stored(arrived)), term), "and from a saved state"


@pytest.mark.parametrize(
    ("term", "plain"),
    [
        (time_with(3), dt.time(1, 2, 3, 120_000)),
        (duration(hour=2), dt.timedelta(hours=2)),
        (OLD_SET, {1}),
        (TermMap([(OLD_SET, 1)]), {frozenset({1}): 1}),
    ],
)
def test_a_value_that_remembers_its_struct_is_used_like_the_plain_one(term: Any, plain: Any) -> None:
    value = from_erlang(term)
    assert isinstance(value, type(plain)) and value == plain
    assert repr(value) == repr(plain) and shown(value) == shown(plain)
    for twin in (copy.copy(value), copy.deepcopy(value), pickle.loads(pickle.dumps(value))):
        assert twin == plain and is_same_term(twin, term)


def test_what_is_computed_from_it_is_sent_with_its_own_fields() -> None:
    moment = from_erlang(MOMENT)
    assert (moment.fold, moment.utcoffset()) == (1, dt.timedelta(hours=1))
    for other in (moment + dt.timedelta(days=1), moment.replace(year=2027), moment.astimezone(dt.UTC)):
        assert from_erlang(copy.copy(other)).isoformat() == from_erlang(other).isoformat() == other.isoformat()
    items = from_erlang(OLD_SET)
    items.add(2)
    assert is_same_term(items, struct("MapSet", map={1: [], 2: []}, version=2))


def test_the_forms_that_python_writes_arrive_as_plain_values() -> None:
    assert [type(from_erlang(term)) for term in (time_with(6), duration(day=1), NEW_SET)] == [
        dt.time,
        dt.timedelta,
        set,
    ]


def test_a_set_has_the_form_of_the_releases_between_python_nodes_and_on_disk() -> None:
    assert PYTHON.encode({1}) == PYTHON.encode(OLD_SET)
    assert type(PYTHON.decode(PYTHON.encode(OLD_SET))) is set
    assert is_same_term({1}, NEW_SET)


@sendable("Verbatim.Seat")
@dataclasses.dataclass(frozen=True)
class Seat:
    row: int = 1


TWINS = [
    (time_with(3), time_with(6)),
    (duration(hour=1), duration(minute=60)),
    (OLD_SET, NEW_SET),
    (struct("Verbatim.Seat"), struct("Verbatim.Seat", row=1)),
]


@pytest.mark.parametrize(("one", "other"), TWINS)
def test_two_structs_for_one_value_can_be_keys_of_one_map(one: Any, other: Any) -> None:
    for both in (
        TermMap([(one, 1), (other, 2)]),
        TermMap([(([one],), 1), (([other],), 2)]),
        struct("MapSet", map=TermMap([(one, []), (other, [])])),
    ):
        arrived, seat = from_erlang((both, Seat(5)))
        assert is_same_term(arrived, both) and seat == Seat(5)
        assert is_same_term(PYTHON.decode(PYTHON.encode(arrived)), both)
        assert canonical(arrived) == canonical(from_erlang(both)), "a replicated map can hold it"


def test_a_replicated_map_gives_elixir_no_second_key() -> None:
    now = 1_795_337_344_000
    shapes = []
    for later in (0, 1):
        (written,) = MapState(Atom("ex@h"), now).write(Put(b"k", later), now + later).broadcast
        shapes.append(written[b"k"])
    ours = MapState(Atom("py@h"), now)
    ours.merge(from_erlang(TermMap([(time_with(3), shapes[0])])), now)
    assert is_same_term(list(delta_term(list(ours.map.entries()))), [time_with(3)])
    ours.merge(from_erlang(TermMap([(time_with(3), shapes[0]), (time_with(6), shapes[1])])), now)  # as releases left it
    assert [(entry.key, entry.value) for entry in ours.map.entries()] == [(dt.time(1, 2, 3, 120_000), 1)]


def test_a_struct_that_is_a_key_twice_is_refused() -> None:
    key = ERLANG.encode(time_with(3))[1:]
    with pytest.raises(DecodeError, match="duplicate key"):
        ERLANG.decode(b"\x83t\0\0\0\2" + (key + b"a\1") * 2)


#: The hash of the row, the partition of the entity and that of the reminder, as release 0.1.0 computes them.
RELEASED_KEYS = [
    (time_with(3), (0x9B65B1C7D0D27CEE, 137, 9)),
    (time_with(6), (0x9B65B1C7D0D27CEE, 137, 9)),
    (MOMENT, (0x1AB88B2AC0D50C40, 72, 8)),
    (duration(hour=2), (0xC4812DCAD1338F35, 215, 23)),
    (OLD_SET, (0xACE606A64D6870CF, 70, 6)),
    (NEW_SET, (0xACE606A64D6870CF, 70, 6)),
    ((b"cart", [NEW_SET, time_with(2)]), (0x2FFA6B80E8140A2C, 175, 47)),
    (frozenset({1, b"a"}), (0xEE6F91B0603E17C9, 114, 50)),
]


@pytest.mark.parametrize(("term", "released"), RELEASED_KEYS)
def test_keys_keep_their_rows_and_their_owners(term: Any, released: tuple[int, int, int]) -> None:
    arrived = from_erlang(term)
    for key in (arrived, PYTHON.decode(PYTHON.encode(arrived)), term_of(Key(arrived).row())):
        assert (key_hash(term_key(key)), Key(key).part, partition(key)) == released
