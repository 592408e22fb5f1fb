"""No change of an object in a map vanishes: it is frozen, its parts are read-only, and a write stores just it."""

import contextlib
import copy
import enum
import functools
import pathlib
import pickle
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, replace
from random import Random
from typing import Annotated, Any, ClassVar, NamedTuple

import attrs
import msgspec
import numpy
import pydantic
import pytest

from barrel_p2p import Atom, GenServer, cast_method, method, sendable, via
from barrel_p2p.maps import views
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.plain_classes import name_of
from barrel_p2p.term.read_only import plain
from barrel_p2p.term.stored import decode_without_objects
from harness.os_process import Command
from harness.samples import seeds
from harness.stories import story

CODEC = Codec(exact_empty_str=True)


class Role(enum.StrEnum):
    READER = "reader"


@dataclass(frozen=True)
class Data:
    part: Any


@dataclass(frozen=True, slots=True)
class Slotted:
    part: Any


class Record(msgspec.Struct, frozen=True):
    part: Any


@sendable("Objects.Model")
class Model(pydantic.BaseModel, frozen=True):
    part: Any


@sendable("Objects.Attrs")
@attrs.frozen
class Attrs:
    part: Any


@sendable("Objects.Named")
class Named(NamedTuple):
    part: Any


FROZEN = [Data, Slotted, Record, Model, Attrs, Named]


@dataclass
class LooseData:
    part: Any


class LooseRecord(msgspec.Struct):
    part: Any


@sendable("Objects.LooseModel")
class LooseModel(pydantic.BaseModel):
    part: Any


@sendable("Objects.LooseAttrs")
@attrs.define
class LooseAttrs:
    part: Any


@sendable("Objects.Ordinary")
class Ordinary:
    def __init__(self, part):
        self.part = part


@sendable("Objects.Foreign", dump=vars, load=lambda fields: Foreign(**fields))
class Foreign(Ordinary):
    pass


def with_map(test):
    """Run a test with a map, on its node."""

    @story
    @functools.wraps(test)  # Its first parameter stands for the world.
    async def run(world, **arguments):
        host = await world.start("one")
        await host.run(test, await host.run(host.node.maps.open, "m"), **arguments)

    return run


def nested(rng, value):
    """The value within a random series of containers and frozen objects, and a function that takes it out."""
    steps = []
    for _ in range(rng.randrange(4)):
        kind = rng.choice([list, tuple, dict, *FROZEN])
        value = kind([value]) if kind in (list, tuple) else {0: value} if kind is dict else kind(part=value)
        steps.insert(0, (lambda outer: outer.part) if kind in FROZEN else (lambda outer: outer[0]))
    return value, lambda outer: functools.reduce(lambda part, step: step(part), steps, outer)


# --- frozen and read-only ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("kind", "line"),
    [
        (LooseData, r"@dataclass\(frozen=True\)"),
        (LooseRecord, r"class LooseRecord\(msgspec.Struct, frozen=True\)"),
        (LooseModel, r"class LooseModel\(BaseModel, frozen=True\)"),
        (LooseAttrs, "@attrs.frozen"),
        (Ordinary, r"@dataclass\(frozen=True\)"),
    ],
)
@with_map
def test_an_object_that_is_not_frozen_is_refused_at_any_depth(m, kind, line):
    rng = Random(line)
    for _ in range(10):
        with pytest.raises(TypeError, match=f"{line}.*sendable.*dump=.*load="):
            m["key"] = nested(rng, kind(part=1))[0]
    assert not m


@pytest.mark.parametrize("seed", seeds(1, for_release=30))
@with_map
def test_all_that_a_frozen_object_holds_is_read_only_and_shared(m, seed):
    rng = Random(seed)
    for _ in range(60):
        part = rng.choice([[1], {1: 2}, {1}])
        value, take = nested(rng, rng.choice(FROZEN)(part=part))
        m["key"] = value
        with pytest.raises(TypeError, match="read-only"):
            take(m["key"]).part.clear()
        assert m["key"] == value and take(m["key"]) is take(m["key"])
        assert CODEC.encode(m["key"]) == CODEC.encode(value)


