"""Models of pydantic and structs of msgspec, as messages and as saved states."""

import enum
import re
import sys
from collections import deque
from datetime import UTC, datetime
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any, Generic, TypeVar
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest
from pydantic import BaseModel, ConfigDict, Field, HttpUrl, SecretStr

from barrel_p2p import Atom, DecodeError, EncodeError, sendable
from barrel_p2p.term.codec import Codec

CODEC = Codec(exact_empty_str=True)
T = TypeVar("T")


class Size(enum.IntEnum):
    SMALL = 1


class Cat(BaseModel):
    name: str = Field(alias="catName")


class Dog(BaseModel):
    name: str


class Box(BaseModel, Generic[T]):
    content: T


@sendable("Models.User")
class User(BaseModel):
    model_config = ConfigDict(strict=True, extra="forbid")
    user_id: int = Field(alias="userId")
    id: UUID = Field(default_factory=uuid4)
    note: str = Field("", exclude=True)
    age: int = None
    size: Size = Size.SMALL
    pets: list[Cat | Dog] = []
    box: Box[int] | None = None
    later: "Later | None" = None
    _visits: int = 0


class Later(BaseModel):
    number: int


@sendable("Models.Special")
class Special(BaseModel, extra="allow"):
    urls: dict[str, HttpUrl]
    password: SecretStr
    path: Path
    address: IPv4Address
    at: datetime
    price: Decimal
    queue: deque[int]
    pattern: re.Pattern


@sendable("Models.Encoded")
class Encoded(BaseModel):
    data: pydantic.Base64Bytes
    document: pydantic.Json[Any]


@sendable("Models.Urls")
class Urls(pydantic.RootModel[list[HttpUrl]]):
    pass


class Recipe(BaseModel):
    home: HttpUrl = Field(alias="homePage")


sendable("Models.Recipe", dump=Recipe.model_dump, load=Recipe.model_validate)(Recipe)


class Line(msgspec.Struct, frozen=True, array_like=True):
    price: Decimal


class Order(msgspec.Struct, rename="camel", kw_only=True):
    order_id: UUID = msgspec.field(default_factory=uuid4)
    item_name: str
    lines: list[Line] = []
    sizes: list[Size] = []
    note: str | msgspec.UnsetType = msgspec.UNSET


class Checked(msgspec.Struct):
    def __post_init__(self):
        raise AssertionError("a peer ran this")


def user():
    made = User(userId=1, note="n", pets=[Dog(name="a"), Cat(catName="b")], box=Box[int](content=1))
    made.later, made._visits = Later(number=2), 3
    return made


VALUES = [
    user(),
    Special(
        urls={"a": "http://localhost/"}, password="s", path="/a", address="127.0.0.1", at="2020-01-01T00:00:00Z",
        price="1.10", queue=[1], pattern="a+", more=datetime(2020, 1, 1, tzinfo=UTC),
    ),
    Encoded(data=b"dGVh", document='{"a": [1]}'),
    Urls(["http://localhost/"]),
    Recipe(homePage="http://localhost/"),
    Order(item_name="", lines=[Line(Decimal("1.5"))], sizes=[Size.SMALL]),
]  # fmt: skip


def struct(name, /, **fields):
    return {Atom("__struct__"): Atom(name)} | {Atom(field): part for field, part in fields.items()}


def sent(value):
    return CODEC.decode(CODEC.encode(value))


def saved(value):
    return CODEC.decode_stored(CODEC.encode_stored(value))


def opened(old):
    """Stored data without a list of its classes, as the releases wrote it."""
    return CODEC.decode_stored(CODEC.encode(old))


@pytest.mark.parametrize("travel", [sent, saved])
@pytest.mark.parametrize("value", VALUES, ids=lambda value: type(value).__name__)
def test_a_value_arrives_as_it_was_sent(value, travel):
    back = travel(value)
    assert back == value
    assert repr(back) == re.sub(r"TzInfo\((0|UTC)\)", "datetime.timezone.utc", repr(value))  # by version of Pydantic
    assert getattr(back, "model_fields_set", None) == getattr(value, "model_fields_set", None)


def test_the_receiver_validates():
    assert sent(struct("Elixir.Models.User", user_id=1, note=b"of Elixir")).note == "of Elixir"
    for wrong in ({"user_id": "one"}, {"user_id": 1, "unknown": 2}, {}):
        assert type(sent(struct("Elixir.Models.User", **wrong))) is dict


def test_the_log_names_a_refused_field_but_not_its_value(caplog):
    @sendable("Models.Login")
    class Login(BaseModel):
        password: str = Field(min_length=10)

    assert type(sent(struct("Elixir.Models.Login", password="hunter2"))) is dict
    assert "its field 'password' is invalid: String should have at least 10 characters" in caplog.text
    assert "hunter2" not in caplog.text


def test_a_model_that_would_change_is_not_sent():
    @sendable("Models.Price")
    class Price(BaseModel):
        cents: int

        @pydantic.field_validator("cents")
        @classmethod
        def from_euros(cls, euros):
            return euros * 100

    with pytest.raises(EncodeError, match="changes its field 'cents'"):
        saved(Price(cents=1))
    with pytest.raises(EncodeError, match="refuses its field 'cents'"):
        saved(Price.model_construct(cents="many"))


class Stranger(BaseModel):
    pass


@pytest.mark.parametrize("kind", [Stranger, Checked])
def test_a_class_with_code_must_be_registered(kind):
    assert type(sent(struct(f"{__name__}:{kind.__name__}"))) is dict
    with pytest.raises(DecodeError, match="sendable"):
        opened(struct(f"{__name__}:{kind.__name__}"))


def test_the_error_advises_to_register_a_model():
    with pytest.raises(EncodeError, match=r"sendable\('Stranger'\)"):
        sent(Stranger())


@sendable("Models.Plugin")
class Plugin(BaseModel):
    code: list[pydantic.ImportString]


@pydantic.dataclasses.dataclass(config=ConfigDict(defer_build=True))
class Hook:
    code: list[pydantic.ImportString[Any]]


@pytest.mark.parametrize("name", ["Elixir.Models.Plugin", f"{__name__}:Hook"])
def test_a_peer_causes_no_import(name, tmp_path, monkeypatch):
    (tmp_path / "never_imported.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    assert type(sent(struct(name, code=["never_imported"]))) is dict
    assert "never_imported" not in sys.modules


def test_saved_states_outlive_changes_of_their_classes():
    internals = {"__pydantic_fields_set__": {"user_id"}, "__pydantic_extra__": None, "__pydantic_private__": None}
    assert opened(struct("Elixir.Models.User", user_id=1, dropped=2, **internals)).user_id == 1
    assert opened(struct(f"{__name__}:Order", item_name="tea", dropped=2)).item_name == "tea"
    assert type(sent(struct(f"{__name__}:Order", item_name="tea")).order_id) is UUID
    for name, field in (("Elixir.Models.User", "user_id"), (f"{__name__}:Order", "item_name")):
        with pytest.raises(DecodeError, match=f"lacks the field '{field}'"):
            opened(struct(name))
