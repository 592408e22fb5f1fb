"""Messages and saved states of another version of a class."""

import gc
import logging

import pytest

from barrel_p2p import Atom, DecodeError
from barrel_p2p.entities.record.schema import StateCodec, state_type
from barrel_p2p.term import unknown_fields
from barrel_p2p.term.annotations import converter_for
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.keys import term_key
from harness.term.versions import release  # noqa: F401

# ruff: noqa: F811  (the fixture)

CODEC = Codec(exact_empty_str=True)
HEADS = {
    "dataclass": "@dataclass\nclass Cart:\n",
    "frozen": "@dataclass(frozen=True, slots=True)\nclass Cart:\n",
    "struct": "class Cart(msgspec.Struct):\n",
    "model": "import pydantic\n@sendable('Shop.Cart')\nclass Cart(pydantic.BaseModel, extra='forbid'):\n",
}
CART = HEADS["dataclass"]
COUNT, TIER = " count: int = 0\n", " tier: str = 'free'\n"
KEEPER = "class Keeper(GenServer):\n async def init(self, key, saved{} = None): pass\n"


@pytest.fixture(params=HEADS)
def head(request):
    if request.param == "model":
        pytest.importorskip("pydantic")
    return HEADS[request.param]


def start(release, source, data, annotation=""):
    """Open a state as a host does. Return the module, the state, and the function that encodes the next state."""
    shop = release(source + KEEPER.format(annotation))
    codec = StateCodec(CODEC, state_type(shop.Keeper))
    return shop, codec.decode(data), codec.encode


def test_an_old_node_gets_an_object_and_passes_all_fields_on(release, head, caplog):
    caplog.set_level(logging.INFO)
    new = release(head + COUNT + TIER).Cart(count=1, tier="paid")
    data, key = CODEC.encode(new), term_key(new)
    shop = release(head + COUNT)
    carts = [CODEC.decode(data) for _ in range(50)]
    assert carts == [shop.Cart(count=1)] * 50 and len(caplog.records) == 1
    assert term_key(carts[0]) == key
    passed_on, saved, fresh = CODEC.encode(carts), CODEC.encode_stored(carts), CODEC.encode(shop.Cart(count=2))
    shop = release(head + COUNT + TIER)
    assert CODEC.decode(passed_on) == CODEC.decode_stored(saved) == [shop.Cart(count=1, tier="paid")] * 50
    assert CODEC.decode(fresh) == shop.Cart(count=2)


@pytest.mark.slow
def test_unknown_fields_end_with_their_objects(release, head):
    data = CODEC.encode(release(head + COUNT + TIER).Cart())
    release(head + COUNT)
    gc.collect()
    table = unknown_fields._table.unknown
    before = len(table)
    kept = CODEC.decode(data)
    for _ in range(1000):
        CODEC.decode(data)
    assert len(table) <= 2 * before + 3
    gc.collect()
    assert len(table) == before + 1 and unknown_fields.of(kept).fields == {"tier": "free"}


@pytest.mark.slow
@pytest.mark.free_threaded
def test_an_automatic_collection_sweeps_unknown_fields():
    table = unknown_fields._Table()
    table.add(tuple(range(3)), unknown_fields.Unknown({"tier": "free"}, were_stored=False))
    survivors = []
    try:
        while table.held and len(survivors) < 10_000_000:
            survivors.append([])
    finally:
        gc.callbacks.remove(table._collected)
    assert not table.unknown


def test_a_refused_class_is_logged_once(release, caplog):
    data = CODEC.encode(release(CART + COUNT).Cart())
    release(CART + " owner: str\n" + COUNT)
    assert all(type(CODEC.decode(data)) is dict for _ in range(20))
    assert caplog.text.count("stays a dict") == 1


@pytest.mark.parametrize("factory", ["tuple", "uuid.uuid4", "datetime.datetime.now", "Part"])
def test_a_message_takes_the_default_of_a_factory_that_only_makes_a_value(release, factory):
    data = CODEC.encode(release(CART + COUNT).Cart(1))
    before = "import uuid, datetime\n@dataclass\nclass Part:\n tags: list = field(default_factory=list)\n"
    shop = release(before + CART + COUNT + f" new: Any = field(default_factory={factory})")
    assert type(CODEC.decode(data)) is shop.Cart