@pytest.mark.parametrize("kind", [Data, Model])
@with_map
def test_vars_cannot_change_the_object_that_readers_share(m, kind):
    rng = Random(1)
    for _ in range(10):
        value, take = nested(rng, kind(part=[1]))
        m["key"] = value
        held = take(m["key"])
        for name, *arguments in ("pop", "part"), ("__setitem__", "part", 2), ("setdefault", "new"), ("update", {}):
            with pytest.raises(TypeError, match=r"dict\(vars\(obj\)\)"):
                getattr(vars(held), name)(*arguments)
        for own in copy.copy(held), copy.deepcopy(held), pickle.loads(pickle.dumps(held)):
            assert own == held and vars(own).pop("part") == [1]
        assert m["key"] == value and CODEC.encode(vars(held)) == CODEC.encode({"part": [1]})


class Lazy:
    """Like the ``cached_property`` of Django."""

    def __get__(self, instance, owner):
        return self if instance is None else instance.__dict__.setdefault("double", 2 * instance.part)


@dataclass(frozen=True)
class Remembering:
    part: int
    double = Lazy()

    def triple(self):
        self.__dict__["_triple"] = 3 * self.part
        return self._triple


@with_map
def test_a_class_may_fill_its_own_caches(m):
    m["key"] = Remembering(1)
    assert (m["key"].double, m["key"].triple(), m["key"].triple()) == (2, 3, 3)


@sendable("Objects.Tally")
class Tally(pydantic.BaseModel, frozen=True):
    counts: Counter[str]
    groups: defaultdict[str, list[int]]
    ordered: OrderedDict[str, list[int]]
    recent: deque[list[int]]


def tally():
    return Tally(counts={"a": 1}, groups={"a": [1]}, ordered={"b": [1], "a": [2]}, recent=[[1], [2]])


@pytest.mark.parametrize("field", list(Tally.model_fields))
@with_map
def test_no_method_changes_a_container_of_collections(m, field):
    m["key"] = tally()
    held, changers = getattr(m["key"], field), 0
    for name in set(dir(held)) & set(dir(type(held.copy()))) - {"__init__", "__getitem__", "__missing__"}:
        for arguments in (), ("b",), (1,), ([[3]],), ({"a": 5},), (Counter(a=5),), (1, [3]), ("c", 1), ([1],):
            own = held.copy()
            with contextlib.suppress(Exception):
                getattr(own, name)(*arguments)
            if repr(own) == repr(held):
                continue
            changers += 1
            if name in ("__iadd__", "__isub__", "__imul__", "__iand__", "__ior__"):
                with contextlib.suppress(TypeError):
                    assert getattr(held, name)(*arguments) == own
            else:
                with pytest.raises(TypeError, match="read-only"):
                    getattr(held, name)(*arguments)
    assert changers > 5 and repr(m["key"]) == repr(tally())


@with_map
def test_containers_of_collections_are_shared_and_work_as_plain_ones(m):
    m["key"] = tally()
    held = m["key"]
    assert held is m["key"] and held.counts["new"] == 0 and held.groups["new"] == []
    for inner in held.groups["a"], held.groups["new"], held.ordered["a"], held.recent[0]:
        with pytest.raises(TypeError, match="read-only"):
            inner.append(1)
    assert held.model_dump_json() == tally().model_dump_json() and CODEC.encode(held) == CODEC.encode(tally())
    for own in held.model_copy(deep=True), pickle.loads(pickle.dumps(held)), plain(held):
        assert [type(part) for part in vars(own).values()] == [Counter, defaultdict, OrderedDict, deque]
        own.groups["new"].append(1)
        own.recent[0].append(1)
    m["key"] = held.model_copy(update={"counts": held.counts + Counter(a=1)})
    assert m["key"] == tally().model_copy(update={"counts": Counter(a=2)})


