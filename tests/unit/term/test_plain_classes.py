"""Dataclasses and enums that the program hasn't registered: which travel, and what a hostile name can reach."""

from __future__ import annotations

import dataclasses
import enum
import sys
import types
from abc import ABC
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

import pytest

from barrel_p2p import Atom, EncodeError
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.keys import term_key

CODEC = Codec(exact_empty_str=True)
STRUCT = Atom("__struct__")
HERE = __name__
ran: list[str] = []


class Colour(enum.Enum):
    RED = "r"


class Rights(enum.Flag):
    READ = 1
    WRITE = 2


T = TypeVar("T")


@dataclass
class Order(ABC, Generic[T]):
    item: str
    rest: Any = None
    tags: list[str] = field(default_factory=list)

    @dataclass(frozen=True, slots=True, order=True)
    class Line:
        count: int


class Special(Order[int]):
    """Without a decorator of its own."""


@dataclass
class Failure(Exception):
    reason: str


def made() -> int:
    ran.append("a factory")
    return 1


@dataclass
class Numbered:
    number: int = field(default_factory=made)


@dataclass
class Checked:
    number: int

    def __post_init__(self) -> None:
        ran.append("__post_init__")


@dataclass
class Removes:
    path: str

    def __del__(self) -> None:
        ran.append("__del__")


@dataclass(init=False)
class Opens:
    path: str

    def __init__(self, path: str) -> None:
        ran.append("__init__")


class Setter:
    def __set__(self, instance: object, value: Any) -> None:
        ran.append("__set__")


@dataclass
class Described:
    path: Any = Setter()


@dataclass
class Assigns:
    path: str

    def __setattr__(self, name: str, value: Any) -> None:
        ran.append("__setattr__")


@dataclass
class Allocates:
    path: str

    def __new__(cls, *args: Any) -> Any:
        ran.append("__new__")
        return object.__new__(cls)


class Looks(enum.Flag):
    A = 1

    @classmethod
    def _missing_(cls, value: object) -> Any:
        ran.append("_missing_")


class Ordinary:
    def __init__(self, path: str = "") -> None:
        ran.append("an ordinary class")


ACTIVE = [Checked, Removes, Opens, Described, Assigns, Allocates, Looks]


@pytest.mark.parametrize(
    "value",
    [
        Colour.RED,
        Rights.READ | Rights.WRITE,
        Order("tea", [Order("", Colour.RED), Order.Line(2)], ["hot"]),
        Special("tea"),
        Numbered(5),
    ],
    ids=lambda value: type(value).__name__,
)
def test_plain_data_arrives_with_its_class(value: Any) -> None:
    arrived = CODEC.decode(CODEC.encode([value]))[0]
    assert arrived == value and type(arrived) is type(value)
    assert term_key(value) == term_key(arrived), "all nodes agree on keys"
    assert not ran


def test_an_exception_that_is_a_dataclass_arrives() -> None:
    arrived = CODEC.decode(CODEC.encode(Failure("no tea")))
    assert type(arrived) is Failure and arrived.reason == "no tea"


def test_erlang_gets_a_map_and_may_send_one() -> None:
    struct = {STRUCT: Atom(f"{HERE}:Order"), Atom("item"): b"tea", Atom("rest"): None, Atom("tags"): []}
    assert Codec().encode(struct) == Codec().encode({**struct, STRUCT: Atom(f"{HERE}:Order")})
    del struct[Atom("tags")]
    assert CODEC.decode(Codec().encode(struct)) == Order("tea"), "and leave out fields with defaults"


@pytest.mark.parametrize("kind", ACTIVE, ids=lambda kind: kind.__name__)
def test_classes_that_run_code_must_be_registered(kind: Any) -> None:
    value = kind.A if issubclass(kind, enum.Enum) else object.__new__(kind)
    ran.clear()
    name = kind.__name__
    with pytest.raises(EncodeError, match=rf"^{name} has an? .*put @barrel_p2p.sendable\('{HERE}:{name}'\)"):
        CODEC.encode(value)


@pytest.mark.parametrize("value", [range(3), {}.keys(), (n for n in ())], ids=type)
def test_other_iterables_get_the_advice_to_send_a_list(value):
    with pytest.raises(EncodeError, match=r"send list\(value\)"):
        CODEC.encode(value)


def test_classes_that_nobody_could_find_must_be_registered() -> None:
    @dataclass
    class Inner:
        x: int

    for kind in (Inner, dataclasses.make_dataclass("Made", ["x"])):
        with pytest.raises(EncodeError, match="is not at the top level of a module"):
            CODEC.encode(kind(1))


def test_no_name_of_a_peer_runs_code(monkeypatch: pytest.MonkeyPatch) -> None:
    lazy: Any = types.ModuleType("lazy")
    lazy.__getattr__ = lambda name: ran.append("a module's __getattr__")
    monkeypatch.setitem(sys.modules, "lazy", lazy)
    monkeypatch.delitem(sys.modules, "antigravity", raising=False)
    ran.clear()
    names = [f"{HERE}:{kind.__name__}" for kind in (*ACTIVE, Numbered, Ordinary)]
    names += ["lazy:Order", "antigravity:x", "os:system", "builtins:object", f"{HERE}:pytest.Item", f"{HERE}:ran"]
    names += ["barrel_p2p.servers.child:ChildSpec", f"{HERE}:Order.__class__", f"{HERE}:", ":", "a:b:c", f"{HERE}:.."]
    for name in names:
        for fields in ({}, {"path": "/"}, {"count": 1, "path": "/"}, {"value": 1 << 9}):
            struct = {STRUCT: Atom(name)} | {Atom(key): value for key, value in fields.items()}
            arrived = CODEC.decode(Codec().encode(struct))
            assert type(arrived) is dict and arrived == struct
    assert not ran and "antigravity" not in sys.modules


def test_a_class_that_is_defined_again_replaces_the_first(monkeypatch: pytest.MonkeyPatch) -> None:
    """As in a notebook, whose cells run more than once."""
    data = CODEC.encode(Colour.RED)
    again = enum.Enum("Colour", {"RED": 2}, module=HERE)
    monkeypatch.setattr(sys.modules[HERE], "Colour", again)
    assert CODEC.decode(data) is again.RED  # type: ignore[attr-defined]


def test_a_class_that_was_not_imported_is_told_once(caplog: pytest.LogCaptureFixture) -> None:
    data = Codec().encode({STRUCT: Atom("never.imported:Order"), Atom("item"): 1})
    assert CODEC.decode(data) == CODEC.decode(data) and CODEC.encode(CODEC.decode(data)) == data
    assert caplog.text.count("never.imported:Order stay a dict, because this program hasn't imported the class") == 1
