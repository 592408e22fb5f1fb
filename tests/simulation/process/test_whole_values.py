"""A value arrives whole, or its caller gets an error. Where there is no caller, nothing more is lost than must be."""

from dataclasses import dataclass
from typing import ClassVar

import pytest

from barrel_p2p import (
    Atom,
    EncodeError,
    Entity,
    GenServer,
    Refused,
    cast_method,
    method,
    receive,
    send,
    sendable,
    via,
)
from harness.logs import warnings_of
from harness.stories import story
from harness.term.versions import release as release

POOL = via("pool", "writers")


class Writer(GenServer):
    async def init(self):
        self.rows = []

    async def handle_info(self, rows):
        self.rows += rows

    @method
    async def write(self, rows):
        self.rows.append(rows)
        rows.append("written")

    @method
    async def all(self):
        return self.rows

    @method
    async def each(self):
        for row in self.rows:
            yield row


@story
async def test_the_instance_of_a_pool_shares_nothing_with_its_own_node(world):
    (host,) = await world.cluster(1)

    async def use():
        await Writer.start(name=POOL)
        await host.node.wait_ready()
        writers, batch = Writer.at(POOL), ["tea"]
        await writers.write(batch)
        cast_method(writers.write, batch)
        send(POOL, [batch])
        assert batch == ["tea"]
        batch.clear()
        (await writers.all())[0].clear()
        async for row in writers.each():
            row.clear()
        return await writers.all()

    assert await host.run(use) == [["tea", "written"], ["tea", "written"], ["tea"]]


@dataclass
class Options:
    dry_run: bool = False


@dataclass
class Purge:
    options: Options


class Admin(GenServer):
    @method
    async def purge(self, requests: list[Purge]) -> bool:
        return requests[0].options.dry_run


@story
async def test_a_misspelt_nested_key_refuses_the_call(world):
    (host,) = await world.cluster(1)

    async def use():
        admin = Admin.at(await Admin.start())
        with pytest.raises(Refused, match="in requests, a dict for Purge would lose the key 'dryrun'"):
            await admin.purge([{"options": {"dryrun": True}}])
        return await admin.purge([{"options": {"dry_run": True}}])

    assert await host.run(use) is True


@dataclass
class Customer:
    visits: int = 0
    points = 0


class Loyalty(Entity):
    kind = "loyalty"

    async def init(self, key, state=None):
        self.customer = state or Customer()

    async def handoff(self):
        return self.customer

    @method
    async def visit(self):
        self.customer.visits += 1
        self.customer.points += 10
        with pytest.raises(EncodeError, match="'points'"):
            await self.save(self.customer)
        return self.customer.visits


@pytest.mark.slow
@story
async def test_the_state_of_handoff_is_stored_with_a_warning(world):
    (host,) = await world.cluster(1)

    async def use():
        host.node.entities.register(Loyalty)
        for visits in 1, 2, 3:
            assert await Loyalty.ref("ann", timeout=60).visit() == visits
            await host.node.entities.restart(Loyalty, "ann")

    await host.run(use)
    (warning,) = warnings_of(world, "handoff")
    assert "would lose its attribute 'points'" in warning.text


@sendable("Whole.Offer")
@dataclass(frozen=True)
class Offer:
    day: int
    today: ClassVar[int] = 1

    def __post_init__(self):
        object.__setattr__(self, "day", max(self.day, Offer.today))
        Offer.today += self.day > 1


@story
async def test_a_value_that_a_map_holds_reaches_a_new_node_whatever_its_class_does_by_then(world, monkeypatch):
    first, second = await world.cluster(2)
    offers = await first.run(first.node.maps.open, "offers", persist=True)
    offers["tea"] = Offer(1)
    monkeypatch.setattr(Offer, "today", 2)  # From now on, each run of its code changes an offer.
    with pytest.raises(EncodeError, match="changes its field 'day'"):
        offers["jam"] = Offer(1)
    copy = await second.run(second.node.maps.open, "offers", persist=True)
    await world.until(lambda: "tea" in copy)
    assert type(offers["tea"]) is type(copy["tea"]) is Offer


@story
async def test_a_subscriber_gets_no_reminder_whose_payload_needs_sendable(world, release):
    (host,) = await world.cluster(1)
    shop = release("@dataclass\nclass Price:\n cents: int\n def __init__(self, cents): self.cents = cents")
    name = "shop:Price"

    async def use():
        host.node.reminders.subscribe()
        await host.node.reminders.remind_after("reprice", 1, {Atom("__struct__"): Atom(name), Atom("cents"): 5})
        with pytest.raises(TimeoutError):
            await receive(timeout=30)
        (warning,) = warnings_of(world, "a reminder waits")
        assert f"sendable({name!r})" in warning.text
        sendable(name)(shop.Price)
        return (await receive(timeout=3600))[2]

    assert await host.run(use) == shop.Price(5)
