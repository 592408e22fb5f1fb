"""An object arrives unchanged, or its sender gets an error that says why not."""

import datetime
import io
import ipaddress
import os
import pathlib
import re
import threading
from decimal import Decimal

import freezegun
import pytest

from barrel_p2p import Atom, DecodeError, EncodeError, GenServer, sendable
from barrel_p2p.term import stored
from barrel_p2p.term.codec import Codec
from harness.term.structs import ISO, struct
from harness.term.versions import release as release

CODEC = Codec(exact_empty_str=True)


def sent(value):
    return CODEC.decode(CODEC.encode(value))


def saved(value):
    return CODEC.decode_stored(CODEC.encode_stored(value))


QUOTA = """
@sendable("Shop.Quota")
{head}:
    left: Any
    def __post_init__(self):
        {statement}
"""


HEADS = ["@dataclass\nclass Quota", "@dataclass(slots=True)\nclass Quota", "class Quota(msgspec.Struct)"]
CHANGES = ["self.left = [100]", "self.left = None", "self.left.clear()", "for each in self.left: each.append(1)"]


@pytest.mark.parametrize("travel", [sent, saved])
@pytest.mark.parametrize("head", HEADS)
@pytest.mark.parametrize("statement", CHANGES)
def test_an_object_that_its_class_would_change_is_refused(release, travel, head, statement):
    quota = release(QUOTA.format(head=head, statement=statement)).Quota([])
    quota.left = [["secret"]]
    with pytest.raises(EncodeError, match=r"at \[0\]: this Quota .* changes its field 'left'") as refusal:
        travel([quota])
    assert "secret" not in str(refusal.value)
    assert quota.left == [["secret"]]


@pytest.mark.parametrize("head", HEADS)
def test_an_object_that_its_class_would_refuse_is_refused(release, head):
    quota = release(QUOTA.format(head=head, statement="if self.left: raise ValueError(self.left)")).Quota("")
    quota.left = "secret"
    with pytest.raises(EncodeError, match="raises ValueError") as refusal:
        saved(quota)
    assert "secret" not in str(refusal.value)


@pytest.mark.parametrize("head", HEADS)
@pytest.mark.parametrize("statement", ["self.left = sorted(self.left)", "self.left = self.left or [os.urandom(4)]"])
def test_a_class_may_normalize_and_fill_what_arrives(release, caplog, head, statement):
    shop = release("import os" + QUOTA.format(head=head, statement=statement))
    for quota in shop.Quota([]), shop.Quota([2, 1]):
        assert sent(quota) == saved(quota) == quota
    assert not caplog.messages
    assert sent(struct("Shop.Quota", left=[2, 1] if "sorted" in statement else [])).left not in ([2, 1], [])


@pytest.mark.parametrize("head", HEADS)
def test_one_warning_names_a_field_of_another_writer_that_the_class_changes(release, caplog, head):
    release(QUOTA.format(head=head, statement="self.left = None"))
    sent([struct("Shop.Quota", left=["secret"])] * 2)
    assert caplog.text.count("shop:Quota has changed its field 'left'") == 1
    assert "secret" not in caplog.text


NESTED = """
runs = []

@sendable("Shop.Line")
@dataclass
class Line:
    cents: int
    def __post_init__(self):
        runs.append("line")

@sendable("Shop.Sale")
@dataclass
class Order:
    lines: dict[str, Line]
    has_tax: bool
    def __post_init__(self):
        runs.append("order")
        for line in self.lines.values():
            line.cents += self.has_tax
"""


def test_the_sender_runs_the_code_of_each_object_once_and_on_copies(release):
    shop = release(NESTED)
    order = shop.Order({"tea": shop.Line(100)}, has_tax=False)
    shop.runs.clear()
    CODEC.encode(order)
    assert shop.runs == ["order", "line"]
    order.has_tax = True
    with pytest.raises(EncodeError, match="changes its field 'lines'"):
        CODEC.encode(order)
    assert order.lines["tea"].cents == 100


