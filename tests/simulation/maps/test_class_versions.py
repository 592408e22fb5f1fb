"""Reminders and replicated maps hold objects of another version of their class."""

import asyncio
import enum
from dataclasses import dataclass, field
from functools import partial

import pydantic
import pytest

from barrel_p2p import Atom, sendable
from barrel_p2p.term.plain_classes import name_of
from harness.internals import kernel_of
from harness.logs import warnings_of
from harness.stories import story


class Status(enum.StrEnum):
    OPEN = "open"


@dataclass(slots=True, frozen=True)
class Invoice:
    status: Status
    copies: int = field(default_factory=lambda: 1)


def invoice(**fields):
    """What another version of the class writes."""
    return {Atom("__struct__"): Atom(name_of(Invoice))} | {Atom(name): value for name, value in fields.items()}


async def send_invoice(got, key, invoice: Invoice):
    got.append(invoice)


@pytest.mark.parametrize("fields", [{}, {"copies": 1, "fax": "12"}], ids=["gained", "lost"])
@story
async def test_a_payload_is_rebuilt_as_its_annotation_says(world, fields):
    got = []
    host = await world.start("one", lambda node: node.reminders.handle("invoice", partial(send_invoice, got)))
    await host.run(host.node.reminders.remind_after, ("invoice", 1), 5, invoice(status="open", **fields))
    await asyncio.sleep(60)
    assert got == [Invoice(Status.OPEN)] and got[0].status is Status.OPEN


@story
async def test_a_payload_with_a_renamed_field_stays_stored_until_its_handler_takes_a_dict(world):
    got = []

    async def strict(key, invoices: list[Invoice]):
        got.append(invoices)

    async def lenient(key, invoices: list[Invoice | dict]):
        got.append(invoices)

    host = await world.start("one", lambda node: node.reminders.handle("invoice", strict))
    await host.run(host.node.reminders.remind_after, ("invoice", 1), 5, [invoice(status="open", count=500)])
    await asyncio.sleep(30)
    assert not got
    assert warnings_of(world, "annotate the payload as `Invoice | dict`")
    await host.stop()
    await host.start(lambda node: node.reminders.handle("invoice", lenient))
    await world.until(lambda: got)
    assert got == [[invoice(status="open", count=500)]]


@sendable("Versions.Charge")
class Charge(pydantic.BaseModel):
    cents: int = 0


@sendable("Versions.Bill")
class Bill(pydantic.BaseModel):
    charges: list[Charge]


@story
async def test_the_validation_of_a_payload_gives_no_renamed_field_its_default(world):
    got = []
    charge = {Atom("__struct__"): Atom("Elixir.Versions.Charge"), Atom("amount"): 500}
    bill = {Atom("__struct__"): Atom("Elixir.Versions.Bill"), Atom("charges"): [charge]}
    host = await world.start("one", lambda node: node.reminders.handle("bill", lambda key, bill: got.append(bill)))
    await host.run(host.node.reminders.remind_after, ("bill", 1), 1, bill)
    await host.run(host.node.reminders.remind_after, ("bill", 2), 1, Bill(charges=[Charge(cents=7)]))
    await asyncio.sleep(20)
    assert got == [Bill(charges=[Charge(cents=7)])]
    assert warnings_of(world, "annotate the payload as `Charge | dict`")


@story
async def test_a_replica_erases_no_field_that_its_class_lacks(world):
    async def put(host):
        host.node.maps.open("invoices", persist=True)[1] = invoice(status="open", copies=2, fax="the number")

    async def read(host):
        invoices = host.node.maps.open("invoices", persist=True)
        await asyncio.sleep(30)
        assert invoices[1] == Invoice(Status.OPEN, 2)
        return kernel_of(host.node).codec.encode(invoices[1])

    one, two = await world.cluster(2)
    await one.run(put, one)
    await two.run(read, two)
    await one.stop()
    await two.stop()
    two = await world.start("n2")
    assert b"the number" in await two.run(read, two)
