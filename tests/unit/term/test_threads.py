"""Threads share a codec, and encode containers that another thread changes. Only Python 3.14t runs them at once."""

import threading
from collections import Counter, OrderedDict, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count
from time import monotonic

import msgspec
import pydantic
import pytest

from barrel_p2p import Atom, Pid, sendable
from barrel_p2p._native import Codec, has_container_subclass, has_gil, holds_only
from barrel_p2p.process.isolation import Isolation

pytestmark = [pytest.mark.slow, pytest.mark.free_threaded]

SECONDS = 0.1 if has_gil() else 0.5
CODEC = Codec(exact_empty_str=True).with_compact_payloads()
PADDING = b"x" * 2000  # What follows it is abbreviated.


class Rows(list):
    pass


class Tags(set):
    pass


@sendable("Threads.Shelf")
@dataclass
class Shelf:
    items: list


@sendable("Threads.Patch")
class Patch(msgspec.Struct):
    part: object
    note: str | msgspec.UnsetType = msgspec.UNSET


@sendable("Threads.Stock")
class Stock(pydantic.BaseModel):
    turn: int
    items: list[str]
    shelves: dict[int, list[int]]
    tags: set[str]


def replace_items(shared, turn):
    size = turn % 300
    shared[:] = [f"size {size}" for _ in range(size)]


def has_its_size(copy):
    return copy == [f"size {len(copy)}"] * len(copy)


def replace_bytes(shared, turn):
    size = turn % 256
    shared[:] = [size] * size * (1000 if type(shared) is bytearray else 1)


def has_its_bytes(copy):
    return not copy or (len(copy) in (copy[0], copy[0] * 1000) and copy.count(copy[0]) == len(copy))


def replace_values(shared, turn):
    if turn % 5 == 0:
        shared.clear()
    else:
        dict.update(shared, {f"key {number}": [turn] for number in range(40)})


def has_one_turn(copy):
    return len(copy) in (0, 40) and len({turn for (turn,) in copy.values()}) <= 1


def rotate_keys(shared, turn):
    shared[turn % 12] = [turn % 12]
    shared.pop((turn + 3 + turn % 2) % 12, None)


def has_own_values(copy):
    return all(value == [key] for key, value in copy.items())


def replace_members(shared, turn):
    if turn % 2:
        shared.clear()
    else:
        shared.update({f"member {number}" for number in range(50)})


#: A new container, a change that is one operation, and whether the container could have had a value.
CONTAINERS = {
    "list": (list, replace_items, has_its_size),
    "subclass of list": (Rows, replace_items, has_its_size),
    "list of bytes": (list, replace_bytes, has_its_bytes),
    "bytearray": (bytearray, replace_bytes, has_its_bytes),
    "dict with one turn": (dict, replace_values, has_one_turn),
    "dict": (dict, rotate_keys, has_own_values),
    "defaultdict": (lambda: defaultdict(list), rotate_keys, has_own_values),
    "Counter": (Counter, rotate_keys, has_own_values),
    "OrderedDict": (OrderedDict, rotate_keys, has_own_values),
    "set": (set, replace_members, lambda copy: len(copy) in (0, 50)),
    "subclass of set": (Tags, replace_members, lambda copy: len(copy) in (0, 50)),
}


def look_at(shared):
    """The functions that only read a value must not fail either."""
    holds_only(shared, {str})
    has_container_subclass([shared])
    CODEC.weigh(shared)
    return CODEC.decode(CODEC.encode(shared))


#: How a send copies a value.
COPIES = {
    "ordinary": look_at,
    "compact": lambda shared: CODEC.decode_payload(CODEC.encode_payload([PADDING, shared])[0])[1],
    "field": lambda shared: CODEC.decode(CODEC.encode(Shelf([shared]))).items[0],
    "beside an unset field": lambda shared: CODEC.decode(CODEC.encode(Patch(shared))).part,
    "for an entity": lambda shared: Isolation(CODEC, None).copy([shared])[0],
    "from a thread": lambda shared: Isolation(CODEC, None).snapshot(("tag", shared))[1],
}


@contextmanager
def repeating(change):
    has_ended = threading.Event()

    def repeat():
        for turn in count():
            change(turn)
            if has_ended.is_set():
                return

    with ThreadPoolExecutor(1) as pool:
        changes = pool.submit(repeat)
        try:
            yield
        finally:
            has_ended.set()
        changes.result()


@pytest.mark.parametrize("container", CONTAINERS)
def test_a_container_is_taken_as_it_was_at_one_moment(container):
    new, change, is_possible = CONTAINERS[container]
    shared = new()
    until = monotonic() + SECONDS
    with repeating(lambda turn: change(shared, turn)):
        while monotonic() < until:
            for way, copy_of in COPIES.items():
                copy = copy_of(shared)
                assert is_possible(copy), f"{way}: {copy!r:.300}"


@pytest.mark.skipif(has_gil(), reason="with the GIL such a send may raise")
def test_a_change_by_another_thread_is_not_blamed_on_the_validation_of_a_model():
    stock = Stock(turn=0, items=[], shelves={}, tags=set())

    def change(turn):
        stock.turn = turn
        replace_items(stock.items, turn)
        rotate_keys(stock.shelves, turn)
        replace_members(stock.tags, turn)

    until = monotonic() + 2 * SECONDS
    with repeating(change):
        while monotonic() < until:
            copy = CODEC.decode(CODEC.encode(stock))
            assert has_its_size(copy.items)
            assert has_own_values(copy.shelves)
            assert len(copy.tags) in (0, 50)


def test_threads_append_whole_terms_to_one_buffer():
    buffer = bytearray()

    def append(thread):
        for _ in range(5000):
            CODEC.encode_into(buffer, [thread] * 100)

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(append, range(3)))
    size = len(CODEC.encode([0] * 100))
    terms = Counter(bytes(buffer[start : start + size]) for start in range(0, len(buffer), size))
    assert terms == {CODEC.encode([thread] * 100): 5000 for thread in range(3)}


def test_each_thread_gets_its_own_terms_from_the_tables_of_a_codec():
    until = monotonic() + 2 * SECONDS

    def round_trips(thread):
        for first in count(step=50):
            numbers = [number % 20_000 for number in range(first, first + 50)]  # more than the tables hold
            term = [{f"key {thread} {n}": (Atom(f"atom_{n}"), Pid(Atom("a@host"), n, thread, 1))} for n in numbers]
            assert CODEC.decode(CODEC.encode(term)) == term
            if monotonic() > until:
                return

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(round_trips, range(4)))
