"""An object travels with the fields that its class has now, under their names, and without what it only caches."""

import enum
from collections import namedtuple
from dataclasses import make_dataclass
from functools import cached_property

import attrs
import msgspec
import pydantic
import pytest

from barrel_p2p import Atom, EncodeError, sendable
from barrel_p2p.term import values
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.keys import term_key
from harness.term.versions import release as release

pytestmark = pytest.mark.usefixtures("release")

CODEC = Codec(exact_empty_str=True)
CONSTANTS = ["undefined", "nil", "true", "false"]


def arrivals(value, codec=CODEC):
    """A value after each way that it can take."""
    compact = codec.with_compact_payloads()
    return [
        codec.decode(codec.encode(value)),
        codec.decode_stored(codec.encode_stored(value)),
        compact.decode_payload(compact.encode_payload((bytes(2000), value))[0])[1],
    ]


@pytest.mark.parametrize("none_atom", ["undefined", "nil"])
def test_a_name_is_read_as_text_whatever_its_atom_means(none_atom):
    kinds = [
        make_dataclass("Data", [*CONSTANTS, "name"]),
        msgspec.defstruct("Struct", [*CONSTANTS, "name"]),
        namedtuple("Tuple", [*CONSTANTS, "name"]),
        attrs.make_class("Attrs", [*CONSTANTS, "name"]),
        pydantic.create_model("Model", name=type(None), **dict.fromkeys(CONSTANTS, int)),
    ]
    sent = [sendable(f"Names.{kind.__name__}")(kind)(undefined=1, nil=2, true=3, false=4, name=None) for kind in kinds]
    sent += sendable("Names.Enum")(enum.Enum("Enum", CONSTANTS))
    assert arrivals(sent, Codec(exact_empty_str=True, none_atom=none_atom)) == [sent] * 3


@pytest.mark.parametrize("slots", [False, True])
@pytest.mark.parametrize("cache_hash", [False, True])
def test_the_caches_of_attrs_do_not_travel(slots, cache_hash):
    computed = []

    @attrs.frozen(slots=slots)
    class Base:
        @cached_property
        def upper(self):
            computed.append(self.name)
            return self.name.upper()

    @sendable("Caches.Article")
    @attrs.frozen(slots=slots, cache_hash=cache_hash)
    class Article(Base):
        name: str

    fresh, used = Article("tea"), Article("tea")
    stock = {used: used.upper}
    assert CODEC.encode(fresh) == CODEC.encode(used)
    assert term_key(fresh) == term_key(used)
    assert computed == ["tea"]
    former = values.outgoing(fresh, True) | {Atom("upper"): "TEA"}
    if cache_hash:
        assert former["_attrs_cached_hash"] is None  # 0.8.0 can't hash an object without it
        former["_attrs_cached_hash"] = 7
    for arrived in (*arrivals(used), CODEC.decode(CODEC.encode(former))):
        assert stock[arrived] == arrived.upper


def test_an_attrs_object_without_a_required_field_opens_with_one_warning(release, caplog):
    source = "import attrs\n@sendable('Invoice')\n@attrs.define\nclass Invoice:\n    total: int\n"
    saved = CODEC.encode_stored([release(source).Invoice(5)] * 2)
    release(source + "    currency: str\n    lazy: int = attrs.field(init=False)")
    assert [each.total for each in CODEC.decode_stored(saved)] == [5, 5]
    [warning] = caplog.messages
    assert "shop:Invoice lacks the field 'currency'" in warning


@pytest.mark.slow
@pytest.mark.parametrize(
    "head",
    [
        "@dataclass\nclass Order:",
        "@sendable('Order')\n@dataclass\nclass Order:",
        "@sendable('Order')\nclass Order(BaseModel):",
        "@sendable('Order')\nclass Order(BaseModel, extra='allow'):",
        "class Order(BaseModel):",
    ],
)
def test_a_class_that_autoreload_has_changed_sends_its_new_field(release, head):
    from IPython.extensions.autoreload import update_class

    source = f"from pydantic import BaseModel\n{head}\n    item: str\n    %s\n"
    source += "@sendable('Cart')\nclass Cart(BaseModel):\n    order: Order"
    shop = release(source % "")
    former = shop.Order
    arrivals(former(item="tea"))
    exec(source % "count: int = 1", vars(shop))
    update_class(former, shop.Order)
    for kind in (shop.Order, former):
        order = kind(item="tea", count=12)
        assert values.outgoing(order, True)["count"] == 12
        assert [each.count for each in arrivals(order)] == [12] * 3


def test_a_rebuilt_model_validates_by_its_new_rules():
    model = sendable("Rebuilt")(pydantic.create_model("Rebuilt", name=str))
    value = model(name="TEA")
    data = CODEC.encode(value)
    assert CODEC.decode(data) == value
    model.model_config["str_to_lower"] = True
    model.model_rebuild(force=True)
    assert CODEC.decode(data).name == "tea"
    with pytest.raises(EncodeError, match="changes its field 'name'"):
        CODEC.encode(value)
