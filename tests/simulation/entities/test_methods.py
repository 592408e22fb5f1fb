"""Typed methods, streams and concurrent calls of entities, while hosts stop, die and lose each other.

A test that stops, kills or unplugs a host during a call has one placement: its caller must share or survive that fate.
"""

import asyncio

import pytest

from barrel_p2p import (
    CallError,
    CallTimeout,
    ConfigError,
    Entity,
    GenServer,
    NodeDown,
    Refused,
    StaleEpoch,
    StateUnavailable,
    call,
    entity,
    method,
)
from barrel_p2p.process import system
from barrel_p2p.servers.streamed import WINDOW
from harness.process.placements import OTHER_NODE, SAME_NODE
from harness.stories import story

both = pytest.mark.parametrize("placement", [SAME_NODE, OTHER_NODE])


class Agent(Entity):
    kind = "agent"

    def __init__(self, events=None):
        self.events = [] if events is None else events

    async def init(self, key, state=None):
        self.notes = state or []

    @method
    async def where(self):
        return self.key, self.node.name, self.notes

    @method(concurrent=True)
    async def think(self, seconds: float, note: str):
        await asyncio.sleep(seconds)
        await self.note(note)
        return note

    @method(concurrent=True)
    async def answer(self, count: int, pause: float = 1.0):
        try:
            for token in range(count):
                self.events.append(token)
                yield token
                await asyncio.sleep(pause)
            await self.note("answered")
        finally:
            self.events.append("closed")

    @method(concurrent=True)
    async def stubborn(self):
        try:
            await asyncio.sleep(1000)
        finally:
            try:
                await self.note("too late")
            except (StaleEpoch, StateUnavailable) as error:
                self.events.append(type(error))

    async def note(self, note):
        self.notes.append(note)
        await self.save(self.notes)

    async def terminate(self, reason):
        self.events.append("terminate")


async def cluster(world, **options):
    """The host of the agent "ann", another host, a client, and what happens in the agents."""
    events = []
    hosts = await world.cluster(3, lambda node: node.entities.register(Agent, lambda: Agent(events), **options))
    await world.until(lambda: all(host.node.ready for host in hosts))
    await asyncio.sleep(3)
    owner = next(host for host in hosts if host.name == host.node.entities.owner("agent", "ann"))
    other = next(host for host in hosts if host is not owner)
    return owner, other, await world.client(contact_nodes=[other.name]), events


async def single_host(world, placement):
    """The only host, and the caller."""
    (host,) = await world.cluster(1, lambda node: node.entities.register(Agent))
    return host, host if placement == SAME_NODE else await world.client(contact_nodes=[host.name])


ANN = Agent.ref("ann", timeout=300)


async def read(stream, into):
    async for token in stream:
        into.append(token)
    return into


@pytest.mark.slow
@both
@story
async def test_an_entity_knows_its_key_and_its_node(world, placement):
    host, caller = await single_host(world, placement)
    assert await caller.run(Agent.ref(("a", 1), timeout=60).where) == (("a", 1), host.name, [])
    assert await caller.run(call, entity("agent", "bob"), ("think", 0, b"of Erlang")) == "of Erlang"
    assert "node" not in await host.run(system.get_state, entity("agent", ("a", 1)))
    with pytest.raises(Refused, match="no @method 'note'"):
        await caller.run(call, entity("agent", "bob"), ("note", 1))

    class Nameless(Entity):
        pass

    for wrong in (lambda: Nameless.ref(1), lambda: host.node.entities.register(Nameless)):
        with pytest.raises(ConfigError, match='add `kind = "nameless"`'):
            wrong()
    for arguments in (("plain",), (GenServer,)):
        with pytest.raises(ConfigError):
            host.node.entities.register(*arguments)
    with pytest.raises(RuntimeError, match="only from init on"):
        _ = Agent().key
    Nameless.kind = "nameless"
    with pytest.raises(CallTimeout, match="no living node hosts 'nameless'"):
        await caller.run(read, type("Typo", (Agent,), {"kind": "nameless"}).ref(1).answer(1), [])


@pytest.mark.slow
@story
async def test_a_stop_of_the_host_cuts_no_stream_and_no_concurrent_call(world):
    owner, _, client, _ = await cluster(world)
    reading, thinking = client.run(read, ANN.answer(30), []), client.run(ANN.think, 20, "thought")
    await asyncio.sleep(2)
    stopping = asyncio.ensure_future(owner.stop())
    await asyncio.sleep(5)
    assert await client.run(ANN.where) == ("ann", owner.name, []), "other calls still get through"
    await stopping
    assert (await reading, await thinking) == (list(range(30)), "thought")
    _, name, notes = await client.run(ANN.where)
    assert name != owner.name and notes == ["thought", "answered"]


@pytest.mark.slow
@both
@story
async def test_an_entity_is_not_idle_while_a_stream_or_a_call_without_a_caller_runs(world, placement):
    owner, _, client, events = await cluster(world, idle_timeout=2)
    caller = owner if placement == SAME_NODE else client
    assert await caller.run(read, ANN.answer(2, 20), []) == [0, 1]
    with pytest.raises(CallTimeout):
        await caller.run(Agent.ref("ann", timeout=1).think, 20, "thought")
    await asyncio.sleep(18)
    assert "terminate" not in events
    await world.until(lambda: not owner.node.entities.running("agent"))
    assert (await caller.run(ANN.where))[2] == ["answered", "thought"]


