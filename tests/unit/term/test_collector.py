"""The garbage collector tracks only decoded values that can be part of a cycle."""

from __future__ import annotations

import gc
import pickle
import sys
import weakref

import pytest

from barrel_p2p._native import uncollected
from barrel_p2p.errors import DecodeError
from barrel_p2p.term.codec import decode, encode
from barrel_p2p.term.types import Atom, Pid, Reference


@pytest.mark.parametrize(
    "term",
    [
        (Atom("work"), b"payload", 1, 2.5, "text", None, True),
        (Atom("nested"), (1, (2, (3, ())))),
        (22, Pid(Atom("a@b"), 1, 0, 4), Pid(Atom("a@b"), 2, 0, 4)),
        Pid(Atom("a@b"), 3, 0, 4),
    ],
)
def test_plain_terms_are_not_tracked(term: object) -> None:
    assert not gc.is_tracked(decode(encode(term)))


@pytest.mark.parametrize("term", [(1, []), (1, {}), (1, (2, [3])), [1], ({Atom("a"): 1},)])
def test_mutable_values_and_their_containers_are_tracked(term: object) -> None:
    back = decode(encode(term))
    assert back == term
    assert gc.is_tracked(back)


def test_a_cycle_through_a_decoded_tuple_is_collected() -> None:
    class Mark:
        pass

    mark = Mark()
    gone = weakref.ref(mark)
    back = decode(encode((1, [], {})))
    back[1].append(back)
    back[2]["mark"] = mark
    del back, mark
    gc.collect()
    assert gone() is None


@pytest.mark.parametrize("term", [Pid(Atom("a@b"), 1, 0, 4), Reference(Atom("a@b"), 4, (1, 2, 3))], ids=repr)
def test_pids_and_references_keep_no_container_tracked(term: object) -> None:
    pair = (term, 1)
    gc.collect(0)
    assert not gc.is_tracked(pair)
    assert pickle.loads(pickle.dumps(term)) == term
    assert type(term).__doc__


def test_an_uncollected_object_releases_its_slots_and_its_class() -> None:
    node = Atom("a@b")
    gc.collect()  # Free-threaded Python counts the references to a class in each thread, until it collects.
    before = sys.getrefcount(node), sys.getrefcount(Pid)
    pids = [Pid(node, 1, 0, 4), Pid.__new__(Pid)]  # with one and with five empty slots
    assert sys.getrefcount(node) > before[0]
    del pids
    gc.collect()
    after = sys.getrefcount(node), sys.getrefcount(Pid)
    assert after == before


@pytest.mark.parametrize(
    ("bases", "slots"), [((), ("a", "__dict__")), ((), ("a", "__weakref__")), ((Atom,), ()), ((int,), ())]
)
def test_a_class_with_more_than_slots_keeps_the_collector(bases: tuple[type, ...], slots: tuple[str, ...]) -> None:
    with pytest.raises(TypeError, match="has more than slots"):
        uncollected(type("Other", bases, {"__slots__": slots}))


@pytest.mark.parametrize("is_on", [True, False])
def test_a_large_term_leaves_the_collector_as_the_program_has_set_it(is_on: bool) -> None:
    data = encode([[number] for number in range(5000)])
    try:
        (gc.enable if is_on else gc.disable)()
        decode(data)
        assert gc.isenabled() == is_on
        with pytest.raises(DecodeError):
            decode(data[:-1])
        assert gc.isenabled() == is_on
    finally:
        gc.enable()
