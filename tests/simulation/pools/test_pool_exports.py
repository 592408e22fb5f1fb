"""``barrel_p2p_pool:call`` on a node without an instance. ``tests/interop`` has the calls of real Erlang and Elixir."""

import asyncio

import pytest

from barrel_p2p import Atom, ConfigError, GenServer, Node, Refused, RemoteError, global_, method
from harness.pools import POOL, Worker, fleet
from harness.stories import story


def ask(caller, door, *arguments):
    return caller.run(caller.node.rpc, door.name, "barrel_p2p_pool", "call", arguments, timeout=60)


@pytest.mark.parametrize("exported", ["work", POOL], ids=["name", "address"])
@story
async def test_calls_are_spread_once_the_pool_is_exported(world, exported):
    door, workers, log = await fleet(world, 2)
    with pytest.raises(Refused, match=r"node.pools.export\('work'\)"):
        await ask(workers[0], door, Atom("work"), 1)
    assert log == []
    door.node.pools.export(exported)
    homes = await asyncio.gather(ask(workers[0], door, b"work", 1), ask(workers[0], door, Atom("work"), 1))
    assert set(homes) == {worker.name for worker in workers}


@story
async def test_timeouts_and_errors_are_those_of_entities(world):
    door, (worker,), _ = await fleet(world, 1)
    door.node.pools.export("work")
    door.node.pools.export("empty")
    assert await ask(worker, door, b"work", 6, Atom("infinity")) == worker.name
    for error, text, *arguments in [
        (Refused, "no", b"work", "refuse"),
        (Refused, "milliseconds or infinity", b"work", 0, -1),
        (Refused, "doesn't export", list(b"work"), 0),
        (RemoteError, "bad request", b"work", "raise"),
        (RemoteError, "noproc", b"empty", 0),
        (RemoteError, "timeout", b"work", 1, 500),
        (RemoteError, "timeout", b"work", 6),
    ]:
        with pytest.raises(error, match=text):
            await ask(worker, door, *arguments)
    for wrong in (Worker, global_("work")):
        with pytest.raises(ConfigError, match="takes the name"):
            door.node.pools.export(wrong)


class Greeter(GenServer):
    @method
    async def greet(self, name="you"):
        return name


@pytest.mark.parametrize("request_", [b"greet", (b"greet", b"secret"), (b"secret", 1)], ids=repr)
@story
async def test_a_binary_in_place_of_a_method_gets_advice(world, request_):
    door, caller = await world.cluster(2)
    await door.run(Greeter.start, name=POOL)
    door.node.pools.export(POOL)
    with pytest.raises(Refused, match=r"Greeter has no @method.*the caller must send .* as an atom") as refusal:
        await ask(caller, door, b"work", request_)
    assert "secret" not in str(refusal.value)


def test_a_program_may_have_an_attribute_of_the_same_name():
    node = Node("shop@127.0.0.1")
    with pytest.raises(ConfigError, match="is not running"):
        node.pools.export("work")
    node.pools = {"database": 4}
    assert node.pools == {"database": 4}
