"""Refusals, keyword arguments, decorators and types in calls of an entity, on the caller's node and on another one."""

import asyncio
import enum
import functools
import threading
from collections import defaultdict, namedtuple
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest

from barrel_p2p import NOREPLY, Atom, CallError, Entity, GenServer, Refused, call, cast, entity, method
from harness.internals import kernel_of, runtime_of
from harness.logs import warnings_of
from harness.stories import story

both = pytest.mark.parametrize("place", ["same node", "other node"])


async def caller_of(world, place, *classes):
    """The host that makes the calls."""
    host, other = await world.cluster(2)
    for each in classes:
        await host.run(host.node.entities.register, each)
    return host if place == "same node" else other


class Status(enum.StrEnum):
    PAID = "paid"


# --- refusals ---------------------------------------------------------------------------------------------------------


class Declined(Refused):
    def __init__(self, missing):
        super().__init__(f"{missing} are missing")
        self.missing = missing
        self.lock = threading.Lock()


@dataclass
class Frozen(Refused):
    since: int


class Audited(Exception):
    def __init__(self, user, action):
        super().__init__(user, action)


class Denied(Refused, Audited, PermissionError):
    def __init__(self, user):
        self.reason = self.user = user


class Account(Entity):
    kind = "account"

    @method
    async def delete(self, user: str):
        raise Denied(user)

    @method
    async def charge(self, amount: int):
        raise Declined(amount)

    @method(concurrent=True)
    async def charge_slowly(self, amount: int):
        raise Declined(amount)

    @method
    async def statement(self, amount: int):
        yield "first"
        raise Declined(amount)

    @method
    async def close(self):
        raise Frozen(7)

    async def handle_call(self, request, from_):
        self.reply(from_, Declined(request))
        return NOREPLY


@both
@story
async def test_a_subclass_of_refused_arrives_as_that_class(world, place):
    caller = await caller_of(world, place, Account)
    account, name = Account.ref("ann", timeout=60), entity("account", "ann")

    async def read():
        return [line async for line in account.statement(5)]

    async def request():
        return await GenServer.send_request(await name.whereis(runtime_of(caller.node)), ("charge", 5))

    calls = [lambda: account.charge(5), lambda: account.charge(amount=5), lambda: account.charge_slowly(5)]
    for each in (*calls, read, request, lambda: call(name, 5)):
        with pytest.raises(Declined, match="5 are missing") as refusal:
            await caller.run(each)
        assert refusal.value.missing == 5 and refusal.value.call is not None and not hasattr(refusal.value, "lock")
    with pytest.raises(Frozen) as refusal:
        await caller.run(account.close)
    assert refusal.value.since == 7
    assert not warnings_of(world)


@both
@story
async def test_a_refusal_may_have_further_base_classes(world, place):
    caller = await caller_of(world, place, Account)
    with pytest.raises(Denied, match="bob") as refusal:
        await caller.run(Account.ref("ann", timeout=60).delete, "bob")
    assert refusal.value.user == "bob"


@both
@story
async def test_a_subclass_of_refused_in_an_rpc(world, place):
    def charge():
        raise Declined(5)

    host, other = await world.cluster(2, lambda node: node.export(charge, module="bank", name="charge"))
    caller = host if place == "same node" else other
    with pytest.raises(Declined, match="5 are missing"):
        await caller.run(caller.node.rpc, host.name, "bank", "charge", [])


@story
async def test_a_node_that_knows_no_classes_of_refusals_gets_a_plain_one(world):
    caller = await caller_of(world, "other node", Account)
    host = next(each for each in world.hosts.values() if each is not caller)
    await caller.run(caller.node.connect, host.name)
    kernel_of(host.node).connections.up(Atom(caller.name)).is_python = False
    with pytest.raises(Refused, match="5 are missing") as refusal:
        await caller.run(Account.ref("ann", timeout=60).charge, 5)
    assert type(refusal.value) is Refused


# --- keyword arguments ------------------------------------------------------------------------------------------------


class OldInvoice(Entity):
    kind = "invoice"

    @method
    async def charge(self, amount: int, tip: int = 0): ...

    @method
    async def lines(self, amount: int, tip: int = 0):
        yield

    @method
    async def waive(self, amount: int, tip: int = 0): ...

    @method
    async def unmarked(self, amount: int, tip: int = 0): ...


class Invoice(Entity):
    kind = "invoice"

    @method
    async def charge(self, amount: int, discount: int = 0, tip: int = 0):
        return amount, discount, tip

    @method
    async def lines(self, amount: int, discount: int = 0, tip: int = 0):
        yield amount, discount, tip

    @method
    async def waive(self, amount: int, discount: int = 0): ...

    async def handle_call(self, request, from_):
        return request


