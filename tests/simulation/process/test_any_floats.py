"""Infinity and NaN travel in replies, and nowhere else. A reply that can't be sent fails only its call."""

import asyncio
import logging
from dataclasses import dataclass
from math import inf, isnan, nan

import numpy
import pydantic
import pytest

from barrel_p2p import (
    NOREPLY,
    CallError,
    EncodeError,
    Entity,
    GenServer,
    NodeDown,
    Refused,
    RemoteError,
    Stop,
    alias,
    call,
    cast,
    method,
    reply,
    send,
    sendable,
    via,
)
from barrel_p2p._native import AnyFloats
from barrel_p2p.distribution import channel
from barrel_p2p.distribution.announcement import Feature
from harness.logs import logged
from harness.stories import story


@sendable("Tests.AnyFloats.Epoch")
@dataclass(frozen=True)
class Epoch:
    losses: list[float]

    def __post_init__(self):
        object.__setattr__(self, "losses", [loss * 1.0 for loss in self.losses])


@sendable("Tests.AnyFloats.Score")
class Score(pydantic.BaseModel):
    mean: float
    parts: dict[str, float]


VALUES = {
    "bare": lambda: nan,
    "nested": lambda: {"loss": nan, "range": (-inf, inf), "steps": [0.5] * 300 + [nan]},
    "keys": lambda: [{0.1: 3, inf: 10, "a": 1, b"b": 2}, {inf}],
    "dataclass": lambda: Epoch([nan, inf]),
    "model": lambda: Score(mean=nan, parts={"a": -inf, "b": nan}),
    "object": lambda: {"loss": object()},
    "nan as a key": lambda: {"loss": {nan: 1}},
    "numpy": lambda: [numpy.float32("nan"), numpy.float64("inf")],
}
SENDABLE = ["bare", "nested", "keys", "dataclass", "model"]


class Methods:
    @method
    async def plain(self, name):
        return VALUES[name]()

    @method(concurrent=True)
    async def beside(self, name):
        return VALUES[name]()

    @method
    async def items(self, name):
        yield VALUES[name]()

    @method
    async def last(self, name):
        return Stop(reply=VALUES[name]())

    async def handle_call(self, name, from_):
        reply(from_, VALUES[name]())
        return NOREPLY


class Trainer(Methods, GenServer):
    pass


class Run(Methods, Entity):
    kind = "run"

    @method(atomic=True)
    async def once(self, name):
        return VALUES[name]()


async def ask(handle, way, name):
    if way != "items":
        return await getattr(handle, way)(name)
    (item,) = [item async for item in handle.items(name)]
    return item


def value_of(name):
    return VALUES[name]()


async def trainer(world, **options):
    caller, host = await world.cluster(2)
    host.node.export(value_of, module="values")
    return caller, host, await host.run(Trainer.start, **options)


@story
async def test_each_kind_of_reply_has_any_floats(world):
    caller, host, pid = await trainer(world)
    for name in SENDABLE:
        replies = [await caller.run(ask, Trainer.at(pid), way, name) for way in ("plain", "beside", "items")]
        replies += [
            await caller.run(call, pid, name),
            await caller.run(caller.node.rpc, host.name, "values", "value_of", [name]),
        ]
        assert list(map(repr, replies)) == [repr(value_of(name))] * 5
    assert repr(await caller.run(Trainer.at(pid).plain, "numpy")) == "[nan, inf]"
    assert isnan(await caller.run(Trainer.at(pid).last, "bare"))


@story
async def test_the_reply_to_the_first_request_of_a_connection_has_any_floats(world):
    contact, host, pid = await trainer(world)
    one, other = [await world.client(contact_nodes=[contact.name]) for _ in range(2)]
    assert isnan(await one.run(Trainer.at(pid).beside, "bare"))
    assert isnan(await other.run(other.node.rpc, host.name, "values", "value_of", ["bare"]))


@story
async def test_an_instance_or_entity_of_the_same_node_copies_them_without_a_warning(world):
    (host,) = await world.cluster(1, lambda node: node.entities.register(Run))
    await host.run(Trainer.start, name=via("pool", "trainers"))
    for handle in Trainer.at(via("pool", "trainers")), Run.ref("first"):
        for way in "plain", "beside", "items":
            answer = await host.run(ask, handle, way, "nested")
            assert repr(answer) == repr(value_of("nested")) and answer["loss"] is not nan
    assert not logged(world, "can't be sent")


@story
async def test_nothing_else_has_them(world):
    caller, host, pid = await trainer(world)
    to_alias = await host.run(alias)
    uses = [
        lambda: call(pid, nan),
        lambda: cast(pid, [inf]),
        lambda: send(pid, ("loss", nan)),
        lambda: send(to_alias, (to_alias, nan)),
        lambda: caller.node.rpc(host.name, "values", "value_of", [nan]),
        lambda: caller.node.pubsub.broadcast("losses", nan),
        lambda: caller.node.maps.open("losses").update({"last": nan}),
    ]
    for use in uses:
        with pytest.raises(EncodeError):
            await caller.run(use)


@story
async def test_an_atomic_reply_is_stored_and_so_has_none(world):
    (host,) = await world.cluster(1, lambda node: node.entities.register(Run))
    with pytest.raises(CallError, match="float nan"):
        await host.run(Run.ref("first").once, "bare")


@story
async def test_a_peer_that_puts_them_into_a_request_loses_its_connection(world):
    caller, _, pid = await trainer(world)
    await caller.run(call, pid, "bare")
    with pytest.raises(NodeDown):
        await caller.run(call, pid, AnyFloats(nan))


@story
async def test_a_node_that_does_not_announce_them_gets_an_error(world, monkeypatch):
    monkeypatch.setattr(channel.Channel, "understands", lambda self, feature: feature is not Feature.ANY_FLOATS)
    caller, host, pid = await trainer(world)
    for way in "plain", "beside", "items":
        with pytest.raises(Refused, match=r"\['loss'\]: float nan"):
            await caller.run(ask, Trainer.at(pid), way, "nested")
    with pytest.raises(RemoteError, match="float nan"):
        await caller.run(caller.node.rpc, host.name, "values", "value_of", ["nested"])


@story
async def test_a_reply_that_cannot_be_sent_fails_only_its_call(world):
    caller, _, pid = await trainer(world)
    for way in "plain", "beside", "items":
        for name in "object", "nan as a key":
            before = len(logged(world, level=logging.ERROR))
            with pytest.raises(Refused, match=r"was not sent: at \['loss'\]"):
                await caller.run(ask, Trainer.at(pid), way, name)
            (line,) = logged(world, level=logging.ERROR)[before:]
            assert way in line and "at ['loss']" in line
    await asyncio.sleep(1)
    assert isnan(await caller.run(Trainer.at(pid).plain, "bare"))


@story
async def test_in_a_pool_that_is_a_fault_of_the_worker(world):
    caller, _, pid = await trainer(world, name=via("pool", "trainers"))
    for way in "plain", "beside", "items":
        with pytest.raises(CallError, match=r"at \['loss'\]") as raised:
            await caller.run(ask, Trainer.at(pid), way, "object")
        assert type(raised.value) is CallError
    assert isnan(await caller.run(Trainer.at(pid).plain, "bare"))
