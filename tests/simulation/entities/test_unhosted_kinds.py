"""A kind with saved states and no host is a problem, until it has a host again or is retired."""

import asyncio

import pytest

from barrel_p2p import Entity, method
from barrel_p2p.observe import health
from barrel_p2p.observe.crawl import Source, crawl
from harness.logs import warnings_of
from harness.storage.database import Database
from harness.stories import story

pytestmark = pytest.mark.slow

KEEP_S = 200.0


@pytest.fixture(autouse=True)
def short_memory(monkeypatch):
    monkeypatch.setattr("barrel_p2p.entities.hosts.unhosted.KEEP_S", KEEP_S)


class Job(Entity):
    kind = "job"

    async def init(self, key, state=None):
        pass

    @method
    async def submit(self) -> None:
        await self.save("accepted")


class Export(Job):
    kind = "export"


def hosting(*classes, **options):
    return lambda node: [node.entities.register(each, **options) for each in classes]


async def unhosted(host):
    rows = health.problems(await host.run(crawl, Source.within(host.node), 1))
    return {row[1]: row[-1] for row in rows if row[0] == "no host"}


def warnings(world):
    return [line.text for line in warnings_of(world) if "no living host" in line.text]


async def renamed(world, **options):
    (host,) = await world.cluster(1, hosting(Job, Export, **options))
    await host.run(lambda: Job.ref(1).submit())
    await asyncio.sleep(60)
    await host.stop()
    return host


@story
async def test_a_renamed_kind_is_reported_until_it_has_a_host(world):
    host = await renamed(world)
    await host.start(hosting())
    await asyncio.sleep(25)
    assert not await unhosted(host) and not warnings(world)
    await asyncio.sleep(2 * KEEP_S)
    assert list(await unhosted(host)) == ["job"], "the other kind has never saved"
    (line,) = warnings(world)
    assert "'job'" in line
    await host.run(hosting(Job), host.node)
    assert not await unhosted(host)


@story
async def test_a_retired_kind_is_no_problem_once_its_file_is_gone(world):
    host = await renamed(world)
    await host.start(hosting(Export))
    await asyncio.sleep(40)
    assert "move entities/job.db" in (await unhosted(host))["job"]
    assert host.node._kernel.disk.delete("entities/job.db")
    await asyncio.sleep(40)
    assert not await unhosted(host)
    await host.stop()
    await host.start(hosting(Export))
    await asyncio.sleep(60)
    assert not await unhosted(host) and len(warnings(world)) == 1


@story
async def test_a_kind_in_another_store_is_known_by_its_mark(world):
    host = await renamed(world, store=Database())
    await host.start(hosting())
    await asyncio.sleep(40)
    assert "move entities/job.store" in (await unhosted(host))["job"]


@story
async def test_another_member_reports_the_end_of_the_last_host_for_a_while(world):
    gateway, host = await world.cluster(2, hosting())
    await host.run(hosting(Job), host.node)
    await host.run(lambda: Job.ref(1).submit())
    await asyncio.sleep(60)
    assert not await unhosted(gateway)
    await host.stop()
    await asyncio.sleep(45)
    assert list(await unhosted(gateway)) == ["job"] and len(warnings(world)) == 1
    await asyncio.sleep(KEEP_S)
    assert not await unhosted(gateway)
