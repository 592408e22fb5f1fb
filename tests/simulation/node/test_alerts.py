"""The alerts and the problems that ``docs/how-to/observe.md`` lists can occur."""

import asyncio
import re

import pytest

from barrel_p2p import Entity, export_observer, method
from barrel_p2p.cli.top_view import View
from barrel_p2p.metrics import prometheus_text
from barrel_p2p.metrics.instruments import CATALOGUE
from barrel_p2p.metrics.prometheus import name_of
from barrel_p2p.observe import health
from barrel_p2p.observe.crawl import Source, crawl
from barrel_p2p.storage.embedded.service import EmbeddedStore
from harness.alerts import alerts
from harness.internals import service_of
from harness.paths import ROOT
from harness.stories import story

PAGE = (ROOT / "docs" / "how-to" / "observe.md").read_text()
QUERIES = re.findall(r"`([^`]*barrel_p2p_[^`]*)`", PAGE.partition("Start with these alerts")[2].partition("\n## ")[0])


class Note(Entity):
    kind = "note"

    async def init(self, key, state=None):
        pass

    @method
    async def write(self, text: str) -> None:
        await self.save(text)

    @method
    async def never_called(self) -> None:
        pass


def app(node):
    node.entities.register(Note)
    export_observer(node)


async def write(key):
    await Note.ref(key, timeout=30).write("x" * 1000)


def test_each_alert_names_metrics_and_labels_that_exist():
    labels_of = {}
    for each in CATALOGUE:
        for end in ("_bucket", "_count", "_sum") if each.kind == "histogram" else ("",):
            labels_of[name_of(each) + end] = {"node", *each.attributes, *(["le"] if end == "_bucket" else [])}
    assert len(QUERIES) > 20
    for query in QUERIES:
        labels = re.findall(r'(\w+)!?="', query) + re.findall(r"\w+", " ".join(re.findall(r"by \((.*?)\)", query)))
        for name in re.findall(r"barrel_p2p_\w+", query):
            assert labels_of[name] >= set(labels), query


@story
async def test_the_series_of_an_alert_about_entities_exist_before_the_first_failure(world):
    """Prometheus sees no increase in a series that has just appeared."""
    (host,) = await world.cluster(1, app)
    await host.run(write, "ann")
    page = await host.run(prometheus_text, host.node)
    wanted = []
    for name, patterns in (selector for alert in alerts() for selector in alert.selectors()):
        if name.startswith("barrel_p2p_entit"):
            labels = [f'{label}="{value}"' for label, pattern in patterns.items() for value in pattern.split("|")]
            wanted += [(name, label) for label in labels or [""]]
    for name in ("write", "never_called"):
        wanted += [("barrel_p2p_entity_calls_total", f'method="{name}",outcome="{why}"') for why in ("shed", "dropped")]
    assert [each for each in wanted if not re.search(r"^{}\{{.*{}.*\}} 0$".format(*each), page, re.MULTILINE)] == []


@pytest.mark.slow
@story
async def test_a_new_host_and_a_restarted_one_are_behind_until_they_have_the_states(world):
    first, second = await world.cluster(2, app)
    third = world.host("third")
    for host in (first, second):
        world.link(host, third).bandwidth = 20_000  # so that the copy takes a while

    async def look():
        return await first.run(crawl, Source.within(first.node), 10)

    async def sees_it_catch_up():
        await third.start(app, contact_nodes=[first.name])
        now = await look()
        while ("behind", third.name) not in [(row[0], row[3]) for row in health.problems(now)]:
            assert not third.node.ready
            await asyncio.sleep(0.05)
            now = await look()
        assert re.search(rf"^behind .*note .*{third.name}", View(first.name).frame(now, now, ""), re.MULTILINE)
        await world.until(lambda: third.node.ready)
        await asyncio.sleep(2)
        assert health.problems(await look()) == []

    await asyncio.gather(*(first.run(write, key) for key in range(100)))  # their copy outlasts the search for hosts
    await sees_it_catch_up()
    third.kill()
    await asyncio.gather(*(first.run(write, key) for key in range(100, 200)))
    await sees_it_catch_up()


@pytest.mark.slow
@story
async def test_a_host_is_behind_after_a_partition_until_it_has_caught_up(world):
    first, second, away = await world.cluster(3, app)

    async def signs():
        rows = health.problems(await away.run(crawl, Source.within(away.node), 1))
        lagging = away.node.statistics().metrics["barrel_p2p.entities.replicas.lagging"].value
        return lagging, ("behind", away.name) in [(row[0], row[3]) for row in rows]

    await first.run(write, "ann")
    world.partition([first, second], [away])  # It also interrupts the comparison that follows the first save.
    await asyncio.sleep(25)
    await asyncio.gather(*(first.run(write, key) for key in range(200)))
    for host in (first, second):
        world.link(host, away).bandwidth = 10_000
    world.heal()
    store = service_of(away.node, EmbeddedStore).kinds["note"]
    machine = store.machine
    await world.until(lambda: len(machine.peers.in_step(machine.roster)) == 3)  # An absent voter lags too.
    await world.until(store.repair.is_behind)
    assert await signs() == (1, True)
    await asyncio.sleep(60)
    assert await signs() == (0, False)
    assert len(away.disk.open["entities/note.db"].execute("SELECT id FROM states")) == 201


@story
async def test_one_block_of_eight_seconds_fires_the_alert_for_a_blocked_loop(world):
    ((name, limit),) = re.findall(r"blocked loop \| `increase\((\w+)\[5m\]\)` \| above (\d+) s", PAGE)
    (host,) = await world.cluster(1)

    async def total():
        await asyncio.sleep(150)
        return float(re.findall(rf"{name}\S* (.*)", await host.run(prometheus_text, host.node))[0])

    before = await total()
    host.freeze(8)
    assert before < int(limit) < await total() - before
