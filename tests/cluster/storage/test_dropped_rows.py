"""A record that drops all rows does so once, whichever later record takes its place."""

import asyncio

import pytest

from barrel_p2p.storage.embedded.file import StateFile
from barrel_p2p.storage.embedded.roster.events import Persist
from barrel_p2p.storage.embedded.roster.messages import Record
from barrel_p2p.storage.embedded.versions import version
from barrel_p2p.storage.embedded.wire import Get, Write
from harness.internals import kernel_of

VERSION = version(1, 1, 1)


@pytest.mark.parametrize("turns", [0, 2], ids=["before its transaction", "during its transaction"])
async def test_a_later_record_keeps_the_drop_and_the_writes_after_it(cluster, turns):
    file = StateFile(kernel_of(await cluster.node("alice")), "entities/cart.db", lambda _: None, repr)
    file.persist(Persist(Record(1), 1))
    assert (await file.perform(Write(b"old", VERSION, b"", b"state"))).grants

    file.persist(Persist(Record(1), 2, drops_rows=True))
    replies = []
    file.submit([Write(b"new", VERSION, b"", b"state")], replies.extend)
    for _ in range(turns):
        await asyncio.sleep(0)
    file.persist(Persist(Record(1), 3))

    found = [await file.perform(Get(key)) for key in (b"old", b"new")]
    await file.close()
    assert replies[0].grants
    assert [[row.data for row in reply.rows if row.data] for reply in found] == [[], [b"state"]]
