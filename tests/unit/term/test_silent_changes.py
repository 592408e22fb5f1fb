"""A value arrives as it was sent, or its sender gets an error. Rounding and private attributes are no change."""

import enum
import math
import threading
import typing
from collections.abc import Sequence
from dataclasses import dataclass, make_dataclass
from random import Random

import msgspec
import pydantic
import pytest

from barrel_p2p import EncodeError, sendable
from barrel_p2p.process.isolation import Isolation
from barrel_p2p.term import tolerance
from barrel_p2p.term.codec import Codec

CODEC = Codec(exact_empty_str=True)


def sent(value):
    return CODEC.decode(CODEC.encode(value))


# --- attributes of a __post_init__ ------------------------------------------------------------------------------------


@sendable("Silent.Card")
@dataclass
class Card:
    owner: str

    def __post_init__(self):
        self.points = 0
        self.initial = self.owner[:1]
        self.lock = threading.Lock()
        self._visits = 0


@pytest.mark.parametrize("name", ["points", "initial", "added_later"])
def test_a_public_attribute_must_come_back_equal(name):
    card = Card("ann")
    card._visits = card._other = 7
    card.condition = threading.Condition()
    assert sent(card).initial == "a"
    setattr(card, name, 500)
    with pytest.raises(EncodeError, match=f"its attribute '{name}'"):
        sent(card)
    losses = []
    assert tolerance.reporting(losses.append, sent, card) == card and name in losses[0], "as for handoff"


# --- floats -----------------------------------------------------------------------------------------------------------


def normalized(weights):
    total = sum(weights.values())
    return {name: weight / total for name, weight in weights.items()}


@sendable("Silent.Mix")
@dataclass
class Mix:
    weights: dict

    def __post_init__(self):
        self.weights = normalized(self.weights)
        self.largest = max(self.weights.values())


@sendable("Silent.Blend")
class Blend(pydantic.BaseModel):
    weights: typing.Annotated[dict, pydantic.AfterValidator(normalized)]


@sendable("Silent.Direction")
@dataclass
class Direction:
    x: float
    y: float

    def __post_init__(self):
        length = math.sqrt(self.x**2 + self.y**2)
        self.x, self.y = self.x / length, self.y / length


@sendable("Silent.Creeping")
@dataclass
class Creeping:
    values: list

    def __post_init__(self):
        self.values = [value * (1 + 1e-12) for value in self.values]


def test_a_change_in_the_last_bits_is_no_change(caplog):
    rng = Random(1)
    for _ in range(60):
        weights = {name: rng.random() for name in range(rng.choice([2, 5, 100]))}
        for value in Mix(weights), Blend(weights=weights):
            assert sent(value).weights == pytest.approx(value.weights, rel=1e-13)
        assert type(sent(Direction(rng.random(), rng.random()))) is Direction
    assert not caplog.text
    with pytest.raises(EncodeError, match="changes its field 'values'"):
        sent(Creeping([1.0, 2.0]))


# --- enums ------------------------------------------------------------------------------------------------------------


class Role(enum.StrEnum):
    BANNED = "banned"


class Level(enum.IntEnum):
    HIGH = 1


class Grant(typing.TypedDict):
    role: "Role"
    note: str


Tree = dict[str, typing.Union["Tree", Role]]


