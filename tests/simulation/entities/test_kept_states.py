"""A state comes back as it was saved, or the caller gets an error."""

import asyncio
from collections import Counter, OrderedDict, defaultdict
from dataclasses import dataclass
from enum import StrEnum
from typing import NewType
from uuid import UUID

import pytest

from barrel_p2p import EncodeError, Entity, StateUnavailable, entity, method
from harness.storage.database import Database
from harness.stories import story


class Box(Entity):
    kind = "box"
    idle_timeout = 10

    async def init(self, key, state=None):
        self.state = state

    @method
    async def put(self, state):
        self.state = state

    @method
    async def keep(self, name):
        """Return the error of the save, if any."""
        try:
            await self.save(STATES[name]())
        except (EncodeError, TypeError, StateUnavailable) as error:
            return f"{type(error).__name__}: {error}"

    @method
    async def get(self):
        return self.state


def box(init=None, **members):
    return type("Box", (Box,), members | ({"init": init} if init else {}))


async def host_of(world, kind, **options):
    return await world.start("shop", lambda node: node.entities.register(kind, **options))


# --- handoff ----------------------------------------------------------------------------------------------------------


async def saves(self):
    await self.save(self.state)


@pytest.mark.slow
@pytest.mark.parametrize("end", ["idle", "stop"])
@pytest.mark.parametrize(("handoff", "kept"), [(saves, "tea"), (lambda self: None, None)], ids=["saves", "doesn't"])
@story
async def test_none_deletes_the_state_unless_the_handoff_has_saved(world, end, handoff, kept):
    host = await host_of(world, box(handoff=handoff))
    await host.run(Box.ref(1).keep, "plain")
    await host.run(Box.ref(1).put, "tea")
    await (asyncio.sleep(30) if end == "idle" else host.restart())
    assert not host.node.entities.running(Box)
    assert await host.run(Box.ref(1).get) == kept


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["raises", "hangs", "too large", "store"])
@story
async def test_an_idle_entity_goes_on_until_its_state_is_stored(world, fault):
    async def handoff(self):
        if faults == ["raises"]:
            raise OSError("not now")
        if faults == ["hangs"]:
            await asyncio.Event().wait()
        return bytes(2 << 20) if faults == ["too large"] else self.state

    faults, store = [fault], Database()
    host = await host_of(world, box(handoff=handoff), store=store, drain_timeout=20)
    await host.run(Box.ref(1).put, "tea")
    store.is_read_only = fault == "store"
    await asyncio.sleep(200)
    assert await host.run(Box.ref(1).get) == "tea"
    assert any("goes on running" in line.text for line in world.log)
    faults.clear()
    store.is_read_only = False
    await world.until(lambda: not host.node.entities.running(Box), 100)
    assert await host.run(Box.ref(1).get) == "tea"


@pytest.mark.parametrize("what", ["stop", "restart"])
@story
async def test_an_entity_that_must_end_during_a_failing_idle_handoff_ends(world, what):
    async def handoff(self):
        runs.append(self.state)
        if len(runs) == 1:
            await asyncio.sleep(2)
            raise OSError("not now")
        return self.state

    runs = []
    host = await host_of(world, box(handoff=handoff))
    await host.run(Box.ref(1).put, "tea")
    await world.until(lambda: runs, 30)
    began = world.now
    await (host.restart() if what == "stop" else host.run(host.node.entities.restart, Box, 1))
    assert world.now - began < 5 and len(runs) == 2
    assert await host.run(Box.ref(1).get) == "tea"


# --- mappings ---------------------------------------------------------------------------------------------------------


@dataclass
class Poll:
    votes: Counter[str]


class Options(dict):
    pass


STATES = {
    "plain": lambda: {"tea": 1},
    "Counter": lambda: Counter(tea=1),
    "OrderedDict": lambda: OrderedDict(tea=1),
    "defaultdict": lambda: defaultdict(int, tea=1),
    "Options": lambda: Options(tea=1),
    "inner": lambda: [{"drinks": Counter(tea=1)}],
    "field": lambda: Poll(Counter(tea=1)),
}


@pytest.mark.parametrize(
    ("annotation", "accepted"),
    [
        (object, {"plain", "field"}),
        (Counter[str] | None, {"plain", "Counter"}),
        (OrderedDict | None, {"plain", "OrderedDict"}),
        (list[dict[str, Counter[str]]] | None, {"plain", "inner"}),
        (Poll | None, {"plain", "field"}),
    ],
)
@story
async def test_a_mapping_is_saved_only_if_it_loads_as_its_class(world, annotation, accepted):
    async def init(self, key, state=None):
        pass

    if annotation is not object:
        init.__annotations__["state"] = annotation
    host = await host_of(world, box(init))
    errors = {name: await host.run(Box.ref(name).keep, name) for name in STATES}
    assert {name for name, error in errors.items() if error is None} == accepted
    assert all("EncodeError" in error and "would load as a dict" in error for error in errors.values() if error)


