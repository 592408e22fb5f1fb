"""A full mailbox slows down its own senders, and nobody else."""

import asyncio

import pytest

from barrel_p2p import CallTimeout, GenServer, Refused, call, cast, entity, receive, register, send, spawn
from barrel_p2p.process import bounded
from barrel_p2p.process.backpressure import waits
from harness.internals import kernel_of, runtime_of
from harness.logs import logged
from harness.stories import story

KEYS = range(20)
anywhere = pytest.mark.parametrize("place", ["local", "remote", "erlang"])


class Log(GenServer):
    max_mailbox = 4

    async def init(self, key, state=None):
        self.items, self.reminded = [], 0

    async def handle_call(self, request, from_):
        match request:
            case ("add", item):
                await self.handle_cast(item)
            case ("remind", seconds):
                await self.remind_after("ring", seconds)
            case "reminded":
                return self.reminded
        return list(self.items)

    async def handle_cast(self, request):
        match request:
            case ("sleep", seconds):
                await asyncio.sleep(seconds)
            case (number, bytes()) | number:
                self.items.append(number)
                await self.save(len(self.items))

    handle_info = handle_cast

    async def handle_reminder(self, name):
        self.reminded += 1


async def setting(world, place, server=Log):
    """Return the host of an entity, the node of its senders, its name, and the names of its neighbours."""
    hosts = await world.cluster(2, lambda node: node.entities.register("log", server))
    await world.until(lambda: all(host.node.ready for host in hosts))
    await asyncio.sleep(3)
    host, other = hosts
    names = [entity("log", key) for key in KEYS if host.node.entities.owner("log", key) == host.name]
    sender = host if place == "local" else other
    await sender.run(call, names[0], "items", 30)
    if place == "erlang":
        kernel_of(host.node).channel(other.name).is_python = False
    return host, sender, names[0], names[1:]


def mailbox_of(host):
    return max((each.mailbox for each in runtime_of(host.node).processes.values()), key=len)


@pytest.mark.slow
@anywhere
@story
async def test_a_full_entity_saves_and_answers_all_calls(world, place):
    _, sender, name, _ = await setting(world, place)
    answers = await asyncio.gather(*(sender.run(call, name, ("add", number), 30) for number in range(50)))
    assert answers[-1] == list(range(50))


@pytest.mark.slow
@anywhere
@pytest.mark.parametrize("tell", [cast, send])
@story
async def test_a_full_entity_saves_all_messages_in_order(world, place, tell):
    async def flood():
        for number in range(100):
            tell(name, number)
            await asyncio.sleep(0.0001)
        answers.append(await call(name, "items", 60))

    _, sender, name, _ = await setting(world, place)
    answers = []
    await sender.run(spawn, flood)
    await world.until(lambda: answers)
    assert answers == [list(range(100))]


@pytest.mark.slow
@anywhere
@story
async def test_a_stuck_entity_holds_up_no_other_call_of_its_caller(world, place):
    async def client():
        cast(name, ("sleep", 10_000))
        errors = await asyncio.gather(*(call(name, "items") for _ in range(20)), return_exceptions=True)
        for neighbour in neighbours:
            cast(name, 1)
            answers.append(await call(neighbour, ("add", 7)))
        answers.append({type(error) for error in errors})

    _, sender, name, neighbours = await setting(world, place)
    answers = []
    await sender.run(spawn, client)
    await world.until(lambda: len(answers) > len(neighbours))
    assert neighbours and answers == [[7]] * len(neighbours) + [{CallTimeout}]


@pytest.mark.slow
@anywhere
@story
async def test_a_flood_to_a_stuck_entity_is_held_or_reported(world, place, monkeypatch):
    async def flood():
        cast(name, ("sleep", 100))
        for number in range(300):
            cast(name, (number, bytes(1000)))
            await asyncio.sleep(0.05)

    monkeypatch.setattr(bounded, "MAX_BYTES", 50_000)
    host, sender, name, neighbours = await setting(world, place)
    await sender.run(spawn, flood)
    await asyncio.sleep(20)
    assert len(mailbox_of(host)) < (120 if place == "erlang" else 10)
    assert await sender.run(call, neighbours[0], ("add", 7)) == [7]
    await asyncio.sleep(120)
    items = await sender.run(call, name, "items")
    assert items == list(range(len(items)))
    assert bool(logged(world, "a message is lost")) == (len(items) < 300) == (place == "erlang")


