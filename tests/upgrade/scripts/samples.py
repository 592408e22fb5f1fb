"""Keys and values as users have them. Every release can import this module."""

from __future__ import annotations

import dataclasses
import enum
import zlib
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from random import Random

from barrel_p2p import Atom, BitString, Export, ImproperList

KEYS = [
    "customer:ann@example.org",
    "Größe des Warenkorbs",
    "заказ № 17",
    "注文/2026/十二月 🍵",
    "https://shop.example.org/search?" + "q=green+tea&" * 200,
    b"\x00\xff\xfe a key that is no text",
    bytes(range(256)),
    Atom("default_currency"),
    Atom("Elixir.Shop.Überweisung"),
    0,
    1,
    1.0,
    True,
    None,
    255,
    256,
    -40,
    2**31,
    2**70 + 3,
    19.99,
    (),
    ("cart", 42),
    (Atom("session"), ("eu-west", 3), b"\x9a\x01", -0.5),
    ["warehouse", 7, Atom("shelf")],
    [104, 105],
    {"region": "eu", "tier": 2},
    *(f"order-{number:08}" for number in range(100_000, 100_022)),
]

VALUES = [
    30,
    -(2**200),
    0.1,
    None,
    False,
    "in stock",
    "Ein Kännchen 緑茶, пожалуйста. " * 300,
    Atom("shipped"),
    b"",
    Random(1).randbytes(40_000),
    [],
    list(range(256)),
    [number / 7 for number in range(1000)],
    tuple(range(300)),
    {"cents": 1999, "tags": ["ripe", Atom("organic")], "size": (0.5, "kg"), 7: {"nested": [None, b"\x00"]}},
    [{"role": "user", "text": f"What became of order {number}?"} for number in range(200)],
    BitString(b"\xab\xe0", 3),
    ImproperList([1, 2], Atom("tail")),
    Export(Atom("lists"), Atom("reverse"), 1),
]

#: Nearly the limit of a value in a map, and of an entity's state.
LARGE = Random(2).randbytes(900_000)


class Delivery(enum.Enum):
    PARCEL = 1


@dataclasses.dataclass(frozen=True)
class Order:
    item: str
    price: Decimal
    delivery: Delivery


#: The first build of 0.1.0 can't send or store these.
OBJECTS = [
    Order("sencha", Decimal("12.50"), Delivery.PARCEL),
    datetime(2026, 3, 29, 1, 30, 0, 250, tzinfo=UTC),
    {"from": date(2026, 1, 31), "for": timedelta(days=14, seconds=5)},
    {3, 5, 8},
]

EVERYTHING = [LARGE, *VALUES, *OBJECTS]


def describe(value) -> str:
    """A short text that is equal for equal values of the same types. ``==`` takes 1 for 1.0, and an atom for a text."""
    text = repr(value) if not isinstance(value, bytes) else f"bytes {value.hex()}"
    return text if len(text) <= 80 else f"{text[:60]}...{zlib.crc32(text.encode()):08x}"
