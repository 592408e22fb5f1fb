"""A name for which DNS fails may hide a cluster. A name without records hides none."""

import asyncio
import socket

import pytest

from barrel_p2p import CallError, Entity, method
from barrel_p2p.membership.joining.machine import REMEMBER
from harness.logs import warnings_of
from harness.stories import story

CONTACTS = ["dns:shop@blue", "dns:shop@green"]


class Account(Entity):
    kind = "account"

    async def init(self, key, state=None):
        self.balance = state or 0

    @method
    async def add(self, amount):
        self.balance += amount
        await self.save(self.balance)
        return self.balance


def app(node):
    node.entities.register(Account)


async def add(amount):
    return await Account.ref("ann", timeout=70).add(amount)


@pytest.fixture
def records(monkeypatch):
    """The addresses of each name, or the number of its error."""
    table = {}

    async def resolve(host):
        found = table.get(host, socket.EAI_NONAME)
        if isinstance(found, int):
            raise socket.gaierror(found, "no addresses")
        return found

    monkeypatch.setattr("barrel_p2p.net.discovery.contacts.resolve_host", resolve)
    return table


@pytest.mark.slow
@pytest.mark.parametrize("green", [["10.1.0.2"], ["10.1.0.2", "10.1.0.3"]], ids=["one host", "two hosts"])
@story
async def test_new_hosts_start_no_entity_empty_while_a_lookup_fails(world, records, green):
    old = await world.start("shop@10.1.0.1", app)
    await old.run(add, 100)
    records.update(blue=socket.EAI_AGAIN, green=green)
    new, *_ = [await world.start(f"shop@{address}", app, contact_nodes=CONTACTS) for address in green]

    with pytest.raises(CallError):
        await new.run(add, 0)
    assert any("not ready" in line.text and "dns:shop@blue" in line.text for line in warnings_of(world))

    records["blue"] = ["10.1.0.1"]
    await world.until(lambda: new.node.ready)
    assert await new.run(add, 1) == 101


@pytest.mark.slow
@story
async def test_a_first_node_is_ready_once_dns_says_that_the_other_name_has_no_records(world, records):
    records.update(blue=socket.EAI_AGAIN, green=["10.1.0.2"])
    host = await world.start("shop@10.1.0.2", contact_nodes=CONTACTS)
    await asyncio.sleep(2 * REMEMBER)
    assert not host.node.ready
    del records["blue"]
    await world.until(lambda: host.node.ready)


@pytest.mark.parametrize("contacts", [CONTACTS, CONTACTS[:1]])
@story
async def test_a_first_pod_may_start_before_its_service_has_records(world, records, contacts):
    host = await world.start("shop@10.1.0.1", app, contact_nodes=contacts)
    await asyncio.sleep(3)
    records["blue"] = ["10.1.0.1"]
    await world.until(lambda: host.node.ready, within=15)
    assert await host.run(add, 1) == 1


@story
async def test_a_later_outage_of_dns_does_not_hold_up_a_new_kind(world, records):
    records["green"] = ["10.1.0.2"]
    host = await world.start("shop@10.1.0.2", contact_nodes=CONTACTS)
    await world.until(lambda: host.node.ready)
    records["blue"] = socket.EAI_AGAIN
    await asyncio.sleep(60)
    await host.run(app, host.node)
    assert await host.run(add, 1) == 1
