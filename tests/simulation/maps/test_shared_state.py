"""What clocks, cancellations, restarts and short-lived nodes must not do to shared state."""

import asyncio
from contextlib import suppress

import pytest

from barrel_p2p import Atom, NotSynced, receive, spawn
from barrel_p2p.membership.owned_map import KEEP_DEAD_MS
from barrel_p2p.replication.hlc import pack
from barrel_p2p.replication.replica import VECTOR_PERIOD_S
from barrel_p2p.replication.service import Replication
from barrel_p2p.testing.world import World
from harness.internals import service_of
from harness.logs import warnings_of
from harness.replication.orders import opener, orders, write_and_flush
from harness.replication.past import new_host, skip_time
from harness.replication.replicas import Tally
from harness.samples import seeds
from harness.stories import story

HOUR_S = 3600

# --- the clocks of expiring maps --------------------------------------------------------------------------------------


def two_lifetimes(node):
    node.maps.open("sessions", ttl_ms=1_800_000)
    node.maps.open("orders", ttl_ms=3000, persist=True)


@story
async def test_a_fast_clock_prolongs_no_key_of_another_map(world):
    right, fast = await world.cluster(2, two_lifetimes)
    fast.jump_clock(40)
    await fast.run(fast.node.maps.open("sessions").update, ann=1)
    await fast.run(fast.node.registry.register, "service")
    await asyncio.sleep(1)
    await right.run(orders(right).update, code=1)
    await right.run(right.node.maps.open("sessions").update, ann=2)
    await asyncio.sleep(4)
    assert "code" not in orders(right) and fast.node.maps.open("sessions")["ann"] == 2


@pytest.mark.parametrize("restarts", [False, True])
@story
async def test_a_corrected_clock_prolongs_no_later_key(world, restarts):
    host, other = await world.cluster(2, two_lifetimes)
    host.jump_clock(5 * HOUR_S)
    await host.run(orders(host).update, early=1)
    await asyncio.sleep(1)
    host.jump_clock(-5 * HOUR_S)
    if restarts:
        host.kill()
        await host.start()
        await asyncio.sleep(5)
    await host.run(orders(host).update, late=1, early=2)
    await asyncio.sleep(1)
    assert dict(orders(other)) == {"early": 2, "late": 1}
    await asyncio.sleep(3)
    assert "late" not in orders(host) and "late" not in orders(other)


@story
async def test_flush_confirms_no_refused_write_after_the_clock_has_gone_back(world):
    holder = await world.start("holder", opener(ttl_ms=60_000, validator=lambda value: value != "bad"))
    writer = await world.start("writer", opener(ttl_ms=60_000), contact_nodes=[holder.name])
    await asyncio.sleep(3)
    writer.jump_clock(HOUR_S)
    assert await write_and_flush(writer, {"first": "good"}) is None
    assert await write_and_flush(writer, {"second": "good"}) is None
    writer.jump_clock(-HOUR_S)
    assert await write_and_flush(writer, {"third": "bad"}) == "refused"


@story
async def test_an_expiring_map_that_is_opened_again_stamps_above_its_earlier_writes(world):
    def write_twice():
        for value in "z", "a":
            host.node.maps.open("orders", ttl_ms=60_000)["key"] = value
            host.node.maps.close("orders")

    other = await world.start("other", opener(ttl_ms=60_000))
    host = await world.start("host", contact_nodes=[other.name])
    await asyncio.sleep(3)
    await host.run(write_twice)
    await asyncio.sleep(5)
    assert orders(other)["key"] == "a"


# --- openings ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("turns", [1, 2, 5])
@story
async def test_an_opening_ends_although_its_caller_is_cancelled(world, turns):
    async def impatient(node):
        opening = asyncio.create_task(node.maps.aopen("orders", persist=True))
        for _ in range(turns):
            await asyncio.sleep(0)
        opening.cancel()
        with suppress(asyncio.CancelledError):
            await opening

    seed = await world.start("seed")
    host = await world.start("host", opener(persist=True), contact_nodes=[seed.name])
    await host.run(orders(host).update, dict.fromkeys(range(700), 1))
    await host.stop()
    await host.start(impatient)
    await world.until(lambda: host.node.ready, within=10)
    assert host.node.maps.names() == ["orders"] and len(orders(host)) == 700


@story
async def test_after_aopen_a_write_that_could_overwrite_blames_the_contacts(world):
    async def program():
        cache = await host.node.maps.aopen("cache")
        with pytest.raises(NotSynced, match=r"contacts .* are down.*A cache can catch") as raised:
            cache.setdefault("key", 1)
        assert "with aopen" not in str(raised.value)

    host = await world.start("host", contact_nodes=[world.host("absent").name])
    await host.run(program)


