"""A class attribute with the name of an option is that option, and an error that follows from it names it."""

import pytest

from barrel_p2p import CallError, ConfigError, Entity, method
from harness.storage.database import Database
from harness.stories import story


class Vote(Entity):
    kind = "vote"

    async def init(self, key, state=None):
        pass

    @method
    async def rules(self):
        return self.always, self.quorum, self.store  # The use of a name changes nothing.

    @method
    async def keep(self):
        await self.save("yes")


def vote_with(**attributes):
    return type("Poll", (Vote,), attributes)


@story
async def test_an_attribute_counts_although_a_method_uses_its_name(world):
    host = await world.start("alone", lambda node: node.entities.register(vote_with(always=("main",))))
    await world.until(lambda: host.node.entities.running(Vote) == ["main"])


@story
async def test_a_method_or_a_property_is_no_option_and_an_argument_wins(world):
    poll = vote_with(store=lambda self: None, copies=property(lambda self: 0), quorum=5)
    host = await world.start("alone", lambda node: node.entities.register(poll, quorum=None))
    await host.run(Vote.ref(1, timeout=30).keep)


@pytest.mark.parametrize(
    "attributes",
    [
        {"store": {}},
        {"store": "postgresql://a:b@c@d/e"},
        {"store": Database(), "on_partition": "serve"},
        {"quorum": 0.5},
        {"always": True},
        {"always": ("x" * 10_000,)},
        {"idle_timeout": "never"},
    ],
    ids=lambda attributes: " ".join(attributes),
)
@story
async def test_a_wrong_attribute_is_named_at_the_start(world, attributes):
    host = await world.start("alone")
    with pytest.raises(ConfigError) as error:
        await host.run(host.node.entities.register, vote_with(**attributes))
    assert all(f"Poll.{name}" in str(error.value) for name in attributes)


@pytest.mark.slow
@story
async def test_a_caller_on_any_node_hears_where_the_quorum_comes_from(world):
    nodes = host, _ = await world.cluster(2)
    await host.run(host.node.entities.register, vote_with(quorum=5))
    await world.until(lambda: nodes[1].node.entities.owner(Vote, 1), 60)
    for node in nodes:
        with pytest.raises(CallError, match=r"of the 5 hosts of its quorum.*Poll\.quorum"):
            await node.run(Vote.ref(1, timeout=5).keep)


@story
async def test_a_caller_hears_where_a_failing_store_comes_from(world):
    store = Database()
    store.is_cut = True
    host = await world.start("alone", lambda node: node.entities.register(vote_with(store=store)))
    with pytest.raises(CallError, match=r"Poll\.store"):
        await host.run(Vote.ref(1, timeout=30).keep)
