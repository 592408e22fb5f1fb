"""What a term takes after decoding is bounded, however few bytes it has on the wire."""

from __future__ import annotations

import tracemalloc
import zlib
from collections.abc import Callable
from typing import Any

import pytest

from barrel_p2p.errors import DecodeError
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.types import Atom

pytestmark = [pytest.mark.slow, pytest.mark.free_threaded]

SPARE = 64 << 20  # as docs/reference/limits.md has it
TIMES = 16


def list_of(count: int, item: Callable[[int], bytes]) -> bytes:
    items = item(0) * count if item(0) == item(1) else b"".join(map(item, range(count)))
    return b"\x83l" + count.to_bytes(4, "big") + items + b"j"


def memory_of(data: bytes) -> int:
    codec = Codec()
    tracemalloc.start()
    try:
        term = codec.decode(data)
        size = tracemalloc.get_traced_memory()[0]
        del term
        return size
    finally:
        tracemalloc.stop()


def test_a_list_of_empty_lists_is_refused_before_it_fills_the_memory() -> None:
    data = list_of(5_000_000, lambda _: b"j")
    tracemalloc.start()
    try:
        with pytest.raises(DecodeError, match="more memory than 64 MiB and 16 times its bytes"):
            Codec().decode(data)
        assert tracemalloc.get_traced_memory()[1] < SPARE + TIMES * len(data)
    finally:
        tracemalloc.stop()


SMALL: dict[str, Callable[[int], bytes]] = {
    "lists": lambda _: b"j",
    "tuples": lambda _: b"h\1a\1",
    "lists of one": lambda _: b"l\0\0\0\1jj",
    "strings": lambda _: b"k\0\1a",
    "maps": lambda _: b"t\0\0\0\0",
    "maps of one": lambda _: b"t\0\0\0\1a\1a\1",
    "maps of six": lambda _: b"t\0\0\0\6" + b"".join(b"a" + bytes([i]) + b"a\1" for i in range(6)),
    "maps with a list as key": lambda _: b"t\0\0\0\1jj",
    "improper lists": lambda _: b"l\0\0\0\1a\1a\1",
    "atoms": lambda i: b"w\3" + bytes([33 + i % 90, 33 + i // 90 % 90, 33 + i // 8100 % 90]),
    "pids": lambda i: b"Xw\1a" + i.to_bytes(4, "big") + b"\1\2\3\4" * 2,
    "references": lambda i: b"Z\0\1w\1a" + b"\1\2\3\4" + i.to_bytes(4, "big"),
    "ports": lambda i: b"fw\1a" + i.to_bytes(4, "big") + b"\1",
    "exports": lambda _: b"qw\0w\0a\1",
    "bit strings": lambda _: b"M\0\0\0\1\3a",
    "integers": lambda i: b"b" + (i + 1000).to_bytes(4, "big"),
    "large integers": lambda i: b"n\5\0" + (i + 2**39).to_bytes(5, "little"),
    "floats": lambda _: b"F" + bytes(8),
    "binaries": lambda _: b"m\0\0\0\2ab",
    "texts": lambda _: b"M\0\0\0\2\x08" + "Ā".encode(),
}


@pytest.mark.parametrize("item", SMALL.values(), ids=SMALL)
def test_no_kind_of_term_takes_more_than_it_may(item: Callable[[int], bytes]) -> None:
    """The first number of terms that would exceed the bound is refused."""
    count = 20_000
    data = list_of(count, item)
    wire, memory = len(data) / count, memory_of(data) / count
    if memory > TIMES * wire:
        too_many = int(1.1 * SPARE / (memory - TIMES * wire))
        with pytest.raises(DecodeError, match="memory"):
            Codec().decode(list_of(too_many, item))


def test_a_compressed_term_counts_with_its_whole_length() -> None:
    def compressed(data: bytes) -> bytes:
        return b"\x83P" + (len(data) - 1).to_bytes(4, "big") + zlib.compress(data[1:])

    assert len(Codec().decode(compressed(list_of(2_000_000, lambda i: b"b\0\1\0\0")))) == 2_000_000
    with pytest.raises(DecodeError, match="memory"):
        Codec().decode(compressed(list_of(2_000_000, lambda _: b"j")))


ORDINARY: dict[str, Callable[[], Any]] = {
    "bytes": lambda: bytes(50 << 20),
    "integers": lambda: list(range(1_000_000)),
    "floats": lambda: [i / 3 for i in range(1_000_000)],
    "points": lambda: [(i, i + 0.5) for i in range(300_000)],
    "maps": lambda: [{Atom("id"): i, Atom("name"): f"item {i}", Atom("tags"): []} for i in range(100_000)],
    "empty lists": lambda: [[] for _ in range(800_000)],
    "a large map": lambda: {i: f"{i}" for i in range(300_000)},
}


@pytest.mark.parametrize("make", ORDINARY.values(), ids=ORDINARY)
def test_ordinary_large_terms_pass(make: Callable[[], Any]) -> None:
    codec, term = Codec(), make()
    assert codec.decode(codec.encode(term)) == term
