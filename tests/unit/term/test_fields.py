"""A dataclass arrives with all its attributes, and with the members of its enums."""

import pickle
from functools import cached_property

import pytest

from barrel_p2p import Atom, EncodeError
from barrel_p2p.term.codec import Codec
from harness.term.versions import release as release

CODEC = Codec(exact_empty_str=True)


def sent(value):
    return CODEC.decode(CODEC.encode(value))


HEADS = {
    "dataclass": "@dataclass\nclass Customer",
    "frozen": "@dataclass(frozen=True)\nclass Customer",
    "registered": "@sendable('Shop.Customer')\n@dataclass\nclass Customer",
    "slot of a base": "class Base: __slots__ = ('points',)\n@dataclass(slots=True)\nclass Customer(Base)",
    "struct": "class Customer(msgspec.Struct, dict=True)",
}


@pytest.mark.parametrize("head", HEADS)
def test_an_attribute_that_is_no_field_is_refused(release, head):
    shop = release(HEADS[head] + ":\n name: str\n age: int")
    whole, more = shop.Customer("ann", 30), shop.Customer("bob", 40)
    (setattr if head == "struct" else object.__setattr__)(more, "points", 500)
    assert sent([whole]) == [whole]
    with pytest.raises(EncodeError, match=r"at \[1\]: this Customer would lose its attribute 'points'"):
        sent([whole, more])


def test_an_attribute_is_found_in_the_place_of_an_unset_field(release):
    customer = release("@dataclass\nclass Customer:\n name: str\n age: int = field(default=0, init=False)").Customer(
        "ann"
    )
    assert sent(customer) == customer
    customer.points = 500
    with pytest.raises(EncodeError, match="'points'"):
        sent(customer)


def test_the_order_of_the_attributes_does_not_matter(release):
    customer = release("@dataclass\nclass Customer:\n name: str\n age: int").Customer("ann", 30)
    data = CODEC.encode(customer)
    del customer.name
    customer.name = "ann"
    assert CODEC.encode(customer) == CODEC.encode(pickle.loads(pickle.dumps(customer))) == data


class Cached:
    """As Django's ``cached_property``, it has only a ``__get__``."""

    def __get__(self, value, kind=None):
        return self if value is None else vars(value).setdefault("total", 7)


@pytest.mark.parametrize("cache", [cached_property(lambda self: 7), Cached()])
def test_a_cached_property_is_no_loss(release, cache):
    shop = release("T = TypeVar('T')\n@dataclass\nclass Base(Generic[T]):\n item: T")
    shop.Cart = type(shop.Base)("Cart", (shop.Base,), {"total": cache, "__module__": "shop"})
    cart, generic = shop.Cart("tea"), shop.Base[str]("tea")
    assert cart.total == 7
    assert sent([cart, generic]) == [cart, generic]


def test_a_dataclass_that_is_an_exception_travels_as_before(release):
    source = "@dataclass\nclass Late(Exception): days: int\n@dataclass\nclass No(Refused): days: int"
    shop = release("from barrel_p2p import Refused\n" + source)
    late, refusal = shop.Late(3), shop.No(3)
    late.add_note("while shipping")
    refusal.reason = "too late"
    assert sent(late) == late and sent(refusal).reason == "too late"


DERIVES = """
@sendable("Shop.Customer")
@dataclass
class Customer:
    name: str
    def {method}:
        {assignment}
        self.initial = self.name[0]
"""


def test_the_code_of_a_class_derives_its_attributes_again(release):
    customer = release(DERIVES.format(method="__post_init__(self)", assignment="")).Customer("ann")
    assert sent(customer).initial == "a"

    customer = release(DERIVES.format(method="__init__(self, name)", assignment="self.name = name")).Customer("ann")
    assert sent(customer).initial == "a"
    customer.points = 500
    with pytest.raises(EncodeError, match="'points'"):
        sent(customer)


ENUMS = """
import enum, typing
from typing import Annotated, Final, Optional
class Status(StrEnum):
    PAID = "paid"
    NONE = ""
class Level(enum.IntEnum):
    HIGH = 1
class Kinds:
    Status = Status
MaybeStatus = Status | None
"""
ORDERS = {
    "dataclass": "@dataclass\nclass Order",
    "keywords": "@dataclass(kw_only=True, frozen=True, slots=True)\nclass Order",
    "named tuple": "@sendable('Shop.Sale')\nclass Order(NamedTuple)",
    "attrs": "import attrs\n@sendable('Shop.Sale')\n@attrs.define\nclass Order",
}
SPELLINGS = [
    *("Status", "Status | None", "None | Status", "Optional[Status]", "typing.Optional['Status']"),
    *("Annotated[Status, 1]", "Final[Status]", "Kinds.Status", "MaybeStatus"),
]


@pytest.mark.parametrize("head", ORDERS)
def test_a_field_arrives_as_the_member_of_its_enum(release, head):
    shop = release(f"{ENUMS}{ORDERS[head]}:\n status: Status\n level: Level")
    members, plain = shop.Order(status=shop.Status.PAID, level=shop.Level.HIGH), shop.Order(status="paid", level=1)
    assert CODEC.encode(members) == CODEC.encode(plain)
    for order in (
        sent(members),
        sent(shop.Order(status=b"paid", level=1)),
        CODEC.decode_stored(CODEC.encode_stored(plain)),
    ):
        assert order.status is shop.Status.PAID and order.level is shop.Level.HIGH
    assert Codec().decode(Codec().encode(shop.Order(status="", level=1))).status is shop.Status.NONE
    for status, level in ("lost", 2), (Atom("paid"), True), ([], 1.0), (b"lost", None):
        order = sent(shop.Order(status=status, level=level))
        assert repr((order.status, order.level)) == repr((status, level))


@pytest.mark.parametrize("quote", [str, repr])
@pytest.mark.parametrize("annotation", SPELLINGS)
def test_each_spelling_of_an_enum_counts(release, annotation, quote):
    shop = release(f"{ENUMS}@dataclass\nclass Order:\n status: {quote(annotation)}")
    assert sent(shop.Order(shop.Status.PAID)).status is shop.Status.PAID


@pytest.mark.parametrize("annotation", ["Status | str", "Any", "Unknown", "runs.append(1) or Status", "any text"])
def test_any_other_annotation_leaves_the_value_plain_and_is_not_evaluated(release, annotation):
    shop = release(f"{ENUMS}runs = []\n@dataclass\nclass Order:\n status: {annotation!r}")
    assert type(sent(shop.Order(shop.Status.PAID)).status) is str
    assert not shop.runs


def test_a_plain_value_of_a_registered_enum_keeps_its_bytes(release):
    shop = release(f"{ENUMS}sendable('Shop.Status')(Status)\n@dataclass\nclass Order:\n status: Status")
    data = CODEC.encode(shop.Order("paid"))
    assert CODEC.encode(CODEC.decode(data)) == data