@pytest.mark.parametrize("is_quoted", [False, True])
@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        ("list[Role]", [Role.BANNED]),
        ("list[Level] | None", [Level.HIGH]),
        ("list[Role | None]", [Role.BANNED, None, "unknown"]),
        ("set[Role]", {Role.BANNED}),
        ("frozenset[Level]", frozenset([Level.HIGH])),
        ("tuple[Role, ...]", (Role.BANNED,)),
        ("tuple[Level, Level]", (Level.HIGH, Level.HIGH)),
        ("Sequence[Role]", [Role.BANNED]),
        ("typing.Optional[typing.List[Role]]", [Role.BANNED]),
        ("list[Role | str]", ["banned"]),
        ("tuple[Level, int]", (Level.HIGH, 1)),
        ("dict[str, Role]", {"eve": Role.BANNED}),
        ("dict[Role, list[Level]] | None", {Role.BANNED: [Level.HIGH]}),
        ("typing.Mapping[str, dict[int, set[Role]]]", {"a": {1: {Role.BANNED}}}),
        ("list[tuple[str, 'Role']]", [("banned", Role.BANNED)]),
        ("list[Role | Level]", [Role.BANNED, Level.HIGH]),
        ("list[typing.Literal[Role.BANNED]]", [Role.BANNED]),
        ("typing.Annotated[dict[str, Role], 'any text']", {"eve": Role.BANNED}),
        ("list[Grant]", [{"role": Role.BANNED, "note": "banned"}]),
        ("Tree", {"a": {"b": Role.BANNED}}),
        ("dict[str, Role | Job]", {"a": {"image": b"", "tags": []}, "b": Role.BANNED}),
        ("dict[str, typing.Any]", {"eve": "banned"}),
        ("list[Role] | list[str]", ["banned"]),
    ],
)
def test_a_field_gets_its_enums_at_any_depth(annotation, value, is_quoted):
    fields = [("items", annotation if is_quoted else eval(annotation, globals() | {"Sequence": Sequence}))]
    kinds = [make_dataclass("Data", fields), msgspec.defstruct("Record", fields), typing.NamedTuple("Named", fields)]
    for kind in kinds:
        kind.__module__ = __name__
        sendable(f"Silent.{kind.__name__}")(kind)
        assert repr(sent(kind(value)).items) == repr(value)


def test_no_expression_of_an_annotation_runs_for_a_peer(monkeypatch):
    class Trap:
        def __class_getitem__(cls, item):
            ran.append(item)

    ran = []
    monkeypatch.setitem(globals(), "ran", ran)
    annotations = ["dict[str, ran.append(1) or Role]", "Trap[Role]", "list[Role", "typing.Literal[[]]", "Union[()]"]
    kind = make_dataclass("Odd", [(f"f{n}", each) for n, each in enumerate(annotations)], namespace={"Trap": Trap})
    kind.__module__ = __name__
    value = sendable("Silent.Odd")(kind)(*[{"eve": "banned"}] * len(annotations))
    assert repr(sent(value)) == repr(value) and not ran


class Payment(enum.StrEnum):
    FAILED = "failed"


class Delivery(enum.StrEnum):
    FAILED = "failed"
    SHIPPED = "shipped"


@sendable("Silent.Event")
class Event(pydantic.BaseModel):
    status: Payment | Delivery | None = None
    history: dict[str, list[Payment | Delivery]] = {}
    only: Delivery = Delivery.SHIPPED


def test_only_a_member_that_would_arrive_as_another_is_refused(caplog):
    for event in Event(status=Payment.FAILED), Event(status=Delivery.SHIPPED), Event(only=Delivery.FAILED):
        assert repr(sent(event)) == repr(event)
    for name, part in ("status", Delivery.FAILED), ("history", {"a": [Payment.FAILED, Delivery.FAILED]}):
        with pytest.raises(EncodeError, match=f"Delivery.FAILED in the field '{name}'.*sendable"):
            sent(Event(**{name: part}))
    assert not caplog.text


def test_the_members_of_registered_enums_keep_their_classes():
    first, second = (sendable(f"Silent.{name}")(enum.IntEnum(name, "ONE")) for name in "AB")
    kind = sendable("Silent.Entry")(pydantic.create_model("Entry", part=(first | second, ...)))
    assert sent(kind(part=second.ONE)).part is second.ONE


# --- local copies -----------------------------------------------------------------------------------------------------


@dataclass
class Job:
    image: bytes
    tags: list


def test_a_local_copy_shares_what_is_immutable():
    image, text, isolation = bytes(100_000), "a" * 100_000, Isolation(CODEC, None)
    original = ("cut", {"job": Job(image, [text]), "buffer": bytearray(image)}, [image])
    _, parts, images = copy = isolation.copy(original)
    assert copy == original and type(parts["buffer"]) is bytes
    assert parts["job"].image is images[0] is image and parts["job"].tags[0] is text
    assert images is not original[2] and parts["job"].tags is not original[1]["job"].tags
