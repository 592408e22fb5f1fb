"""The payloads. Each is a list of similar items, and is the same in every run."""

import enum
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from random import Random
from typing import Any, Final, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import numpy
import pydantic

from barrel_p2p import sendable

DIMENSIONS: Final = 1536  # of a common embedding
WORDS: Final = ("tea", "green", "kettle", "of", "the", "café", "porcelain", "warm")


class Status(enum.StrEnum):
    OPEN = "open"
    PAID = "paid"


@dataclass
class Order:
    id: UUID
    at: datetime
    price: Decimal
    status: Status
    item: str
    count: int
    note: str | None


@dataclass
class Chunk:
    text: str
    vector: list[float]


@dataclass
class Line:
    item: str
    count: int
    weight: float


@dataclass
class Cart:
    number: int
    lines: list[Line]


class Turn(TypedDict):
    role: str
    content: str
    tokens: int


def as_struct(kind: type) -> type:
    return msgspec.defstruct(f"{kind.__name__}Struct", list(kind.__annotations__.items()), module=__name__)


def as_model(kind: type) -> type:
    name = f"{kind.__name__}Model"
    return sendable(name)(pydantic.create_model(name, __module__=__name__, **kind.__annotations__))


OrderStruct, OrderModel = as_struct(Order), as_model(Order)
ChunkStruct, ChunkModel = as_struct(Chunk), as_model(Chunk)


def words(rng: Random, count: int) -> str:
    return " ".join(rng.choices(WORDS, k=count))


def moment(rng: Random) -> datetime:
    return datetime(2026, 1, 1, tzinfo=UTC) + timedelta(days=200 * rng.random())


def local_moment(rng: Random) -> datetime:
    return moment(rng).astimezone(ZoneInfo("Europe/Berlin"))


def order(kind: type, rng: Random) -> Any:
    return kind(
        id=UUID(int=rng.getrandbits(128)),
        at=moment(rng),
        price=Decimal(rng.randrange(100_000)).scaleb(-2),
        status=rng.choice(list(Status)),
        item=words(rng, 2),
        count=rng.randrange(1000),
        note=rng.choice([None, None, words(rng, 5)]),
    )


def chunk(kind: type, rng: Random) -> Any:
    return kind(text=words(rng, 50), vector=[rng.random() for _ in range(DIMENSIONS)])


def line(rng: Random) -> Line:
    return Line(words(rng, 2), rng.randrange(1000), rng.random())


def cart(rng: Random) -> Cart:
    return Cart(rng.randrange(1000), [line(rng) for _ in range(4)])


def turn(rng: Random) -> Turn:
    return Turn(role="user", content=words(rng, 20), tokens=rng.randrange(1000))


def document(rng: Random) -> dict[str, Any]:
    user = {"id": rng.getrandbits(40), "screen_name": words(rng, 1), "verified": rng.random() < 0.5, "location": None}
    tags = [{"name": words(rng, 1), "at": [rng.randrange(1000), 9]}]
    return {"id": rng.randrange(1000), "text": words(rng, 12), "user": user, "score": rng.random(), "tags": tags}


def array(rng: Random) -> numpy.ndarray:
    return numpy.random.default_rng(rng.getrandbits(32)).random((100, DIMENSIONS), "float32")


@dataclass(frozen=True)
class Payload:
    item_type: Any
    count: int
    make_item: Callable[[Random], Any]

    def items(self, scale: float) -> list[Any]:
        rng = Random(1)
        return [self.make_item(rng) for _ in range(max(1, round(self.count * scale)))]


PAYLOADS: Final = {
    "documents": Payload(dict[str, Any], 1000, document),
    "TypedDicts": Payload(Turn, 1000, turn),
    "flat dataclasses": Payload(Line, 1000, line),
    "nested dataclasses": Payload(Cart, 200, cart),
    "order": Payload(Order, 1, partial(order, Order)),
    "orders as dataclasses": Payload(Order, 1000, partial(order, Order)),
    "orders as Structs": Payload(OrderStruct, 1000, partial(order, OrderStruct)),
    "orders as pydantic models": Payload(OrderModel, 1000, partial(order, OrderModel)),
    "vectors in dataclasses": Payload(Chunk, 32, partial(chunk, Chunk)),
    "vectors in Structs": Payload(ChunkStruct, 32, partial(chunk, ChunkStruct)),
    "vectors in pydantic models": Payload(ChunkModel, 32, partial(chunk, ChunkModel)),
    "datetimes with a zone": Payload(datetime, 1000, local_moment),
    "text of 500 kB": Payload(str, 1, partial(words, count=90_000)),
    "array of 600 kB": Payload(numpy.ndarray, 1, array),
}