@pytest.mark.slow
@anywhere
@story
async def test_calls_that_have_timed_out_do_not_pile_up(world, place, monkeypatch):
    monkeypatch.setattr(bounded, "MAX_BYTES", 10_000)
    host, sender, name, _ = await setting(world, place)
    await sender.run(cast, name, ("sleep", 200))
    for _ in range(100):
        with pytest.raises((CallTimeout, Refused)) as raised:
            await sender.run(call, name, "items", 1)
    assert "is full" in str(raised.value) and len(mailbox_of(host)) < 50
    await asyncio.sleep(200)
    assert await sender.run(call, name, ("add", 7)) == [7]


@pytest.mark.slow
@story
async def test_a_reminder_outlasts_a_mailbox_that_drops(world):
    class Dropping(Log):
        when_full = "drop"

    _, sender, name, _ = await setting(world, "remote", Dropping)
    await sender.run(call, name, ("remind", 5), 30)
    await sender.run(cast, name, ("sleep", 10))
    await asyncio.sleep(1)
    await sender.run(lambda: [cast(name, number) for number in range(10)])
    await asyncio.sleep(120)
    assert await sender.run(call, name, "items") == [0, 1, 2, 3]
    assert await sender.run(call, name, "reminded") == 1


@pytest.mark.slow
@pytest.mark.parametrize("ring", [(0, 1), (0, 1, 2), (0, 0, 1, 1)])
@story
async def test_full_processes_that_send_in_a_ring_do_not_deadlock(world, ring):
    async def player(place):
        register(f"player{place}")
        after = (place + 1) % len(ring)
        await asyncio.sleep(1)
        for number in range(30):
            send((f"player{after}", hosts[ring[after]].name), number)
            await asyncio.sleep(0.1)
        got.append([await receive() for _ in range(30)])

    hosts, got = await world.cluster(3), []
    for place, index in enumerate(ring):
        await hosts[index].run(spawn, player, place, max_mailbox=2)
    await world.until(lambda: len(got) == len(ring))
    assert got == [list(range(30))] * len(ring)


@story
async def test_a_lost_connection_lets_the_senders_go_on(world):
    async def flood():
        for number in range(20):
            send(("full", bob.name), number)
            sent.append(number)
            await asyncio.sleep(0.1)

    (alice, bob), sent = await world.cluster(2), []
    await bob.run(lambda: register("full", spawn(asyncio.Event().wait, max_mailbox=2)))
    await alice.run(spawn, flood)
    await asyncio.sleep(30)
    assert len(sent) < 5
    await bob.stop()
    await world.until(lambda: len(sent) == 20)


@pytest.mark.slow
@pytest.mark.parametrize("is_known", [True, False])
@story
async def test_the_calls_of_tasks_time_out_at_a_busy_channel_while_their_process_waits(world, is_known):
    async def add(item, seconds):
        try:
            outcomes[item] = await call(name if is_known else neighbours[0], ("add", item), seconds)
        except CallTimeout as error:
            outcomes[item] = str(error)

    async def client():
        for _ in range(200):
            send(("nobody", host.name), bytes(100_000))
        async with asyncio.TaskGroup() as group:
            group.create_task(add(1, 1))
            group.create_task(add(2, 30))
            await add(3, 2)

    host, sender, name, neighbours = await setting(world, "remote")
    outcomes = {}
    world.cut(host, sender)
    await sender.run(spawn, client)
    await asyncio.sleep(2.5)
    assert list(outcomes) == [1] and "overloaded" in outcomes[1] and "not sent" in outcomes[1]
    world.heal()
    await world.until(lambda: len(outcomes) == 3)
    assert sorted(await sender.run(call, name if is_known else neighbours[0], "items")) == [2, 3]


@story
async def test_a_full_mailbox_does_not_use_up_the_timeout_of_a_call_to_another_entity(world):
    async def client():
        cast(name, ("sleep", 10_000))
        for number in range(10):
            cast(name, number)
        answers.append(await asyncio.create_task(call(neighbours[0], ("add", 7), waits.CALL_DELAY_S / 2)))

    _, sender, name, neighbours = await setting(world, "local")
    answers = []
    await sender.run(spawn, client)
    await world.until(lambda: answers)
    assert answers == [[7]]