@story
async def test_what_a_map_gives_and_what_handoff_returns_are_stored(world):
    async def keep(self, name):
        settings = await self.node.maps.aopen("settings")
        settings["limits"] = {"rps": {"web": 5}}
        await self.save(settings["limits"])

    host = await host_of(world, box(keep=method(keep), handoff=lambda self: Counter(tea=2)))
    await host.run(Box.ref(1).keep, "limits")
    assert await host.run(host.node.entities.state, Box, 1) == {"rps": {"web": 5}}
    await asyncio.sleep(30)
    assert await host.run(Box.ref(1).get) == {"tea": 2}


# --- saves that would never come back ---------------------------------------------------------------------------------


@story
async def test_a_save_needs_an_init_that_takes_the_state(world):
    async def init(self, key):
        pass

    host = await host_of(world, box(init))
    assert "TypeError" in (error := await host.run(Box.ref(1).keep, "plain")) and "state=None" in error


@pytest.mark.slow
@story
async def test_clients_alone_save_nothing(world):
    client = await world.client(lambda node: node.entities.register(Box))
    assert "only clients host 'box'" in await client.run(Box.ref(1).keep, "plain")
    await client.run(Box.ref(1).put, "tea")
    assert await client.run(Box.ref(1).get) == "tea"


@pytest.mark.slow
@pytest.mark.parametrize("store", [None, Database()], ids=["beside a node", "with a store"])
@story
async def test_a_client_saves_what_others_keep(world, store):
    def app(node):
        node.entities.register(Box, store=store)

    node = await world.start("node", app if store is None else None)
    client = await world.client(app, contact_nodes=[node.name])
    await asyncio.sleep(10)
    assert [await client.run(Box.ref(key).keep, "plain") for key in range(10)] == [None] * 10
    assert client.node.entities.running(Box)


# --- keys -------------------------------------------------------------------------------------------------------------


class Colour(StrEnum):
    RED = "red"


def keyed(annotation):
    async def init(self, key, state=None):
        self.state = state

    init.__annotations__["key"] = annotation
    return box(init)


@pytest.mark.parametrize(
    ("annotation", "fitting", "wrong"),
    [
        (int, [42], ["42", 42.0, None]),
        (str, ["42", b"42"], [42]),
        (int | str, [42, "42"], [None]),
        (Colour, [Colour.RED, "red"], [1]),
        (UUID, [UUID(int=1)], [str(UUID(int=1))]),
        (tuple[str, int], [("a", 1)], ["a"]),
        (NewType("Number", int), [42], ["42"]),
        (NewType("Name", str), ["42", b"42"], [42]),
        (NewType("Id", UUID), [UUID(int=1)], [str(UUID(int=1))]),
    ],
)
def test_ref_checks_a_key_like_an_argument(annotation, fitting, wrong):
    kind = keyed(annotation)
    for key in fitting:
        kind.ref(key)
    for key in wrong:
        with pytest.raises(TypeError, match=r"is another key.*widen the annotation"):
            kind.ref(key)


@story
async def test_a_stored_key_of_another_type_gets_its_reminders_and_its_operators(world):
    class Account(keyed(int)):
        @method
        async def plan(self):
            await self.remind_after("ring", 60)

        async def handle_reminder(self, name):
            await self.save("rung")

    host = await host_of(world, Account)
    with pytest.raises(TypeError, match="42 is another key"):
        Account.ref("42")
    await host.run(Account.at(entity("box", "42"), timeout=30).plan)
    await asyncio.sleep(100)
    assert await host.run(host.node.entities.state, Account, "42") == "rung"
    assert await host.run(host.node.entities.delete, Account, "42")


@pytest.mark.slow
@story
async def test_the_default_timeout_of_a_handle_outlasts_a_failover(world):
    caller, lost, _ = await world.cluster(3, lambda node: node.entities.register(Box))
    key = next(key for key in range(100) if caller.node.entities.owner(Box, key) == lost.name)
    await caller.run(Box.ref(key).keep, "plain")
    await asyncio.sleep(30)
    lost.power_off()
    assert await caller.run(Box.ref(key).get) == {"tea": 1}
