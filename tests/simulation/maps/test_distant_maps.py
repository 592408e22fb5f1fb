"""Maps and the registry mean the same between any two members, and keep few connections."""

import asyncio
from statistics import median

import pytest
from hypothesis import given
from hypothesis import strategies as st

from barrel_p2p import Atom, GenServer, NoProc, NotConnected, call, receive, spawn, stop, via
from barrel_p2p.copies.holders import partners
from barrel_p2p.membership.relays import Relays
from harness.logs import warnings_of
from harness.stories import story

LARGE = dict.fromkeys(range(3000), "x" * 100)


def far_apart(hosts, count):
    """Hosts of which no two are connected."""
    chosen = []
    for host in reversed(hosts):
        if not any(other.name in host.node.nodes() for other in chosen):
            chosen.append(host)
    assert len(chosen) >= count
    return chosen[:count]


async def opened(host, entries=(), name="stock", **options):
    shared = await host.run(host.node.maps.open, name, **options)
    await host.run(shared.aupdate, entries)
    return shared


@pytest.mark.slow
@given(st.sets(st.integers(0, 999), min_size=1, max_size=30))
def test_the_partners_of_all_holders_form_one_tree(numbers):
    nodes = [Atom(f"web-{number}@10.0.0.1") for number in numbers]
    edges = {node: partners(node, [other for other in nodes if other != node]) for node in nodes}
    assert all(len(others) <= 3 and all(node in edges[other] for other in others) for node, others in edges.items())
    reached = nodes[:1]
    for node in reached:
        reached += [other for other in edges[node] if other not in reached]
    assert len(reached) == len(nodes)


@pytest.mark.slow
@pytest.mark.large
@story
async def test_distant_copies_converge_within_seconds_and_then_hold_no_connection(world):
    hosts = await world.cluster(30, dist_gc_sweep_period_ms=5000, dist_gc_min_age_ms=10_000)
    await asyncio.sleep(10)
    holders = far_apart(hosts, 5)
    for number, host in enumerate(holders):  # each gets a key on its disk that no other has seen
        await opened(host, {number: "old"}, persist=True)
        await asyncio.sleep(0.5)
        await host.run(host.node.maps.close, "stock")
    maps = []
    for count, host in enumerate(holders, 1):
        maps.append(await opened(host, persist=True))
        await world.until(lambda count=count: all(len(copy) == count for copy in maps), within=5)

    holders[0].unplug()
    await holders[0].run(maps[0].update, {1: "earlier", "away": True})
    await asyncio.sleep(15)
    await holders[1].run(lambda: (maps[1].update({1: "later"}), maps[1].discard(2)))
    holders[0].plug_in()
    await world.until(lambda: all(len(host.node.members()) == 30 for host in holders))
    expected = {0: "old", 1: "later", 3: "old", 4: "old", "away": True}
    await world.until(lambda: all(copy == expected for copy in maps), within=5)

    def extra_connections():
        pairs = [(host, other.name) for host in holders for other in holders if other.name in host.node.nodes()]
        return {(host.name, peer) for host, peer in pairs if peer not in host.node.active_view()}

    await asyncio.sleep(70)
    for _ in range(8):  # A connection for a map would last ten seconds. The overlay's own visits are shorter.
        before = extra_connections()
        await asyncio.sleep(5)
        assert not before & extra_connections()


@pytest.mark.costly
@pytest.mark.slow
@story
async def test_synced_gathers_the_copies_of_all_members_without_dialling_them(world):
    hosts = await world.cluster(30)
    for number, host in enumerate(hosts):
        await opened(host, {number: "old"}, persist=True)
        await host.run(host.node.maps.close, "stock")
        await asyncio.sleep(0.5)
    await asyncio.sleep(2)
    maps = await asyncio.gather(*(opened(host, persist=True) for host in hosts))
    await asyncio.sleep(0.1)

    async def count(copy):
        await copy.synced()
        return len(copy)

    assert await asyncio.gather(*(host.run(count, copy) for host, copy in zip(hosts, maps, strict=True))) == [30] * 30
    assert median(len(host.node.nodes()) for host in hosts) <= 8


