"""What a disk refuses stays pending, and nobody confirms it meanwhile."""

import asyncio

import pytest

from barrel_p2p.storage.embedded.service import EmbeddedStore
from harness.internals import service_of
from harness.stories import story


def known(host):
    return service_of(host.node, EmbeddedStore).known


@pytest.mark.parametrize("end", ["is killed later", "stops at once"])
@story
async def test_small_files_get_what_a_full_disk_has_refused(world, end):
    seed = await world.start("seed")
    await asyncio.sleep(1)
    seed.disk.full = True
    other = await world.start("other", contact_nodes=[seed.name])
    await other.run(other.node.wait_ready)
    await other.run(other.node.reminders.remind_after, "invoice 17", 3600)
    await seed.run(known(seed).note, "cart", [other.name])
    await asyncio.sleep(5)
    seed.disk.full = False
    if end == "stops at once":
        await seed.stop()
    else:
        await asyncio.sleep(2)
        seed.kill()
    files = seed.disk.backup()
    assert b"invoice 17" in files["reminders.db"]
    for name in ("reminders.db", "members.db", "kinds.db"):
        assert other.name.encode() in files[name], name