def test_the_trial_runs_no_dump_and_leaves_an_array_alone(release):
    numpy = pytest.importorskip("numpy")

    class Reader(io.BytesIO):
        pass

    shop = release(QUOTA.format(head=HEADS[0], statement="self.left = [self.left[0], self.left[1].copy()]"))
    sendable("Shop.Reader", dump=lambda reader: {"data": reader.read()}, load=lambda fields: fields["data"])(Reader)
    data, array = sent(shop.Quota([Reader(b"tea"), numpy.arange(3)])).left
    assert (data, list(array)) == (b"tea", [0, 1, 2])

    quota = release(QUOTA.format(head=HEADS[0], statement="self.left *= 2")).Quota(numpy.arange(3))
    with pytest.raises(EncodeError):
        sent(quota)
    assert list(quota.left) == [0, 2, 4]


def test_an_object_with_code_that_holds_itself_is_refused(release):
    quota = release(QUOTA.format(head=HEADS[0], statement="pass")).Quota([])
    quota.left.append(quota)
    with pytest.raises(EncodeError, match="holds itself"):
        Codec(max_depth=12).encode(quota)


WITHOUT_EQUALITY = """
@sendable("Shop.Money")
class Money:
    def __init__(self, cents):
        self.cents = cents

@sendable("Shop.Bill")
@dataclass
class Bill:
    prices: list
    def __post_init__(self):
        self.prices = [Money(min(price.cents, 100)) for price in self.prices]
"""


@pytest.mark.parametrize("travel", [sent, saved])
def test_a_copy_of_an_object_without_equality_is_no_change(release, caplog, travel):
    shop = release(WITHOUT_EQUALITY)
    bill = shop.Bill([shop.Money(1)])
    assert travel(bill).prices[0].cents == 1
    assert "has changed" not in caplog.text

    bill.prices[0].cents = 101
    with pytest.raises(EncodeError, match="changes its field 'prices'"):
        travel(bill)


def test_the_order_within_a_copied_set_is_no_change(release, caplog):
    shop = release(WITHOUT_EQUALITY + "        self.prices = set(self.prices)")
    bill = shop.Bill({shop.Money(cents) for cents in range(50)})
    assert len(sent(bill).prices) == 50
    assert "has changed" not in caplog.text


OWN_INIT = """
@dataclass
class Price:
    cents: int
    def __init__(self, cents):
        self.cents = cents
"""
WITH_PYDANTIC = """
@pydantic.dataclasses.dataclass
class Price:
    cents: pydantic.PositiveInt
    link: pydantic.HttpUrl | None = None
"""
VALIDATOR = """
    @pydantic.field_validator("cents")
    def check(cls, cents):
        return cents
"""


LATE_VALIDATOR = """
@pydantic.dataclasses.dataclass
class Price:
    cents: "Cents"

def check(cents):
    return cents

Cents = Annotated[int, pydantic.AfterValidator(check)]
"""


@pytest.mark.parametrize("source", [OWN_INIT, WITH_PYDANTIC + VALIDATOR, LATE_VALIDATOR])
def test_code_of_an_unregistered_class_never_runs(release, source):
    data = CODEC.encode_stored(release("@dataclass\nclass Price: cents: int").Price(5))
    imports, line = "import pydantic\nfrom typing import Annotated\n", "sendable('shop:Price')"
    shop = release(imports + source)
    held = CODEC.decode(data)
    assert type(held) is dict and data.startswith(CODEC.encode(held))
    with pytest.raises(EncodeError, match=re.escape(line)):
        sent(shop.Price(5))
    for read in lambda: CODEC.decode_stored(data), lambda: stored.copy_held(CODEC, [held]):
        with pytest.raises(DecodeError, match=re.escape(line)):
            read()

    shop = release(f"{imports}@{line}{source}")
    assert CODEC.decode_stored(data) == stored.copy_held(CODEC, held) == shop.Price(5)


def test_a_validator_is_found_that_is_defined_after_the_first_message(release):
    head, tail = LATE_VALIDATOR.split("def check")
    shop = release("import pydantic\nfrom typing import Annotated\n" + head)
    message = {Atom("__struct__"): Atom("shop:Price"), Atom("cents"): 5}
    assert sent(message) == message
    exec("def check" + tail, vars(shop))
    assert shop.Price(5).cents == 5
    assert sent(message) == message


