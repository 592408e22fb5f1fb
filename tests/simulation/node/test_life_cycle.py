"""The rules around the table of effects: what joins a client, how long a cast waits, and who hears of a lost write."""

import asyncio

import pytest

from barrel_p2p import FlushError, NotConnected, NotSynced, cast, receive, spawn, via
from barrel_p2p.copies.service import DRAIN_S
from barrel_p2p.membership.joining.on_demand import LATE_JOIN_S
from guarantees.lifetime.effects import POOL, Recorder
from harness.logs import warnings_of
from harness.replication.orders import opener, orders, write_and_flush
from harness.stories import story

# --- the join of a client ---------------------------------------------------------------------------------------------


@story
async def test_a_message_to_a_named_node_joins_nothing(world):
    (member,) = await world.cluster(1)
    notes = []
    pid = await member.run(Recorder.start, notes, name="notes")
    client = await world.client()
    await client.run(cast, ("notes", member.name), "by name")
    await client.run(cast, pid, "by pid")
    await asyncio.sleep(5)
    assert notes == ["by name", "by pid"]
    assert not client.node.active_view()


@story
async def test_a_client_in_no_cluster_gets_no_empty_map(world):
    client = await world.client()
    with pytest.raises(NotConnected, match="join"):
        await client.run(client.node.maps.aopen, "orders")
    with pytest.raises(NotConnected, match="join"):
        await client.run(lambda: orders(client).synced())


@story
async def test_a_client_that_has_only_connected_reads_the_map_of_its_cluster(world):
    (member,) = await world.cluster(1, lambda node: node.maps.open("orders").update(tea=3))
    client = await world.client()
    await client.run(client.node.connect, member.name)
    assert await client.run(client.node.maps.aopen, "orders") == {"tea": 3}


# --- casts ------------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@story
async def test_each_cast_to_a_pool_that_has_just_started_arrives(world):
    server, *senders = await world.cluster(10)
    notes = []
    await server.run(Recorder.start, notes, name=POOL)
    await asyncio.gather(*(sender.run(cast, POOL, sender.name) for sender in senders))
    await world.until(lambda: len(notes) == len(senders), within=1)


@story
async def test_casts_to_an_absent_service_hold_up_neither_their_sender_nor_its_stop(world):
    sender, _ = await world.cluster(2, send_hard_limit=1 << 24, max_message=1 << 20, send_high_water=1 << 20)
    await world.until(lambda: sender.node.ready)
    began = world.now

    async def send_frames():
        for _ in range(40):
            cast(via("pool", "preview"), bytes(500_000))
            await asyncio.sleep(0)

    await sender.run(send_frames)
    await sender.stop()
    assert world.now - began < 1
    counts = [int(line.text.split("stop: ")[1].split(",")[0]) for line in warnings_of(world, "has dropped casts")]
    assert sum(counts) == 40
    assert sender.loss is None


# --- the writes of a client -------------------------------------------------------------------------------------------


async def client_and_member(world):
    (member,) = await world.cluster(1, opener(persist=True))
    client = await world.client(contact_nodes=[member.name])
    await client.run(client.node.maps.aopen, "orders")
    return client, member


@story
async def test_the_end_of_a_client_waits_for_no_confirmed_write(world):
    client, member = await client_and_member(world)
    await client.run(lambda: orders(client).update(tea=3))
    await asyncio.sleep(3)
    member.freeze(100)
    began = world.now
    await client.stop()
    assert client.loss is None
    assert world.now - began < 1


@pytest.mark.slow
@pytest.mark.parametrize("returns", [False, True])
@story
async def test_an_ending_client_waits_for_the_restart_of_its_last_member(world, returns):
    """After ``open``, the first comparison finds the copies equal. Only the member's receipt is missing then."""
    (member,) = await world.cluster(1, opener())
    client = await world.client(contact_nodes=[member.name])
    await client.run(lambda: orders(client).update(tea=3))
    await asyncio.sleep(0.5)
    member.kill()
    began = world.now
    stopping = asyncio.create_task(client.stop())
    if returns:
        await asyncio.sleep(8)
        await member.restart()
    await stopping
    assert world.now - began < LATE_JOIN_S + DRAIN_S + 1
    assert isinstance(client.loss, FlushError) != returns
    assert not returns or orders(member)["tea"] == 3


@pytest.mark.parametrize("lifetime", [0, 200])
@story
async def test_a_client_hears_of_a_full_disk_however_long_it_lives(world, lifetime):
    client, member = await client_and_member(world)
    member.fill_disk(1000)
    await client.run(lambda: orders(client).update(tea=3))
    await asyncio.sleep(lifetime)
    await client.stop()
    assert client.loss.reason == "refused"


@pytest.mark.parametrize("writes_again", [False, True])
@story
async def test_the_end_of_a_client_repeats_no_error_of_a_flush(world, writes_again):
    client, member = await client_and_member(world)
    member.fill_disk(1000)
    assert await write_and_flush(client, {"tea": 3}) == "refused"
    if writes_again:
        await client.run(lambda: orders(client).update(jam=1))
    await client.stop()
    assert (client.loss is not None) == writes_again


# --- the writes of a member -------------------------------------------------------------------------------------------


