"""The alerts and the problems that ``docs/how-to/observe.md`` lists can occur."""

import asyncio
import re

from barrel_p2p import Entity, export_observer, method
from barrel_p2p.cli.top_view import View
from barrel_p2p.metrics.instruments import CATALOGUE
from barrel_p2p.metrics.prometheus import name_of
from barrel_p2p.observe import health
from barrel_p2p.observe.crawl import Source, crawl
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

    await asyncio.gather(*(first.run(write, key) for key in range(20)))
    await sees_it_catch_up()
    third.kill()
    await asyncio.gather(*(first.run(write, key) for key in range(20, 40)))
    await sees_it_catch_up()
