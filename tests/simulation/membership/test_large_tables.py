"""The entries of a node end with its run, however many there are, and the cluster forgets them in time."""

import asyncio

import pytest

from barrel_p2p import receive, self_pid, spawn
from barrel_p2p.membership import owned_map
from barrel_p2p.registry.service import RegistryService
from harness.costs import work_of
from harness.internals import service_of
from harness.stories import story

NAMES = [f"user:{number}" for number in range(14)]


@pytest.fixture(autouse=True)
def small_slices(monkeypatch):
    """A few names then take several slices, and are more than a node may overrule."""
    monkeypatch.setattr(owned_map, "REVIEWED_AT_ONCE", 4)
    monkeypatch.setattr(owned_map, "MAX_OVERRULED", 4)


async def take_part(node, name):
    node.registry.register(name)
    node.groups.join(name)
    node.election.lead(name, quorum=None)
    await node.global_.register_name(name, self_pid())
    while True:
        await receive()


async def fill_tables(host, names=NAMES):
    await host.run(lambda: [spawn(take_part, host.node, name) for name in names])
    await asyncio.sleep(10)


def shown(host):
    """How many of the names each table shows."""
    node = host.node
    finders = (node.registry.lookup, node.groups.members, node.election.leader, node.global_.whereis_name)
    return [sum(bool(find(name)) for name in NAMES) for find in finders]


def stored(host):
    return len(service_of(host.node, RegistryService).state.entries)


async def listen(node, events, name=None, pattern=None):
    node.registry.subscribe(name, pattern=pattern)
    node.groups.monitor_scope()
    while True:
        events.append(await receive())


def kinds(events):
    return sorted(event[1][0] if len(event) == 2 else event[1] for event in events)


@pytest.mark.slow
@pytest.mark.parametrize(("down_s", "expected"), [(0, "service_unregistered"), (20, "service_down")])
@story
async def test_no_node_shows_or_announces_the_entries_of_a_former_run(world, down_s, expected):
    *others, owner = await world.cluster(7)  # some of them are no neighbours
    await fill_tables(owner)
    events = {host: [] for host in others}
    for host in others:
        assert await host.run(shown, host) == [len(NAMES)] * 4
        host.run(listen, host.node, events[host])
    await asyncio.sleep(1)

    owner.kill()
    await asyncio.sleep(down_s)
    await owner.start()
    await asyncio.sleep(3)
    for host in others:
        assert await host.run(shown, host) == [0] * 4
        assert kinds(events[host]) == ["leave"] * len(NAMES) + [expected] * len(NAMES)
        assert stored(host) == 0


@pytest.mark.slow
@story
async def test_the_entries_of_a_node_that_was_cut_off_come_back(world):
    alice, _, owner = await world.cluster(3)
    await fill_tables(owner)
    owner.unplug()
    await asyncio.sleep(20)
    assert await alice.run(shown, alice) == [0] * 4
    owner.plug_in()
    await asyncio.sleep(60)
    assert await alice.run(shown, alice) == [len(NAMES)] * 4


@pytest.mark.slow
@pytest.mark.parametrize("is_client", [False, True])
@story
async def test_a_newcomer_drops_the_entries_of_a_dead_node_with_the_others(world, is_client, monkeypatch):
    monkeypatch.setattr(owned_map, "KEEP_DEAD_MS", 400_000)
    alice = await world.start("alice")
    contacts = {"contact_nodes": (alice.name,)}
    owner = await (world.client(**contacts) if is_client else world.start("owner", **contacts))
    await owner.run(lambda: [owner.node.registry.register(name, spawn(receive)) for name in NAMES])
    await asyncio.sleep(450)  # The age of the entries doesn't count.
    owner.kill()
    await asyncio.sleep(200)
    newcomer = await world.start("newcomer", **contacts)
    await asyncio.sleep(190)
    assert stored(alice) == stored(newcomer) == len(NAMES)
    await asyncio.sleep(70)
    assert stored(alice) == stored(newcomer) == 0


@story
async def test_an_event_costs_only_its_own_subscribers(world):
    (host,) = await world.cluster(1)
    registry = host.node.registry
    events = []

    def cost_of_an_event(name):
        pid = spawn(receive)
        return work_of(lambda: registry.register(name, pid)).calls

    def subscribe_to(names):
        for name in names:
            spawn(listen, host.node, events, name)
            spawn(listen, host.node, events, None, "^room:")

    await host.run(subscribe_to, NAMES[:2])
    await asyncio.sleep(1)
    among_few = await host.run(cost_of_an_event, NAMES[0])
    await host.run(subscribe_to, NAMES[2:])
    await asyncio.sleep(1)
    assert await host.run(cost_of_an_event, NAMES[1]) <= among_few
    await asyncio.sleep(1)
    assert [name for _, (_, name, _) in events] == NAMES[:2]


@story
async def test_a_subscription_ends_with_its_process(world):
    (host,) = await world.cluster(1)
    await host.run(host.node.registry.subscribe, "never registered")
    await host.run(host.node.registry.subscribe, pattern="never")
    await asyncio.sleep(1)
    assert not service_of(host.node, RegistryService).subscribers