@pytest.mark.slow
@story
async def test_a_node_is_ready_when_the_maps_of_its_start_have_caught_up(world):
    (old,) = await world.cluster(1)
    await opened(old, LARGE)
    old.port.slow_ms = 300
    new = await world.start("new", lambda node: node.maps.open("stock"), contact_nodes=[old.name])
    await world.until(lambda: new.node.ready)
    assert len(await opened(new)) == len(LARGE)
    await opened(new, name="later")
    assert new.node.ready


@pytest.mark.slow
@story
async def test_the_wait_for_a_map_is_bounded_and_logged(world, monkeypatch):
    monkeypatch.setattr(Relays, "choose", lambda *_: None)  # as among Erlang neighbours
    contact, holder = await world.cluster(2)
    await opened(holder, {"apples": 3})
    world.cut(holder, world.host("new"))
    new = await world.start("new", lambda node: node.maps.open("stock"), contact_nodes=[contact.name])
    await asyncio.sleep(30)
    assert not new.node.ready
    await world.until(lambda: new.node.ready, within=40)
    assert "has not caught up" in warnings_of(world, "map stock")[-1].text


@pytest.mark.slow
@pytest.mark.parametrize("is_graceful", [True, False])
@story
async def test_synced_ends_with_its_source_and_a_graceful_stop_finishes_the_copy(world, is_graceful):
    old, new = await world.cluster(2)
    await opened(old, LARGE, persist=True)
    await old.restart()
    await opened(old, persist=True)
    await asyncio.sleep(20)
    old.port.slow_ms = 300
    copy = await opened(new)
    waiting = new.run(copy.synced)
    await world.until(lambda: copy)
    await old.stop() if is_graceful else old.kill()
    await asyncio.wait_for(waiting, 20)
    assert (len(copy) == len(LARGE)) == is_graceful == (not warnings_of(world, "map stock"))


@story
async def test_synced_raises_if_the_cluster_refuses_the_node(world):
    (old,) = await world.cluster(1, cookie="right")
    new = await world.start("new", cookie="wrong", contact_nodes=[old.name])
    with pytest.raises(NotConnected, match="cookie"):
        await asyncio.wait_for(new.run((await opened(new)).synced), 20)


@pytest.mark.slow
@story
async def test_a_script_delivers_its_writes_to_a_distant_holder_or_says_that_it_could_not(world):
    contact, *_, holder = await world.cluster(10, active_size=3)
    copy = await opened(holder, {"gone": 1})
    await asyncio.sleep(1)

    def write(node):
        node.maps.open("stock").update(LARGE)
        node.maps.open("stock").discard("gone")

    script = await world.start("script", write, contact_nodes=[contact.name])
    await script.stop()
    assert copy == LARGE and not warnings_of(world, "map stock")
    script.unplug()
    await (await script.start()).stop()
    assert len(warnings_of(world, "map stock")) == 1 and "has not joined" in warnings_of(world, "map stock")[0].text
    script.plug_in()
    await holder.run(holder.node.maps.close, "stock")
    await (await script.start()).stop()
    assert "no other node has it open" in warnings_of(world, "map stock")[1].text


@pytest.mark.slow
@story
async def test_what_a_process_writes_as_its_node_stops_is_delivered(world):
    alice, bob = await world.cluster(2)
    mine, theirs = await opened(alice), await opened(bob)

    async def worker():
        try:
            await receive()
        finally:
            mine.update(LARGE)

    await alice.run(spawn, worker)
    await asyncio.sleep(1)
    world.link(alice, bob).bandwidth = 1_000_000
    await alice.stop()
    assert theirs == LARGE


@pytest.mark.slow
@story
async def test_scripts_that_join_and_stop_together_lose_no_write(world):
    contact, *_, holder = await world.cluster(6, active_size=3)
    copy = await opened(holder)

    async def script(key):
        host = await world.start(f"script{key}", contact_nodes=[contact.name], active_size=3)
        await opened(host, {key: True})
        await host.stop()

    for key in range(0, 12, 2):
        await asyncio.sleep(2)
        await asyncio.gather(script(key), script(key + 1))
    await world.until(lambda: len(copy) == 12, within=5)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["closed", "cut off"])