@pytest.mark.slow
@story
async def test_a_stream_that_outlasts_drain_timeout_fails_and_is_not_repeated(world):
    owner, _, client, events = await cluster(world, drain_timeout=5)
    reading = client.run(read, ANN.answer(1000), tokens := [])
    await asyncio.sleep(2)
    await owner.stop()
    with pytest.raises(CallError, match="shutdown"):
        await reading
    assert len(tokens) > 5 and events == [*tokens, "closed", "terminate"]


@pytest.mark.slow
@story
async def test_the_death_of_either_node_ends_a_stream(world):
    owner, other, client, events = await cluster(world)
    doomed = client.run(read, ANN.answer(1000), [])
    await asyncio.sleep(2)
    client.kill()
    await asyncio.gather(doomed, return_exceptions=True)
    await world.until(lambda: "closed" in events)

    reading = other.run(read, ANN.answer(1000), tokens := [])
    await world.until(lambda: tokens)
    owner.kill()
    with pytest.raises(NodeDown):
        await reading


@pytest.mark.slow
@both
@story
async def test_a_reader_slows_and_cancels_the_generator(world, placement):
    owner, _, client, events = await cluster(world)
    caller = owner if placement == SAME_NODE else client

    async def slowly():
        async for token in ANN.answer(1000, 0):
            await asyncio.sleep(1)
            assert token < len(events) <= token + 1 + WINDOW
            if token == 40:
                break
        await asyncio.sleep(1)
        assert events[-1] == "closed"

    await caller.run(slowly)


@pytest.mark.slow
@story
async def test_a_concurrent_call_of_a_replaced_process_saves_nothing(world):
    owner, other, client, events = await cluster(world)
    await client.run(ANN.think, 0, "first")
    stale = [owner.run(ANN.stubborn), owner.run(ANN.think, 100, "stale")]
    await asyncio.sleep(1)
    owner.unplug()
    await asyncio.sleep(60)
    await other.run(ANN.think, 0, "second")
    owner.plug_in()
    assert all(isinstance(each, CallError) for each in await asyncio.gather(*stale, return_exceptions=True))
    await world.until(lambda: StaleEpoch in events)
    assert (await other.run(ANN.where))[2] == ["first", "second"]


@pytest.mark.slow
@both
@story
async def test_concurrent_saves_keep_the_newest_state(world, placement):
    owner, _, client, _ = await cluster(world)
    caller = owner if placement == SAME_NODE else client
    notes = [str(number) for number in range(20)]
    await asyncio.gather(*(caller.run(ANN.think, int(note) / 5000, note) for note in notes))
    owner.kill()
    await asyncio.sleep(60)
    assert sorted((await client.run(ANN.where))[2]) == sorted(notes)


@pytest.mark.slow
@both
@story
async def test_a_stream_that_is_cancelled_within_a_save_leaves_the_entity_able_to_save(world, placement):
    owner, _, client, _ = await cluster(world)
    caller = owner if placement == SAME_NODE else client

    async def leave(pause):
        async for _ in ANN.answer(1, 0):
            await asyncio.sleep(pause)
            break
        await ANN.think(0.1, str(pause))

    pauses = [step / 5000 for step in range(10)]
    for pause in pauses:
        await caller.run(leave, pause)
    owner.kill()
    await asyncio.sleep(60)
    assert [note for note in (await client.run(ANN.where))[2] if note != "answered"] == list(map(str, pauses))


@pytest.mark.slow
@story
async def test_a_stream_does_not_time_out_if_its_items_came_while_the_reader_was_blocked(world):
    """On one node nothing comes meanwhile, because the generator is blocked too."""
    _, _, client, _ = await cluster(world)
    reading = client.run(read, Agent.ref("ann", timeout=5).answer(10), got := [])
    for count in (2, 10):  # before an item, and before the end
        await world.until(lambda count=count: len(got) >= count)
        client.block(6)
    assert await reading == list(range(10))


@both
@story
async def test_the_errors_of_usual_mistakes_say_what_to_do(world, placement):
    host, caller = await single_host(world, placement)
    with pytest.raises(Refused, match=r"timeout of a call .* ref\(\)"):
        await caller.run(lambda: ANN.where(timeout=3))
    with pytest.raises(TypeError, match=r"Agent\.ref\('ann'\)"):
        Agent.at("ann")
    with pytest.raises(ConfigError, match="the class Agent itself"):
        host.node.entities.register(Agent())
    with pytest.raises(TypeError, match=r"node\.lifespan\(\)"):
        host.node.lifespan(object())  # FastAPI passes its app if the parentheses are missing


def test_a_marked_method_hides_nothing_that_the_library_needs():
    @method
    async def marked(self): ...

    for base, name in [(Entity, "save"), (Entity, "ref"), (Entity, "terminate"), (GenServer, "get_state")]:
        with pytest.raises(TypeError, match=f"Document.{name} hides"):
            type("Document", (base,), {name: marked})
    for base, name in [(Entity, "start"), (Entity, "stop"), (GenServer, "save")]:
        type("Game", (base,), {name: marked})
