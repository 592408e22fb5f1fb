"""An error names its first cause, and gives only the advice that fits it."""

import asyncio

import pytest

from barrel_p2p import CallError, Entity, method
from harness.logs import warnings_of
from harness.stories import story


class Job(Entity):
    kind = "job"

    async def init(self, key, state=None):
        pass

    @method(concurrent=True)
    async def work(self, seconds):
        await self.save(seconds)
        await asyncio.sleep(seconds)


def app(node):
    node.entities.register(Job)


async def failure(seconds=0):
    with pytest.raises(CallError) as raised:
        await Job.ref("export", timeout=5).work(seconds)
    return str(raised.value)


@pytest.mark.parametrize("program", [None, app])
@story
async def test_a_refused_node_says_so(world, program):
    (contact,) = await world.cluster(1, app)
    stranger = await world.start("stranger", program, cookie="another", contact_nodes=[contact.name])
    for _ in range(4):
        text = await stranger.run(failure)
        assert "cookie" in text and "forget-host" not in text and "register" not in text


@story
async def test_the_advice_about_a_quorum_needs_a_missing_quorum(world):
    host, caller = await world.cluster(2)
    assert "of its quorum" not in await caller.run(failure)
    await host.run(host.node.entities.register, Job, quorum=3)
    assert "of its quorum" in await host.run(failure)
    await asyncio.sleep(20)
    assert "only 1 of the 3 hosts" in await caller.run(failure)


@story
async def test_a_stop_names_the_entity_that_holds_it_up(world):
    (host,) = await world.cluster(1, app)
    await host.run(failure, 30)
    stopping = asyncio.ensure_future(host.stop())
    await asyncio.sleep(5)
    assert [line for line in warnings_of(world) if "held up" in line.text and "export" in line.text]
    await stopping


@pytest.mark.slow
@story
async def test_clients_that_have_each_other_find_a_restarted_contact(world):
    (contact,) = await world.cluster(1)
    clients = [await world.client(contact_nodes=[contact.name]) for _ in range(2)]
    for away_s in (3, 10, 40):
        await asyncio.sleep(5)
        await contact.stop()
        await asyncio.sleep(away_s)
        await contact.start()
        await world.until(lambda: all(contact.name in each.node.members() for each in clients), within=2.5)


@pytest.mark.slow
@story
async def test_no_error_advises_to_forget_a_host_that_answers(world):
    first, *others = await world.cluster(3, app)
    await first.run(lambda: Job.ref("export", timeout=30).work(0))
    await asyncio.sleep(10)
    for host in others:
        host.kill()
    await asyncio.sleep(30)
    assert "forget-host" in await first.run(failure)
    for host in others:
        await host.start(lambda node: None)
    await asyncio.sleep(30)
    text = await first.run(failure)
    assert "has to register" in text and "forget-host" not in text
