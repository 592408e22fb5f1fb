"""A document in the place of a key or an id is refused before anything hashes or copies it."""

import pytest

from barrel_p2p import Entity, method
from barrel_p2p.entities import keys
from harness.stories import story

DOCUMENTS = ["x" * 100_000, b"x" * 100_000, ("page", "x" * 100_000), dict.fromkeys(range(10_000))]


class Job(Entity):
    kind = "job"

    @method
    async def look(self):
        pass

    @method(atomic=True)
    async def submit(self):
        pass


@story
async def test_the_size_is_checked_first(world, monkeypatch):
    host = await world.start("host", lambda node: node.entities.register(Job))
    hashed, term_key = [], keys.term_key
    monkeypatch.setattr(keys, "term_key", lambda term: hashed.append(term) or term_key(term))
    uses = [
        lambda document: Job.ref(document).look(),
        lambda document: Job.ref(document).submit(),
        lambda document: Job.ref(1, request_id=document).submit(),
        lambda document: host.node.entities.state(Job, document),
    ]
    for document in DOCUMENTS:
        for use in uses:
            with pytest.raises(ValueError, match="at most 4096 bytes"):
                await host.run(use, document)
        assert document not in hashed