@sendable("Objects.Wrapping")
class Wrapping(pydantic.BaseModel, frozen=True):
    items: Annotated[dict[str, int], pydantic.AfterValidator(lambda items: Scores(items))]


class Scores(dict):
    pass


@with_map
def test_a_container_that_has_no_read_only_form_is_refused(m):
    with pytest.raises(TypeError, match="makes a Scores of a field"):
        m["key"] = Wrapping(items={"ann": 1})


@sendable("Objects.Paths")
class Paths(pydantic.BaseModel, frozen=True):
    listed: list[pathlib.PurePosixPath]


@with_map
def test_a_value_that_was_read_travels_as_it_did_before(m):
    for value in Record([Role.READER]), Record({"ann": [Role.READER]}), Paths(listed=["/a"]):
        m["key"] = value
        m["again"] = m["key"]
        assert repr(m["key"]) == repr(m["again"]) == repr(value)


@sendable("Objects.Indexed")
@dataclass(frozen=True)
class Indexed:
    names: tuple[str, ...]

    def __post_init__(self):
        object.__setattr__(self, "_seen", [])


@dataclass(frozen=True)
class Caching:
    @functools.cached_property
    def seen(self):
        return []


@with_map
def test_readers_share_nothing_that_they_can_change(m):
    m.update(foreign=Data(Foreign([])), indexed=Indexed(()), caching=Caching())
    for read in (lambda: m["foreign"].part.part, lambda: m["indexed"]._seen, lambda: m["caching"].seen):
        read().append(1)
        assert read() == []


@pytest.mark.slow
@with_map
def test_an_array_that_a_class_makes_is_read_only(m):

    @sendable("Objects.Vector")
    @dataclass(frozen=True)
    class Vector:
        values: Any

        def __post_init__(self):
            object.__setattr__(self, "values", self.values / numpy.linalg.norm(self.values))

    for seed in range(20):
        m["key"] = Vector(numpy.random.default_rng(seed).random(300, dtype=numpy.float32))
    with pytest.raises(ValueError, match="read-only"):
        m["key"].values[0] = 1


@with_map
def test_a_setdefault_that_changes_nothing_is_allowed(m):
    m["limits"] = {"burst": 5}
    assert m["limits"].setdefault("burst", 1) == 5
    with pytest.raises(TypeError, match="read-only"):
        m["limits"].setdefault("rate", 1)


@with_map
def test_a_sort_that_changes_nothing_is_allowed(m):
    m["ports"] = [80, 443]
    m["ports"].sort()
    with pytest.raises(TypeError, match="read-only"):
        m["ports"].sort(reverse=True)
    assert m["ports"] == [80, 443]


YAML = """
from barrel_p2p.term.read_only import read_only
value = {"list": [1, {"set": {2}}]}
held = read_only(value)
import yaml
assert yaml.dump(held) == yaml.safe_dump(held) == yaml.dump(value)
print("ready", flush=True)
"""


@pytest.mark.slow
def test_pyyaml_writes_plain_values_even_if_it_is_imported_after_the_read(tmp_path):
    with Command("yaml", [sys.executable, "-c", YAML], log=tmp_path / "log") as program:
        program.await_start()


class Changer(GenServer):
    done: ClassVar[list] = []

    @method
    async def change(self, value, take=None):
        take(value).append(2)
        self.done.append(take(value))

    @method
    async def stream(self, value):
        value.append(2)
        yield value