# --- restarts and short scripts ---------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, for_release=20))
def test_workers_that_restart_on_new_ports_wait_for_no_relay(seed):
    contacts = ["seed@10.9.0.1"]

    def app(node):
        node.maps.open("settings")[str(node.name)] = 1

    async def play(world):
        await world.start(contacts[0], app, contact_nodes=contacts, listen_port=4433)
        workers = await asyncio.gather(*(world.start(f"w{n}@10.9.0.2", app, contact_nodes=contacts) for n in range(6)))
        await asyncio.sleep(3)
        for worker in workers:
            worker.kill()
            worker.port.free_number += 100
        await asyncio.sleep(0.3)
        await asyncio.gather(*(worker.start() for worker in workers))
        await world.until(lambda: all(worker.node.ready for worker in workers), within=5)

    World(seed).play(play)


@story
async def test_a_pull_ends_when_its_relay_cannot_reach_the_source(world):
    puller, relay = await world.cluster(2, opener())
    gone = await world.start("gone", contact_nodes=[relay.name])
    await gone.stop()
    began = world.now
    assert await puller.run(orders(puller)._replica.pull, Atom(gone.name), relay=Atom(relay.name)) == "failed"
    assert world.now - began < 3


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(6, for_release=100))
def test_the_last_write_of_a_script_to_its_own_type_reaches_all_nodes_at_once(seed):
    """A ``Tally`` doesn't tell what is new to it."""

    def script(node):
        node.replicate("visits", Tally()).write(7)

    async def play(world):
        copies = []
        first, *_ = await world.cluster(4, lambda node: copies.append(node.replicate("visits", Tally())))
        await (await world.start("script", script, contact_nodes=[first.name])).stop()
        await asyncio.sleep(2)
        assert [copy.state for copy in copies] == [{7: 1}] * 4

    World(seed).play(play)


# --- past workers -----------------------------------------------------------------------------------------------------


def owned_states(host):
    states = (replica.machine._map for replica in service_of(host.node, Replication)._replicas.values())
    return [state for state in states if state is not None and not state.keeps_past]


def worker_app(node):
    pid = spawn(receive)
    node.registry.register("worker", pid)
    node.groups.join("workers", pid)
    node.maps.open("orders")


@pytest.mark.slow
@story
async def test_the_workers_of_the_last_day_cost_a_client_little(world):
    members = await world.cluster(3, worker_app)
    await asyncio.sleep(5)
    now_ms = members[0].wall_ms()
    for number in range(2000):
        name = Atom(f"worker-{world.rng.randbytes(5).hex()}@10.1.{number % 250}.{number // 250}")
        end_ms = now_ms - number * 86_400_000 // 2000
        for member in members:
            for state in owned_states(member):
                if state.map.writers:
                    state.seen.advance(name, pack(end_ms - 600_000), pack(end_ms))
    await asyncio.sleep(10)
    sizes = []
    world.links.tap = lambda sender, receiver, data: sizes.append(len(data) * ("client" in sender + receiver))
    await world.client(opener(), contact_nodes=[members[0].name])
    await asyncio.sleep(5)
    assert 0 < sum(sizes) <= 300_000


@pytest.mark.slow
@pytest.mark.parametrize("end", ["stop", "kill", "restart"])
@story
async def test_no_entry_of_a_past_worker_returns_after_its_row_has_ended(world, end):
    def shown(host):
        pids = [service.pid for service in host.node.registry.lookup("worker")] + host.node.groups.members("workers")
        return [pid for pid in pids if pid.node == worker.name]

    *members, sleeper = await world.cluster(3)
    worker = await world.start("worker", worker_app, contact_nodes=[members[0].name])
    await asyncio.sleep(5)
    assert len(shown(sleeper)) == 2
    sleeper.freeze(2 * VECTOR_PERIOD_S)
    await (worker.stop() if end == "stop" else asyncio.sleep(0, worker.kill()))
    await asyncio.sleep(30)
    skip_time(world, 2 * KEEP_DEAD_MS / 1000)
    await asyncio.sleep(VECTOR_PERIOD_S)
    assert not any(worker.name in state.seen for member in members for state in owned_states(member))
    members.append(await new_host(world, "newcomer").start(contact_nodes=[members[0].name]))
    if end == "restart":
        await worker.start(lambda node: None)
    for _ in range(2 * int(VECTOR_PERIOD_S)):
        await asyncio.sleep(1)
        assert not any(map(shown, members))
    assert sleeper.name in members[0].node.members() and not shown(sleeper)
    assert not warnings_of(world, "internal error")