@pytest.mark.slow
@story
async def test_a_newcomer_that_stops_at_once_takes_no_holder_for_dead(world):
    """Its service delays its stop by a round trip. The leases have just arrived then, and show one after the other."""
    members = await world.cluster(5, lambda node: node.maps.open(node.name))
    await asyncio.sleep(10)  # Fresh entries show without a lease.

    def program(node):
        node.registry.register("job", spawn(receive))
        for member in members:
            node.maps.open(member.name)[str(node.name)] = "done"

    for number in range(4):
        job = await world.start(f"job{number}", program, contact_nodes=[members[0].name])
        await job.stop()
    assert [len(member.node.maps.open(member.name)) for member in members] == [4] * 5
    assert not warnings_of(world, "may lack")


@pytest.mark.parametrize("has_living_holder", [False, True])
@story
async def test_a_stop_beside_a_dead_holder_and_a_frozen_neighbour_waits_for_neither(world, has_living_holder):
    writer, living, dead, frozen = await world.cluster(4)
    for host in [writer, dead] + [living] * has_living_holder:
        await host.run(orders, host)
    await asyncio.sleep(2)
    dead.kill()
    await world.until(lambda: dead.name not in writer.node.members())
    frozen.freeze(100)
    await writer.run(lambda: orders(writer).update(tea=3))
    began = world.now
    await writer.stop()
    assert world.now - began < 1
    assert bool(warnings_of(world, "may lack")) != has_living_holder


@pytest.mark.parametrize("joins", [False, True])
@story
async def test_a_removal_before_the_join_is_a_write_although_it_leaves_the_copy_empty(world, joins):
    """The removal is later than the value of the cluster, and so replaces it."""
    (member,) = await world.cluster(1, lambda node: node.maps.open("orders").update(tea=1))
    await asyncio.sleep(1)  # more than the clocks differ
    job = world.host("job")
    world.cut(job, member)
    await job.start(lambda node: node.maps.open("orders").update(tea=3), contact_nodes=[member.name])
    await job.run(orders(job).discard, "tea")
    if joins:
        world.heal()
        await world.until(lambda: job.node.ready)
    await job.stop()
    assert ("tea" not in orders(member)) == joins
    assert isinstance(job.loss, NotConnected) != joins


# --- a lone member ----------------------------------------------------------------------------------------------------


@story
async def test_a_lone_member_confirms_what_survives_a_power_failure(world):
    host = await world.start("lone", opener(persist=True))
    assert await write_and_flush(host, {"tea": 3}) is None
    host.power_off()
    await host.start()
    assert orders(host) == {"tea": 3}


@pytest.mark.parametrize("other", ["is a contact", "is present", "is remembered"])
@story
async def test_a_member_that_knows_of_another_one_does_not_confirm_alone(world, other):
    absent = world.host("absent")
    host = await world.start("seed", opener(persist=True), contact_nodes=[absent.name] * (other == "is a contact"))
    if other != "is a contact":
        await absent.start(contact_nodes=[host.name])
        await asyncio.sleep(5)
    if other == "is remembered":
        absent.kill()
        await world.until(lambda: absent.name not in host.node.members())
    assert await write_and_flush(host, {"tea": 3}) in ("no_holder", "timeout")


@story
async def test_the_first_node_of_a_cluster_may_end_before_its_other_contacts_start(world):
    first, absent = world.host("first"), world.host("absent")
    await first.start(lambda node: node.maps.open("orders").update(tea=3), contact_nodes=[first.name, absent.name])
    await first.stop()
    assert first.loss is None


@story
async def test_errors_before_the_join_name_the_contact(world):
    absent = world.host("absent")
    host = await world.start("job", lambda node: node.maps.open("orders").update(tea=3), contact_nodes=[absent.name])
    await host.run(host.node.maps.aopen, "orders")
    with pytest.raises(NotSynced, match=absent.name):
        await host.run(orders(host).setdefault, "jam", 1)
    await host.stop()
    assert absent.name in str(host.loss)


@pytest.mark.parametrize("operation", ["remind", "cancel"])
@pytest.mark.parametrize(
    ("script", "is_lost"),
    [
        ("plain", True),
        ("handles another kind", True),
        ("handles the kind", False),
        ("subscribes", False),
        ("is its own contact", False),
        ("has joined before", False),
    ],
)
@story
async def test_the_end_raises_for_reminders_that_no_node_would_run(world, operation, script, is_lost):
    shop, host = world.host("shop"), world.host("script")
    contacts = [shop.name, host.name] if script == "is its own contact" else [shop.name]
    if script == "has joined before":
        await shop.start()
        await host.start(contact_nodes=contacts)
        await world.until(lambda: host.node.ready)
        await host.stop()
        await shop.stop()

    async def app(node):
        key = ("invoice", 17)
        await (node.reminders.remind_after(key, 60) if operation == "remind" else node.reminders.cancel(key))
        if script.startswith("handles"):
            node.reminders.handle("invoice" if script == "handles the kind" else "mail", print)
        elif script == "subscribes":
            node.reminders.subscribe()

    for _ in range(2):  # A run that has not joined doesn't excuse the next one.
        await host.start(app, contact_nodes=contacts)
        await host.stop()
        assert isinstance(host.loss, NotConnected) == is_lost
        assert not is_lost or shop.name in str(host.loss)


# --- catching up ------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@story
async def test_a_copy_catches_up_after_its_node_has_stopped_waiting_for_it(world):
    old, new = await world.cluster(2)
    await old.run(lambda: orders(old).update({key: bytes(100_000) for key in range(100)}))
    await asyncio.sleep(2)
    world.link(old, new).bandwidth = 100_000
    await new.run(orders, new)
    await asyncio.sleep(70)
    assert warnings_of(world, "has not caught up within")
    world.link(old, new).bandwidth = None
    await asyncio.sleep(60)
    assert await new.run(orders(new).setdefault, "tea", 3) == 3