@with_map
async def test_a_typed_method_of_a_local_server_gets_plain_values(m):
    rng, changer = Random(1), Changer.at(await Changer.start())
    Changer.done.clear()
    for _ in range(10):
        m["key"], take = nested(rng, [1])
        cast_method(changer.change, m["key"], take)
        await changer.change(take=take, value=m["key"])
        await changer.change({"own": [m["key"]]}, lambda own, take=take: take(own["own"][0]))
        assert take(m["key"]) == [1]
    assert Changer.done == [[1, 2]] * 30
    m["key"] = [1]
    assert [each async for each in changer.stream(m["key"])] == [[1, 2]]

    own = [1]
    await changer.change(own, lambda value: value)
    own.append(own)
    await changer.change(own, lambda value: value)
    assert Changer.done[-1] is Changer.done[-2] is own, "any other value isn't copied"


class Reader(GenServer):
    async def init(self, m):
        self.m = m

    @method
    async def read(self):
        return self.m["key"]

    @method
    async def stream(self):
        yield self.m["key"]


@pytest.mark.parametrize("name", ["reader", via("pool", "readers")])
@with_map
async def test_the_caller_of_a_local_server_gets_plain_values(m, name):
    await Reader.start(m, name=name)
    rng, reader = Random(1), Reader.at(name)
    for _ in range(10):
        m["key"], take = nested(rng, Data([1]))
        for result in await reader.read(), *[each async for each in reader.stream()]:
            vars(take(result)).pop("part").append(2)
        assert take(m["key"]) == Data([1])


# --- fields of other versions -----------------------------------------------------------------------------------------


def written_by_a_later_version(kind, **fields):
    name = f"Elixir.Objects.{kind.__name__}" if kind in (Model, Named, Attrs, Open) else name_of(kind)
    return {Atom("__struct__"): Atom(name)} | {Atom(name): value for name, value in fields.items()}


def fields_in(m, key):
    """What another node gets."""
    return decode_without_objects(CODEC, m._find(key).content)


@sendable("Objects.Open")
@attrs.frozen(slots=False)
class Open:
    part: Any


@pytest.fixture
def warnings(monkeypatch):
    texts = []
    monkeypatch.setattr(views.log, "warning", lambda text, *arguments: texts.append(text % arguments))
    return texts


@pytest.mark.parametrize("kind", [Data, Slotted, Record, Model, Named, Open])
@pytest.mark.parametrize("is_read", [False, True])
@with_map
def test_a_write_stores_the_object_that_it_is_given(m, kind, is_read, warnings):
    for key in "one", "two":
        inner = written_by_a_later_version(kind, part=[1], admin=True)
        m[key] = {"route": written_by_a_later_version(Data, part=inner, fallback="outer")}
        old = m[key]["route"] if is_read else Data(None)
        m[key] = {"route": replace(old, part=kind(part=2))}
        route = fields_in(m, key)["route"]
        assert "fallback" not in route and "admin" not in route["part"] and route["part"]["part"] == 2
    assert len(warnings) == is_read
    assert all("Data.fallback" in text and f"{kind.__name__}.admin" in text for text in warnings)


@pytest.mark.parametrize("kind", [*FROZEN, Open])
@with_map
def test_an_object_that_was_read_keeps_its_hidden_fields(m, kind, warnings):
    m["key"] = [written_by_a_later_version(kind, part=[1], fallback="kept")]
    m["key"] = m["key"]
    m["key"] += [1]
    m.update(other=m["key"][0])
    assert fields_in(m, "key")[0]["fallback"] == fields_in(m, "other")["fallback"] == "kept"
    assert not warnings


@dataclass(frozen=True)
class Dropping:
    part: Any
    fallback: ClassVar[None]


@with_map
def test_a_removal_and_a_field_that_the_class_erases_cause_no_warning(m, warnings):
    m.update(removed=written_by_a_later_version(Data, part=1, fallback=2))
    m.update(erased=written_by_a_later_version(Dropping, part=1, fallback=2))
    assert (m["removed"], m["erased"]) == (Data(1), Dropping(1))
    del m["removed"]
    m.update(removed=Data(2), erased=m["erased"])
    assert "fallback" not in fields_in(m, "erased") and not warnings