@story
async def test_synced_warns_if_the_only_source_is_cut_off_but_not_if_it_closes(world, fault):
    old, new = await world.cluster(2)
    await opened(old, LARGE)
    await asyncio.sleep(5)
    old.port.slow_ms = 300
    if fault == "cut off":
        new.unplug()
    copy = await opened(new)
    if fault == "closed":
        await world.until(lambda: copy)
        await old.run(old.node.maps.close, "stock")
    await new.run(copy.synced)
    if fault == "closed":  # It finishes the copy that it is sending.
        assert copy == LARGE and not warnings_of(world, "map stock")
    else:
        assert len(copy) < len(LARGE) and "out of reach" in warnings_of(world, "map stock")[-1].text


@pytest.mark.slow
@pytest.mark.parametrize("delay_s", [0, 1, 5, 20])
@pytest.mark.parametrize("end", ["kill", "power_off"])
@story
async def test_a_new_copy_gets_the_entries_of_a_client_when_the_last_member_with_them_has_died(world, end, delay_s):
    contact, new, old = await world.cluster(3)
    await opened(old, {"apples": 3})
    client = await world.client(contact_nodes=[contact.name])
    await client.run((await opened(client)).synced)
    await asyncio.sleep(5)
    getattr(old, end)()
    await asyncio.sleep(delay_s)
    copy = await opened(new)
    await new.run(copy.synced)
    assert copy == {"apples": 3}


@story
async def test_a_map_that_is_closed_before_the_join_warns_if_nobody_takes_its_writes(world):
    (contact,) = await world.cluster(1)
    script = await world.start("script", contact_nodes=[contact.name])
    await opened(script, {"apples": 3})
    await script.run(script.node.maps.close, "stock")
    await asyncio.sleep(2)
    assert "no other node has it open" in warnings_of(world, "map stock")[0].text


class Game(GenServer):
    async def handle_call(self, request, from_):
        return "welcome"


@pytest.mark.costly
@pytest.mark.slow
@story
async def test_a_distant_node_finds_a_service_of_any_name_at_once_and_hears_of_its_end(world):
    hosts = await world.cluster(30)
    await asyncio.sleep(10)
    owner, caller = far_apart(hosts, 2)

    async def visit(name):
        caller.node.registry.subscribe(name)
        assert await call(via("registry", name), "enter") == "welcome"
        assert (await receive(timeout=5))[1] == ("service_registered", name, owner.name)
        await stop(via("registry", name))
        assert (await receive(timeout=5))[1] == ("service_down", name, owner.name, "normal")
        with pytest.raises(NoProc):
            await call(via("registry", name), "enter")

    for name in ("game", ["room", 7], {"room": [7]}, (Atom("room"), [1.5]), 1, True):
        await owner.run(lambda name=name: Game.start(name=via("registry", name)))
        await caller.run(visit, name)
    await owner.run(lambda: Game.start(name=via("registry", "last")))
    await world.until(lambda: caller.node.registry.lookup("last"), within=2)
    owner.power_off()
    await world.until(lambda: not any(host.node.registry.lookup("last") for host in hosts if host.running), within=12)


@story
async def test_the_registry_shares_no_name_and_no_metadata_with_the_program(world):
    hosts = await world.cluster(2)
    name, meta = ["db"], {"shards": [1, 2]}
    await hosts[0].run(hosts[0].node.registry.register, name, await hosts[0].run(Game.start), meta)
    name.clear()
    meta["shards"].clear()
    await asyncio.sleep(1)
    for host in hosts:
        registry = host.node.registry
        found = [*registry.lookup(["db"]), registry.lookup_local(["db"]), await host.run(registry.whereis, ["db"])]
        for service in filter(None, found):
            service.name.clear()
            service.meta["shards"].clear()
        assert [(s.name, s.meta) for s in registry.lookup(["db"])] == [(["db"], {"shards": [1, 2]})]
