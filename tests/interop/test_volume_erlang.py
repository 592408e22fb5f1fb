"""A million messages each way between a Python and a stock Erlang node, and ten thousand terms of every type."""

from __future__ import annotations

import asyncio
import random
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p import Atom, Node, receive, self_pid, send, spawn
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.maps import TermMap, exact_key
from harness.erlang.beside_erlang import PY, beside_erlang, load
from harness.erlang.nodes import Epmd, Erlang
from harness.term.terms import as_erlang_has_it, many_terms

pytestmark = pytest.mark.slow

MESSAGES = 1_000_000


async def flood_python(erlang: Erlang) -> None:
    await erlang.ask(f"spawn(volume, flood, [{{test, '{PY}'}}, {MESSAGES}]).")


async def take_all() -> Any:
    """The flood from Erlang in order, and what else came meanwhile."""
    expected, others, payload = 0, [], Atom("payload")
    while expected < MESSAGES:
        message = await receive()
        if message == (expected, payload):
            expected += 1
        else:
            others.append(message)
            assert len(others) < 2, others
    return others


async def flood_erlang(erlang: Erlang) -> None:
    await erlang.ask(f"register(sink, spawn(volume, sink, [{{test, '{PY}'}}, {MESSAGES}])).")

    async def flood() -> None:
        sink = (Atom("sink"), Atom(erlang.name))
        for number in range(MESSAGES):
            send(sink, (number, b"payload"))
            if number % 100 == 0:
                await asyncio.sleep(0)  # where a sender waits when the channel is busy

    spawn(flood)


@pytest.mark.costly
async def test_a_million_messages_each_way_at_once_and_in_order(node: Node, erlang: Erlang) -> None:
    await load(erlang, "volume")
    await flood_erlang(erlang)
    await flood_python(erlang)
    others = await take_all() or [await receive()]
    assert others == [("sink", "ok")]


async def test_ten_thousand_terms_of_every_type_come_back_exactly_equal(epmd: Epmd, tmp_path: Path) -> None:
    """``exact_key`` tells 1 from 1.0 from true, 0.0 from -0.0, an atom from a binary, at any depth."""
    codec = Codec()
    seed = random.randrange(1 << 32)
    sent = many_terms(10_000, random.Random(seed))
    assert len({type(term) for term in sent}) >= 15, "of every type"

    async with beside_erlang(epmd, tmp_path) as (_, erlang):
        await erlang.ask("register(echo, spawn(fun L() -> receive {P, M} -> P ! M, L() end end)).")
        for start in range(0, len(sent), 250):
            batch = sent[start : start + 250]
            send((Atom("echo"), Atom(erlang.name)), (self_pid(), batch))
            back = await receive(timeout=60)
            assert len(back) == len(batch)
            for term, got in zip(batch, back, strict=True):
                # through the reader once more: an atom ``true`` is True on both sides then
                assert exact_key(got) == exact_key(codec.decode(codec.encode(as_erlang_has_it(term)))), (seed, term)


async def test_what_looks_equal_to_python_is_told_apart(node: Node, erlang: Erlang) -> None:
    await erlang.ask("register(echo, spawn(fun L() -> receive {P, M} -> P ! M, L() end end)).")
    terms = [1, 1.0, True, 0, 0.0, False, [], b"", (), {}, Atom("a"), b"a", None, Atom("none"), [1, 2], (1, 2)]
    keys = TermMap([(term, number) for number, term in enumerate(terms)])
    send((Atom("echo"), Atom(erlang.name)), (self_pid(), (terms, keys)))
    back, back_keys = await receive(timeout=10)
    assert [(type(term), term) for term in back] == [(type(term), term) for term in terms]
    assert [back_keys[term] for term in terms] == list(range(len(terms)))
    send((Atom("echo"), Atom(erlang.name)), (self_pid(), [-0.0, 0.0]))
    assert [str(number) for number in await receive(timeout=10)] == ["-0.0", "0.0"]


async def test_other_messages_come_between_the_fragments_of_a_large_one(node: Node, erlang: Erlang) -> None:
    """All have an atom that is new to the cache, and the large one brings it first."""

    async def large() -> None:
        send(echo, (Atom("a_new_atom"), bytes(30_000_000)))
        send(echo, (Atom("a_new_atom"), b"last"))

    async def small() -> None:
        send(echo, (Atom("a_new_atom"), b"other"))

    loop = f"fun Loop() -> receive {{A, B}} -> {{test, '{PY}'}} ! {{A, byte_size(B)}}, Loop() end end"
    await erlang.ask(f"register(sizes, spawn({loop})).")
    echo = (Atom("sizes"), Atom(erlang.name))
    assert await node.ping(erlang.name)
    spawn(large)
    spawn(small)
    sizes = [await receive() for _ in range(3)]
    assert sorted(sizes) == [("a_new_atom", size) for size in (4, 5, 30_000_000)]
    assert sizes[-1] == ("a_new_atom", 4)
