"""A delta means the same as columns and in the map form, and no columns of a peer can store what breaks a reader."""

import zlib
from contextlib import suppress
from dataclasses import dataclass
from datetime import date
from random import Random
from typing import Any
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from barrel_p2p import Atom, DecodeError
from barrel_p2p.maps.rows import read_packed_row, write_row
from barrel_p2p.replication.columns import COLUMNS, cut, write_columns
from barrel_p2p.replication.entry import Entry, Packed
from barrel_p2p.replication.hlc import pack
from barrel_p2p.replication.map_state import MapState, Put, Remove
from barrel_p2p.replication.wire import AROUND_VALUE, Rules, delta_slices, in_map_form, map_term
from barrel_p2p.term.codec import MAX_DEPTH, Codec, encode
from barrel_p2p.term.keys import term_key
from harness.samples import examples, seeds

CODEC = Codec(exact_empty_str=True)
NOW = 1_795_337_344_000
A, B, C, HERE = (Atom(f"{name}@h") for name in ("a", "b", "c", "here"))
KEYS = [*range(30), 1.0, True, "text", Atom("text"), (1, [2.0]), {"k": 1}]
VALUES = [None, 0, "", b"", "text", {1: [2], (3, 4): {5}, (4, 3): 0}, frozenset([1]), bytes(5000)]


def new_state(node=HERE, **rules):
    return MapState(node, NOW, rules=Rules(codec=CODEC, **rules))


def sent(term):
    return CODEC.decode(CODEC.encode(term))


def contents(state):
    return {e.index: (e.dots(), e.stamp, e.live and CODEC.decode(e.content)) for e in state.map.entries()}


def columns_of(*values):
    stamps = pack(NOW).to_bytes(10) * len(values)
    return COLUMNS, True, list(values), A, stamps, 0, *range(len(values))


@pytest.mark.parametrize("seed", seeds(10, for_release=300))
def test_columns_their_slices_and_the_map_form_merge_alike(seed):
    rng = Random(seed)
    writers = [new_state(node) for node in (A, B, C)]
    whole, sliced, as_maps = (new_state() for _ in range(3))
    for step in range(25):
        writer, now = rng.choice(writers), NOW + step
        keys = rng.sample(KEYS, rng.choice([1, 3, 20]))
        removes = rng.choice([0, 0, 0.3])
        for key in keys:
            writer.write(Remove(key) if rng.random() < removes else Put(key, CODEC.encode(rng.choice(VALUES))), now)
        delta = sent(write_columns([writer.map.entry(key) for key in keys]))
        rng.choice(writers).merge(delta, now)
        applied = whole.merge(delta, now)
        assert as_maps.merge(sent(in_map_form(delta, CODEC)), now).refused == applied.refused == {}
        for part in delta_slices(delta, rng.randint(1, 5)) or [delta]:
            sliced.merge(part, now)
        assert contents(whole) == contents(sliced) == contents(as_maps)
        assert whole.root() == sliced.root() == as_maps.root()


@dataclass(frozen=True)
class Box:
    part: Any


@pytest.mark.parametrize("none_atom", ["undefined", "nil"])
@pytest.mark.parametrize("seed", seeds(3, for_release=100))
def test_a_node_without_columns_gets_the_term_of_the_objects_and_its_echo_changes_nothing(seed, none_atom):
    rng = Random(seed)
    ours, erlang = Codec(exact_empty_str=True, none_atom=none_atom), Codec(none_atom=none_atom)
    wrappers = [Box, lambda part: (part, ""), lambda part: frozenset([part, Box(1)])]
    for key in range(20):
        value = rng.choice(["", None, UUID(int=7), date(2027, 1, 1), frozenset()])
        for wrap in rng.choices(wrappers, k=rng.randrange(4)):
            value = wrap(value)
        value = rng.choice([value, {value: [value]}, {value}])
        state = MapState(HERE, NOW, rules=Rules(codec=ours))
        (delta,) = state.write(Put(key, ours.encode(value)), NOW).broadcast
        term = in_map_form(delta, ours)
        for codec in ours, erlang:
            assert codec.canonical(term[key][1], texts=True) == codec.canonical(value, texts=True)
            assert not state.merge(codec.decode(codec.encode(term)), NOW).changes


def nested(levels):
    return b"\x83" + b"h\1" * levels + b"j"


def pairs(*keys):
    return b"\x83t" + len(keys).to_bytes(4) + b"".join(key + b"j" for key in keys)


