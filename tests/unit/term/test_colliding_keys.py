"""Numbers that a peer chose so that a dict of them takes quadratic time. Python's hashes of numbers are no secret."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from typing import Any

import pytest

from barrel_p2p.term.codec import Codec, decode, encode
from barrel_p2p.term.keys import term_key, term_map
from barrel_p2p.term.maps import TermMap
from barrel_p2p.term.types import Atom, ImproperList

PRIME = 2**61 - 1  # the hash of an integer is its remainder
MANY = 300


def map_of(keys: Iterable[Any]) -> bytes:
    """The encoding of a map with these keys, made without a dict."""
    parts = [encode(key)[1:] + b"a\1" for key in keys]
    return b"\x83t" + len(parts).to_bytes(4, "big") + b"".join(parts)


def on_one_way(bits: int) -> list[int]:
    """Integers of 31 bits with different hashes, whose searches for a place in a dict visit the same places.

    The first ones fill the places that a search visits when it has used up the hash. The others come across no free
    place before they are there.
    """
    size, way = 1 << bits, [0]
    while len(way) < size * 2 // 5:
        way.append((5 * way[-1] + 1) % size)
    taken, start = set(way), set(way[: size // 8])
    rng, more = random.Random(1), dict[int, None]()
    while len(more) < size // 5:
        number = rest = rng.getrandbits(31)
        place = number % size
        while rest and place in taken:
            rest >>= 5
            place = (5 * place + rest + 1) % size
        if place in start and rest == 0 and number not in taken:
            more[number] = None
    return [*way, *more]


COLLIDING: dict[str, Callable[[], list[Any]]] = {
    "integers": lambda: [i * PRIME for i in range(1, MANY)],
    "negative": lambda: [-i * PRIME for i in range(1, MANY)],
    "two hashes": lambda: [i * PRIME + i % 2 for i in range(1, 2 * MANY)],
    "one half": lambda: [i * PRIME if i % 2 else i for i in range(1, 3 * MANY)],
    "in tuples": lambda: [(Atom("a"), (i * PRIME, 1)) for i in range(1, MANY)],
    "in improper lists": lambda: [ImproperList((i * PRIME,), 1) for i in range(1, MANY)],
    "different hashes": lambda: on_one_way(13),
}


@pytest.fixture(scope="module", params=COLLIDING)
def colliding(request: pytest.FixtureRequest) -> list[Any]:
    return COLLIDING[request.param]()


@pytest.mark.slow
def test_a_map_with_colliding_keys_is_no_dict(colliding: list[Any]) -> None:
    term = decode(map_of(colliding))
    assert type(term) is TermMap
    assert list(term) == colliding and term[colliding[-1]] == 1
    assert encode(term) == map_of(colliding)
    assert type(term_map([(key, 1) for key in colliding])) is TermMap, "nor is one that we make of such keys"


@pytest.mark.slow
def test_colliding_terms_have_keys_with_different_hashes(colliding: list[Any]) -> None:
    """Our own tables have these keys, so no sequence of writes makes them slow."""
    assert len({hash(term_key(key)) for key in colliding}) == len(colliding)


def random_numbers(bits: int) -> list[int]:
    rng = random.Random(2)
    return [rng.getrandbits(bits) for _ in range(5000)]


ORDINARY = {
    "small": range(5000),
    "times in ns": [1_766_000_000_000_000_000 + i * 1_000_000 for i in range(5000)],
    "snowflakes": [(i // 7 << 22) + i % 7 for i in range(5000)],
    "64 bits": random_numbers(64),
    "UUIDs": random_numbers(128),
    "powers of two": [1 << i for i in range(1000)],
    "steps": [i << 40 for i in range(5000)],
    "floats": [i / 8 for i in range(5000)],
    "tuples": [(i, i % 10, Atom("x")) for i in range(5000)],
    "texts": [f"key {i}" for i in range(5000)],
    "all kinds": [key for i in range(1000) for key in (i, f"{i}", (i, i), i + 0.5, Atom(f"a{i}"))],
}


@pytest.mark.parametrize("keys", ORDINARY.values(), ids=ORDINARY)
def test_ordinary_keys_make_a_dict(keys: Iterable[Any]) -> None:
    assert decode(map_of(keys)) == dict.fromkeys(keys, 1)
    assert type(decode(map_of(keys))) is dict


def test_a_few_colliding_keys_are_harmless() -> None:
    few = [i * PRIME for i in range(1, 40)]
    assert type(Codec().decode(map_of(few))) is dict