@both
@story
async def test_a_keyword_argument_arrives_under_its_name(world, place):
    caller = await caller_of(world, place, Invoice)
    old = OldInvoice.ref(17, timeout=60)
    assert await caller.run(old.charge, 100, 15) == (100, 15, 0)
    assert await caller.run(old.charge, 100, tip=15) == (100, 0, 15)
    assert await caller.run(old.charge, tip=15, amount=100) == (100, 0, 15)
    assert await caller.run(lambda: anext(old.lines(100, tip=15))) == (100, 0, 15)
    with pytest.raises(Refused, match="unexpected keyword argument 'tip'"):
        await caller.run(old.waive, 100, tip=15)
    assert await caller.run(old.unmarked, tip=15, amount=100) == ("unmarked", 100, 15)


# --- decorators -------------------------------------------------------------------------------------------------------


def adds_first(function):
    @functools.wraps(function)
    async def wrapper(self, *arguments, **keywords):
        return await function(self, {"connection": 1}, *arguments, **keywords)

    return wrapper


def adds_keyword(function):
    @functools.wraps(function)
    async def wrapper(*arguments, **keywords):
        assert asyncio.iscoroutinefunction(function)
        return await function(*arguments, user="ann", **keywords)

    return wrapper


def takes_token(function):
    @functools.wraps(function)
    async def wrapper(self, token, *arguments, retries=0, **keywords):
        return token, retries, await function(self, *arguments, **keywords)

    return wrapper


def takes_no_keywords(function):
    @functools.wraps(function)
    async def wrapper(*arguments):
        return await function(*arguments)

    return wrapper


@asynccontextmanager
async def transaction():
    yield


class Cart(Entity):
    kind = "cart"

    @method
    @adds_first
    async def add(self, connection: dict, status: Status, note: str = "none"):
        return f"{connection} {status!r} {note}"

    @adds_keyword
    @method
    @transaction()
    async def pay(self, amount: int, user: str):
        return amount, user

    @method
    @takes_token
    async def drop(self, first: int = 0, second: int = 0):
        return first, second

    @method
    @takes_no_keywords
    async def count(self, first: int, second: int = 0):
        return first, second


@both
@story
async def test_decorators_may_add_and_take_arguments(world, place):
    caller = await caller_of(world, place, Cart)
    cart = Cart.ref("ann", timeout=60)
    for _ in range(2):
        assert await caller.run(cart.add, Status.PAID) == "{'connection': 1} <Status.PAID: 'paid'> none"
        assert await caller.run(cart.add, Status.PAID, "paid") == "{'connection': 1} <Status.PAID: 'paid'> paid"
        assert await caller.run(cart.add, note="n", status=Status.PAID) == "{'connection': 1} <Status.PAID: 'paid'> n"
        assert await caller.run(cart.pay, 5) == await caller.run(cart.pay, amount=5) == (5, "ann")
        assert await caller.run(cart.drop, "key", 1, 2) == ("key", 0, (1, 2))
        assert await caller.run(cart.drop, "key", second=2, retries=3) == ("key", 3, (0, 2))
        assert await caller.run(cart.count, second=2, first=1) == (1, 2)
    pid = await caller.run(entity("cart", "ann").whereis, runtime_of(caller.node))
    for wrong in (cart.add, lambda: cart.add(5), lambda: cart.pay("5"), cart.drop, lambda: cart.count(1, third=3)):
        with pytest.raises(Refused, match="wrong arguments for Cart"):
            await caller.run(wrong)
    assert await caller.run(Cart.at(pid).count, 1) == (1, 0), "the same process"
    assert await Cart().add("unchecked") == "{'connection': 1} 'unchecked' none"


def audited(function):
    @functools.wraps(function)
    async def wrapper(self, *arguments, **keywords):
        return function.__code__.co_name, arguments[0], await function.__get__(self)(*arguments, **keywords)

    return wrapper


def names_status(function):
    @functools.wraps(function)
    async def wrapper(self, status):
        return status.name, await function(self, status)

    return wrapper


def never_fails(function):
    @functools.wraps(function)
    async def wrapper(*arguments, **keywords):
        try:
            return await function(*arguments, **keywords)
        except Exception:
            return "failed"

    return wrapper


class Ledger(Entity):
    kind = "ledger"

    @method
    @audited
    async def book(self, amount: int):
        return 100 // amount

    @method(concurrent=True)
    @names_status
    async def mark(self, status: Status):
        return "marked"

    @method
    @never_fails
    async def share(self, parts: int):
        return 100 // parts