PID = b"Xw\3a@h" + bytes(12)
BAD_VALUES = {
    "no bytes": "text",
    "nothing": b"",
    "only a version": b"\x83",
    "no version": b"a\1",
    "cut short": encode([1, 2, "three"])[:-3],
    "two terms": encode(1) + b"a\2",
    "compressed": b"\x83P\0\0\0\2" + zlib.compress(b"a\1"),
    "cached atom": b"\x83R\0",
    "abbreviation": b"\x83\x85",
    "too deep": nested(MAX_DEPTH - AROUND_VALUE + 1),
    "one key twice": pairs(b"a\1", b"a\2", b"a\1"),
    "one number in two forms": pairs(b"a\1", b"b\0\0\0\1"),
    "one list in two forms": pairs(b"k\0\1\7", b"l\0\0\0\1a\7j"),
    "one atom in two forms": pairs(b"w\2\xc3\xa4", b"s\1\xe4"),
    "one map in two orders": pairs(pairs(b"a\1", b"a\2")[1:], pairs(b"a\2", b"a\1")[1:]),
    "a text and its bytes": pairs(b"m\0\0\0\1x", b"M\0\0\0\1\x08x"),
    "not finite": b"\x83F\x7f\xf0" + bytes(6),
    "native record": b"\x83C\0\0\0\0\1w\1mw\1r",
    "fun that no node reads": b"\x83u\0\0\0\0" + PID + b"w\1ma\0a\0",
}


@pytest.mark.parametrize("name", BAD_VALUES)
def test_a_bad_value_is_refused_and_the_others_are_taken(name):
    state = new_state()
    deepest = nested(MAX_DEPTH - AROUND_VALUE)
    assert state.merge(columns_of(encode(0), BAD_VALUES[name], deepest), NOW).refused == {"bad_value": 1}
    assert [entry.key for entry in state.map.entries()] == [0, 2]


@pytest.mark.parametrize(("limit", "lists"), [(4096, 1000), (1 << 20, 300_000), (1 << 30, 2_000_000)])
@pytest.mark.slow
def test_a_short_value_that_would_fill_the_memory_of_its_reader_is_refused(limit, lists):
    data = b"\x83l" + lists.to_bytes(4) + b"j" * (lists + 1)
    state = new_state(max_value_bytes=limit)
    assert state.merge(columns_of(data, encode(bytes(len(data)))), NOW).refused == {"value_too_large": 1}
    with pytest.raises(ValueError, match="in memory"):
        state.write(Put("key", data), NOW)


def test_columns_that_repeat_a_key_or_differ_in_length_store_nothing_twice():
    good = columns_of(encode(0), encode(1))
    assert new_state().merge((*good[:6], "k", b"k"), NOW).refused == {"bad_key": 1}
    assert new_state().merge((*good[:4], good[4][:-1], *good[5:]), NOW).refused == {"no_map": 1}
    assert new_state(max_entries=1).merge(good, NOW).refused == {"too_many": 1}
    assert MapState(HERE, NOW).merge(good, NOW).refused == {"bad_shape": 2}
    assert cut(good, 1, 2) == (*columns_of(encode(1))[:6], 1)


@st.composite
def damaged_values(draw):
    data = bytearray(CODEC.encode(draw(st.sampled_from(VALUES[:-1]))))
    for _ in range(draw(st.integers(0, 3))):
        data[draw(st.integers(0, len(data) - 1))] = draw(st.sampled_from(b"\0\1\2\3\4ajhltmMw"))
    return bytes(data)


ANYTHING = st.recursive(st.sampled_from([0, 1, True, None, A, b"", bytes(20), {}, (A, 1)]), st.lists, max_leaves=4)


@examples(900)
@given(st.lists(damaged_values(), min_size=2, max_size=2), st.dictionaries(st.integers(1, 7), ANYTHING, max_size=1))
def test_whatever_a_map_takes_can_be_read_stored_and_passed_on(values, replaced):
    delta = tuple(replaced.get(number, column) for number, column in enumerate(columns_of(*values)))
    state, from_disk, old = new_state(), new_state(), MapState(B, NOW)
    state.merge(delta, NOW)
    in_map_form(delta, CODEC)
    list(delta_slices(delta, 1) or ())
    entries = list(state.map.entries())
    rows = [write_row(entry, CODEC) for entry in entries]
    assert not from_disk.restore([read_packed_row(row, CODEC) for row in rows], None, NOW)
    assert not old.restore(map(CODEC.decode, rows), None, NOW)
    assert from_disk.root() == old.root() == state.root()
    for entry in entries:
        assert from_disk.map.find(entry.index).content == entry.content
        CODEC.encode(in_map_form(write_columns([entry]), CODEC))


@pytest.mark.parametrize("value", VALUES)
def test_a_row_is_the_term_that_earlier_releases_write(value):
    for key in KEYS[-7:]:
        fields = (A, pack(NOW, 1), {B: pack(NOW)})
        row = write_row(Packed(key, term_key(key), CODEC.encode(value), *fields), CODEC)
        assert row == CODEC.encode(map_term([Entry(key, term_key(key), value, *fields)]))
        for end in range(len(row[:200])):
            with suppress(DecodeError, ValueError):
                read_packed_row(row[:end], CODEC)
                raise AssertionError("a row that is cut short was read")
