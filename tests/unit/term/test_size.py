"""The weight of a term: close to the memory that it takes, whatever a peer made of it, and cheap."""

from __future__ import annotations

import tracemalloc
from typing import Any

import pytest

from barrel_p2p.term.codec import decode, encode
from barrel_p2p.term.maps import TermMap
from barrel_p2p.term.size import IN_MEMORY, fits, weigh
from barrel_p2p.term.types import Atom, BitString, Fun, ImproperList


@pytest.mark.parametrize(
    "term",
    [
        b"x" * 1000,
        [b"x" * 100] * 10,
        {Atom("key"): (1 << 8000, 2.0, None)},
        TermMap([([1], b"x" * 1000)]),
        ImproperList((1, b"x" * 1000), 2),
        BitString(b"x" * 1000, 4),
        Fun(b"p" * 1000),
    ],
    ids=lambda term: type(term).__name__,
)
def test_a_term_weighs_what_its_bytes_do(term: Any) -> None:
    assert 1000 <= weigh(term) < 4000


@pytest.mark.slow
@pytest.mark.parametrize(
    "term",
    [
        [[]] * 50_000,
        [()] * 50_000,
        [(i,) for i in range(50_000)],
        [{} for _ in range(50_000)],
        [{1: i} for i in range(50_000)],
        {i: i / 2 for i in range(50_000)},
        list(range(50_000)),
        [f"text {i}" for i in range(50_000)],
        [b"%d" % i for i in range(50_000)],
        [1 << 100 + i % 100 for i in range(50_000)],
    ],
    ids=["lists", "no tuples", "tuples", "no maps", "maps", "a map", "integers", "texts", "binaries", "large integers"],
)
def test_the_weight_is_close_to_the_memory(term: Any) -> None:
    data = encode(term)
    tracemalloc.start()
    try:
        there = decode(data)
        memory = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert 0.6 * memory < weigh(there) < 1.6 * memory


def test_a_term_fits_by_its_encoding_and_by_its_memory() -> None:
    assert fits([b"x" * 1000, 1], 1100) and not fits([b"x" * 1000, 1], 1000)
    assert fits([300] * 200_000, 1_000_010)
    many: list[Any] = [[] for _ in range(10_000)]
    assert weigh(many) > IN_MEMORY * len(encode(many)) and not fits(many, len(encode(many)))


def test_what_lies_past_the_limit_is_not_looked_at() -> None:
    endless: list[Any] = []
    endless.append(endless)
    endless.append(endless)
    assert not fits(endless, 10_000)


def test_what_is_no_term_fits_nowhere() -> None:
    assert not fits([1, object()], 10_000)