@pytest.mark.slow
@both
@story
async def test_a_decorator_may_look_at_the_arguments_that_it_passes_on(world, place):
    caller = await caller_of(world, place, Ledger)
    ledger = Ledger.ref("ann", timeout=60)
    assert await caller.run(ledger.book, 5) == await caller.run(ledger.book, amount=5) == ("book", 5, 20)
    assert await caller.run(ledger.mark, Status.PAID) == ("PAID", "marked")
    assert await caller.run(ledger.share, 0) == "failed"
    pid = await caller.run(entity("ledger", "ann").whereis, runtime_of(caller.node))
    for wrong in (ledger.book, lambda: ledger.mark("lost"), lambda: ledger.share("two")):
        with pytest.raises(Refused, match="wrong arguments for Ledger"):
            await caller.run(wrong)
    with pytest.raises(CallError, match="ended before it answered: ZeroDivisionError"):  # the method's own fault
        await caller.run(Ledger.at(pid).book, 0)


# --- values -----------------------------------------------------------------------------------------------------------


class Shelf(Entity):
    kind = "shelf"

    async def init(self, key: tuple[Status, list], state: list[Status] | None = None):
        self.things = state or []

    @method
    async def put(self, *things: Status, **named: Status) -> list[Status]:
        self.things += [*things, *named.values()]
        await self.save(self.things)
        return self.things

    @method
    async def show(self) -> str:
        return f"{self.key} {self.things}"

    @method
    async def echo(self, thing):
        return thing

    async def handle_cast(self, request):
        self.things.append(request)


@both
@story
async def test_keys_states_and_further_arguments_get_their_types(world, place):
    caller = await caller_of(world, place, Shelf)
    key = (Status.PAID, [])
    shelf, paid = Shelf.ref(key, timeout=60), repr(Status.PAID)
    assert repr(await caller.run(shelf.put, Status.PAID, other=Status.PAID)) == f"[{paid}, {paid}]"
    key[1].append("changed by the caller")
    shelf = Shelf.ref((Status.PAID, []), timeout=60)
    for _ in range(2):
        assert await caller.run(shelf.show) == f"({paid}, []) [{paid}, {paid}]"
        await caller.run(GenServer.stop, entity("shelf", (Status.PAID, [])))


@both
@story
async def test_a_cast_that_waits_for_its_entity_keeps_its_value(world, place):
    caller = await caller_of(world, place, Shelf)

    async def change_after_cast():
        things = ["sent"]
        cast(entity("shelf", (Status.PAID, [])), things)
        things.append("changed")
        return await Shelf.ref((Status.PAID, []), timeout=60).show()

    assert await caller.run(change_after_cast) == f"({Status.PAID!r}, []) [['sent']]"


@story
async def test_a_value_that_cannot_be_sent_passes_on_one_node_with_one_warning(world):
    caller = await caller_of(world, "same node", Shelf)
    for key in range(3):
        lock = threading.Lock()
        assert await caller.run(Shelf.ref((Status.PAID, [key]), timeout=60).echo, lock) is lock
    (warning,) = [line.text for line in warnings_of(world)]
    assert "'shelf'" in warning and "lock has no Erlang form" in warning


@story
async def test_a_plain_server_shares_values_with_its_node(world):
    class Plain(GenServer):
        @method
        async def echo(self, things: list[Status]) -> list[Status]:
            return things

    async def echo(things):
        return await Plain.at(await Plain.start()).echo(things)

    (host,), things = await world.cluster(1), [Status.PAID]
    assert await host.run(echo, things) is things


@story
async def test_a_mixin_keeps_its_names_and_a_decorator_finds_its_function(world):
    def labelled(function):
        labels = {function: "label"}

        @functools.wraps(function)
        async def wrapper(self):
            return labels[function], *await function(self)

        return wrapper

    class Diary:
        request_id = 7

        async def cancel_reminder(self, name):
            return name

    class Doctor(Entity, Diary):
        kind = "doctor"

        @method
        @labelled
        async def names(self):
            return self.request_id, await self.cancel_reminder("own")

    caller = await caller_of(world, "same node", Doctor)
    assert await caller.run(Doctor.ref(1, caller.node).names) == ("label", 7, "own")


@story
async def test_a_copy_on_one_node_keeps_named_tuples_and_defaultdicts(world):
    class Echo(Entity):
        kind = "echo"

        async def handle_call(self, request, from_):
            return self.key.x, request

    point = namedtuple("point", "x y")
    sent = defaultdict(list, {point(1, 2): [point(3, [])]})
    caller = await caller_of(world, "same node", Echo)
    x, got = await caller.run(call, entity("echo", point(5, 6)), sent)
    ((key, (part,)),) = got.items()
    assert (x, key.x, part.x, got["new"]) == (5, 1, 3, [])
    assert part.y is not sent[key][0].y and "new" not in sent