def test_a_peer_runs_no_factory_of_the_program_through_a_default_object(release):
    data = CODEC.encode(release(CART + COUNT).Cart(1))
    before = "ran = []\n@dataclass\nclass Part:\n tag: Any = field(default_factory=lambda: ran.append(1))\n"
    shop = release(before + CART + COUNT + " new: Any = field(default_factory=Part)")
    assert type(CODEC.decode(data)) is dict and not shop.ran


def test_an_annotation_lets_a_factory_run_and_a_renamed_field_take_its_default(release):
    data = CODEC.encode([release(CART + COUNT + TIER).Cart(1, "paid")])
    shop = release(CART + COUNT + " new: int = field(default_factory=lambda: 7)\n")
    arrived = CODEC.decode(data)
    assert type(arrived[0]) is dict and converter_for(list[shop.Cart | dict])(arrived) is arrived
    carts = converter_for(list[shop.Cart])(arrived)
    assert carts == [shop.Cart(1, 7)] and b"paid" in CODEC.encode(carts)


def test_a_state_gets_the_types_of_its_annotation_and_keeps_its_unknown_fields(release, head):
    size = "class Size(StrEnum):\n BIG = 'big'\n@dataclass(frozen=True)\nclass Line:\n size: Size\n"
    cart = head + " lines: list[Line]\n"
    shop = release(size + TIER + cart)
    data = CODEC.encode_stored(shop.Cart(lines=[shop.Line(shop.Size.BIG, "paid")]))
    shop, state, encode = start(release, size + cart, data, ": Cart | None")
    assert state.lines[0].size is shop.Size.BIG and b"paid" in encode(state)
    assert start(release, size, CODEC.encode_stored("big"), ": Size | None")[1].name == "BIG"


def test_a_renamed_part_stays_a_dict_for_an_init_that_takes_one(release):
    line, cart = "@dataclass\nclass Line:\n {}: int = 0\n", CART + " lines: list[Line]\n"
    shop = release(line.format("count") + cart)
    data = CODEC.encode_stored(shop.Cart([shop.Line(3)]))
    assert start(release, line.format("number") + cart, data, ": Cart | dict")[1].lines[0]["count"] == 3


def test_an_old_host_keeps_a_new_field_in_each_object_that_it_saves(release, head):
    data = CODEC.encode_stored(release(head + COUNT + TIER).Cart(count=1, tier="paid"))
    shop, state, encode = start(release, head + COUNT, data)
    assert b"tier" not in CODEC.encode(state), "a caller of 0.2.0 would get a dict"
    del state
    saves = [encode(shop.Cart(count=count)) for count in (2, 3)]
    encode(None)
    saves.append(encode(shop.Cart(count=4)))
    release(head + COUNT + TIER)
    states = [CODEC.decode_stored(each) for each in saves]
    assert [(each.count, each.tier) for each in states] == [(2, "paid"), (3, "paid"), (4, "free")]


def test_a_new_field_may_hold_classes_that_the_old_version_lacks(release):
    line = "@dataclass\nclass Line:\n item: Any\n"
    source = "class Tier(Enum):\n PAID = 1\n" + line + CART + " lines: list\n extra: Any = None\n"
    shop = release(source)
    extra = {shop.Tier.PAID: [shop.Line({shop.Tier.PAID})]}
    data, unloadable = CODEC.encode_stored([shop.Cart([], extra)]), CODEC.encode_stored(shop.Cart([extra], extra))
    _, state, encode = start(release, line + CART + " lines: list\n", data)
    with pytest.raises(DecodeError, match="shop:Tier"):
        CODEC.decode_stored(unloadable)
    data = encode(state)
    shop = release(source)
    assert CODEC.decode_stored(data) == [shop.Cart([], {shop.Tier.PAID: [shop.Line({shop.Tier.PAID})]})]


def test_a_class_attribute_erases_a_field(release, head):
    data = CODEC.encode_stored(release(head + COUNT + TIER).Cart(tier="paid"))
    shop, state, encode = start(release, head + COUNT + " tier: ClassVar[None] = None\n new: int = 1\n", data)
    assert type(state) is shop.Cart and b"tier" not in encode(state)