def test_the_checks_of_pydantic_itself_need_no_registration(release, caplog):
    price = release("import pydantic" + WITH_PYDANTIC).Price(5)
    assert sent(price) == price
    assert not caplog.messages


BASKET = """
import attrs
@sendable("Shop.Basket")
@attrs.frozen(slots={slots})
class Basket:
    total: int
"""
NEW_FIELDS = """
    discount: int = attrs.field(default="3", converter=int)
    items: list = attrs.Factory(list)
    tax: int = attrs.Factory(lambda self: self.total // 5, takes_self=True)
    due: int = attrs.field(default=1, converter=attrs.Converter(lambda fee, self: self.total + fee, takes_self=True))
"""


@pytest.mark.parametrize("slots", [True, False])
def test_a_new_field_of_an_attrs_class_takes_its_default(release, slots):
    data = CODEC.encode_stored(release(BASKET.format(slots=slots)).Basket(50))
    shop = release(BASKET.format(slots=slots) + NEW_FIELDS)
    assert CODEC.decode_stored(data) == CODEC.decode(data) == shop.Basket(50)


@pytest.mark.slow
def test_dates_stay_dates_while_the_time_is_frozen():
    clock = {"hour": 1, "minute": 2, "second": 3, "microsecond": (120_000, 3)}
    of_elixir = struct("NaiveDateTime", calendar=ISO, year=2030, month=1, day=1, **clock)
    with freezegun.freeze_time("2030-01-01"):
        dates = [datetime.date.today(), datetime.datetime.now(), datetime.datetime.now(datetime.UTC)]
        assert sent(dates) == dates
        assert sent(struct("Date", day=1, month=1, year=2030, calendar=ISO)) == dates[0]
        assert sent(of_elixir) == datetime.datetime(2030, 1, 1, 1, 2, 3, 120_000)
        assert CODEC.encode(sent(of_elixir)) == CODEC.encode(of_elixir)


@pytest.mark.parametrize(
    ("value", "advice", "follow"),
    [
        (pathlib.Path("a", "b"), "send os.fspath(value)", os.fspath),
        (ipaddress.ip_address("10.0.0.1"), "send str(value)", str),
        (float("nan"), "send None or Decimal(value)", Decimal),
    ],
)
def test_the_advice_of_an_error_works(value, advice, follow):
    with pytest.raises(EncodeError) as refusal:
        sent(value)
    assert str(refusal.value).endswith(advice)
    assert repr(type(value)(sent(follow(value)))) == repr(value)


def test_nobody_is_told_to_edit_a_class_of_python_or_of_the_library():
    with pytest.raises(EncodeError, match="form; send the server's pid or name"):
        sent(GenServer.at("shop"))
    with pytest.raises(EncodeError, match=r"has no Erlang form$"):
        sent(threading.Event())


CART = """
@dataclass
@sendable("Shop.Cart")
class Cart:
    items: list
    def __post_init__(self):
        self.count = len(self.items)
"""


def test_a_class_that_is_registered_before_it_becomes_a_dataclass_keeps_its_struct(release):
    cart = release(CART).Cart([7])
    assert CODEC.encode(cart) == CODEC.encode(struct("Shop.Cart", items=[7], count=1))


def test_such_a_class_loads_as_a_dataclass(release):
    data = CODEC.encode_stored(release(CART).Cart([7]))
    release(CART + "    tags: list = field(default_factory=list)")
    assert vars(CODEC.decode_stored(data)) == {"items": [7], "tags": [], "count": 1}


POST = """
import pydantic
@sendable("Shop.Post")
@pydantic.dataclasses.dataclass
class Post:
    tags: list[str]
"""
ADDS_A_TAG = """
    @pydantic.field_validator("tags")
    def mark(cls, tags):
        return [*tags, "new"]
"""


@pytest.mark.parametrize(("code", "warnings"), [("", 0), (ADDS_A_TAG, 1)])
def test_a_conversion_by_pydantic_itself_is_no_change(release, caplog, code, warnings):
    release(POST + code)
    assert sent(struct("Shop.Post", tags=[b"tea"])).tags[0] == "tea"
    assert len(caplog.messages) == warnings