@pytest.mark.parametrize("annotation", [": Cart | dict | None", ": 'Cart | dict[str, Any] | None'"])
@pytest.mark.parametrize("encode", [CODEC.encode_stored, CODEC.encode], ids=["today", "0.1.0"])
@pytest.mark.parametrize("default", ["", " = 0"])
def test_init_gets_a_dict_after_a_rename(release, head, annotation, encode, default):
    data = encode(release(head + COUNT).Cart(count=3))
    state = start(release, head + f" number: int{default}\n", data, annotation)[1]
    assert type(state) is dict and state["count"] == 3


@pytest.mark.parametrize("annotation", ["", ": Any", ": Cart | None"])
@pytest.mark.parametrize("default", ["", " = 0"])
def test_a_renamed_field_does_not_open_unless_init_takes_a_dict(release, head, annotation, default):
    data = CODEC.encode_stored(release(head + COUNT).Cart(count=3))
    both_ways = r"lacks the field 'number', and has the unknown field 'count'.*`count = None`.*`Cart \| dict`"
    with pytest.raises(DecodeError, match=both_ways):
        start(release, head + f" number: int{default}\n", data, annotation)


def test_a_rename_inside_a_state(release):
    data = CODEC.encode_stored({"ann": release(CART + COUNT).Cart(3)})
    renamed = CART + " number: int = 0\n"
    assert type(start(release, renamed, data, ": dict[str, Cart | dict]")[1]["ann"]) is dict
    for annotation in ": dict[str, Cart]", ": dict | None", "":
        with pytest.raises(DecodeError, match="unknown field 'count'"):
            start(release, renamed, data, annotation)


@pytest.mark.parametrize("notes", [[], [[b"shop:Cart"]]], ids=["0.1.0", "0.2.0"])
def test_the_rule_holds_for_the_states_of_old_releases(release, notes):
    data = b"".join(map(CODEC.encode, [release(CART + COUNT).Cart(3), *notes]))
    with pytest.raises(DecodeError, match="unknown field 'count'"):
        start(release, CART + TIER, data)
    assert type(start(release, CART + TIER, data, ": Cart | dict")[1]) is dict
    shop, state, _ = start(release, CART + TIER + " count = None\n", data)
    assert state == shop.Cart()


def test_a_field_that_was_dropped_earlier_makes_no_rename_of_a_new_one(release):
    data = CODEC.encode_stored(release(CART + COUNT + TIER).Cart(3))
    _, state, encode = start(release, CART + COUNT, data)
    shop, state, _ = start(release, CART + COUNT + " new: int = 1\n", encode(state))
    assert state == shop.Cart(3)


@pytest.mark.parametrize("kept", [5, [5], [(1, 2)], [(b"\xff", b"")]])
def test_a_damaged_list_of_kept_fields_is_an_error(release, kept):
    data = CODEC.encode(release(CART + COUNT).Cart()) + CODEC.encode([b"shop:Cart"]) + CODEC.encode(kept)
    with pytest.raises(DecodeError, match="damaged"):
        CODEC.decode_stored(data)


@pytest.mark.parametrize(
    "head",
    [
        "@dataclass\nclass Page(Generic[T]):\n items: list[T]\n",
        "class Page(msgspec.Struct, Generic[T]):\n items: list[T]\n",
        "@sendable('shop:Page')\nclass Page(Generic[T]):\n def __init__(self, items): self.items = items\n",
        "import pydantic\n@sendable('shop:Page')\nclass Page(pydantic.BaseModel, Generic[T]):\n items: list[T]\n",
    ],
    ids=["dataclass", "struct", "ordinary", "model"],
)
def test_a_generic_class_travels_under_its_own_name(release, head):
    if "pydantic" in head:
        pytest.importorskip("pydantic")
    shop = release("T = TypeVar('T')\n" + CART + COUNT + head)
    data = CODEC.encode(shop.Page[shop.Cart](items=[shop.Cart(1)]))
    page = CODEC.decode(data)
    assert type(page) is shop.Page and page.items == [shop.Cart(1)]
    release("")
    assert CODEC.decode(data)[Atom("__struct__")] == "shop:Page"
