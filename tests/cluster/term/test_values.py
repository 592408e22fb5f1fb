"""What Python programs send: values and exceptions that another node gets back as they were."""

from __future__ import annotations

import datetime as dt
import enum
import uuid
from collections.abc import AsyncIterator
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import numpy
import pytest

from barrel_p2p import (
    Atom,
    ChildSpec,
    EncodeError,
    GenServer,
    NativeRecord,
    NodeDown,
    Refused,
    Supervisor,
    call,
    cast,
    is_alive,
    method,
    send_request,
    sendable,
    spawn,
    whereis,
)
from barrel_p2p._native import AnyFloats
from harness.cluster import Cluster
from harness.internals import runtime_of
from harness.process.processes import idle
from harness.waiting import until


@sendable("Cluster.Colour")
class Colour(enum.Enum):
    RED = 1


@sendable("Cluster.Order")
@dataclass(frozen=True)
class Order:
    item: str
    colour: Colour


VALUES = {
    "moment": dt.datetime(2026, 1, 2, 3, 4, 5, 678, tzinfo=dt.UTC),
    "span": dt.timedelta(seconds=1.5),
    "price": Decimal("1.20"),
    "id": uuid.UUID(int=5),
    "sets": [{1, 2}, frozenset({dt.date(2026, 1, 2)})],
    "order": Order("", Colour.RED),
}


class Echo(GenServer):
    async def handle_call(self, request: Any, from_: Any) -> Any:
        match request:
            case tuple(("refuse", reason)):  # An array of a recent numpy is a sequence too.
                raise Refused(reason)
            case tuple(("complex", number)):
                return {"number": complex(number)}
        return request


def refuse(reason: Any) -> None:
    raise Refused(reason)


@pytest.mark.slow
@pytest.mark.usefixtures("carrier")
async def test_values_refusals_and_errors_between_two_nodes(cluster: Cluster) -> None:
    alice, bob = await cluster.node("alice"), await cluster.node("bob")
    echo = (Atom("echo"), bob.name)
    await Echo.start(node=bob, name="echo")

    for name, value in VALUES.items():
        back = await call(echo, value, node=alice)
        assert back == value and repr(back) == repr(value), name
    grid = numpy.arange(6.0).reshape(2, 3)
    assert (await call(echo, grid, node=alice) == grid).all()

    for reason in ("only 10 left", "", (Atom("closed"), [18, 8])):
        with pytest.raises(Refused) as refusal:
            await call(echo, ("refuse", reason), node=alice)
        assert refusal.value.reason == reason
        with pytest.raises(Refused):
            await send_request(echo, ("refuse", reason), node=alice)
    bob.export(refuse, module="shop")
    for asking in (alice, bob):
        with pytest.raises(Refused, match=r"^not today$"):
            await asking.rpc(bob.name, "shop", "refuse", ["not today"])
    error = (Atom("error"), "a reply like any other")
    assert await call(echo, error, node=alice) == error

    unsendable = {"when": [1j]}
    for attempt in (call, send_request, cast):
        with pytest.raises(EncodeError, match=r"^at \['when'\]\[0\]: complex has no Erlang form$"):
            sent = attempt(echo, unsendable, node=alice)
            if attempt is call:
                await sent
    with pytest.raises(EncodeError, match=r"^at \[0\]\['when'\]\[0\]: complex"):
        await alice.rpc(bob.name, "shop", "refuse", [unsendable])
    with pytest.raises(Refused, match=r"was not sent: at \['number'\]: complex has no Erlang form"):
        await call(echo, ("complex", 1), node=alice)


class Parser(GenServer):
    @method
    async def plain(self, texts: list[str]) -> list[float]:
        return parse(texts)

    @method(concurrent=True)
    async def beside(self, texts: list[str]) -> list[float]:
        return parse(texts)

    @method
    async def items(self, texts: list[str]) -> AsyncIterator[list[float]]:
        yield parse(texts)


def parse(texts: list[str]) -> list[float]:
    return list(map(float, texts))


@pytest.mark.slow
@pytest.mark.slow_path
@pytest.mark.usefixtures("carrier")
async def test_only_replies_have_infinity_and_nan(cluster: Cluster) -> None:
    alice, bob = await cluster.node("alice"), await cluster.node("bob")
    pid = await Parser.start(node=bob)
    parser = Parser.at(pid, alice, timeout=60)
    bob.export(parse, module="shop")
    for length in 1, 100_000:  # A long message is decoded in a thread.
        texts = ["0.5"] * length + ["nan", "inf", "-inf"]
        replies = [await parser.plain(texts), await parser.beside(texts), *[item async for item in parser.items(texts)]]
        replies.append(await alice.rpc(bob.name, "shop", "parse", [texts], timeout=60))
        assert [list(map(str, reply)) for reply in replies] == [texts] * 4
    with pytest.raises(EncodeError, match="float nan"):
        await call(pid, float("nan"), node=alice)
    with pytest.raises(NodeDown):  # The receiver checks that too.
        await call(pid, AnyFloats(float("nan")), 60, node=alice)


async def test_values_in_maps_in_services_and_on_disk(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    ours, theirs = alice.maps.open("m", persist=True), bob.maps.open("m")
    values = VALUES | {"grid": numpy.arange(6.0)}
    for name, value in values.items():
        ours[name] = value
    ours[dt.date(2026, 1, 2)] = 1
    ours[frozenset({1, 2})] = 2
    await until(lambda: len(theirs) == len(ours) == len(values) + 2)
    alice.registry.register("shop", spawn(idle, node=alice), VALUES)
    await until(lambda: bool(bob.registry.lookup("shop")))
    assert bob.registry.lookup("shop")[0].meta == VALUES
    alice.maps.close("m")
    for each in (theirs, alice.maps.open("m", persist=True)):
        assert (each["grid"] == numpy.arange(6.0)).all()
        assert {name: each[name] for name in VALUES} == VALUES and type(each["order"]) is Order
        assert each[dt.date(2026, 1, 2)] == 1 and each[frozenset({2, 1})] == 2


async def test_arrays_end_no_service_and_no_supervisor(cluster: Cluster) -> None:
    """An array has no truth value when it is compared with a word, and any node can send one in place of a word."""

    alice, bob = await cluster.node("alice"), await cluster.node("bob")
    array, pid = numpy.arange(3), runtime_of(alice).pid
    supervisor = await Supervisor.start_link([ChildSpec("echo", Echo, name="echo")], name="shop")
    services = [name for name in runtime_of(bob).names if name != "echo"]
    watched = {name: whereis(name) for name in services}
    requests = [array, (array,), (array, 1), (array, 1, 2), (array, 1, 2, 3), (array, 1, 2, 3, 4)]
    messages = [
        *requests,
        (Atom("$gen_call"), (pid, array), 1),
        (Atom("io_request"), pid, 1, array),
        *[(Atom(kind), (pid, 1), request) for kind in ("$gen_call", "system") for request in requests],
        *[(Atom("$gen_cast"), request) for request in requests],
        *[(pid, request) for request in requests],
        *[(Atom("io_request"), pid, 1, request) for request in requests],
    ]
    for name in services:
        for message in messages:
            runtime_of(alice).send(None, (name, bob.name), message)
    victim = whereis("echo")
    runtime_of(alice).remote.exit(pid, victim, (array, 1))
    await until(lambda: whereis("echo") not in (None, victim))
    assert await call(("echo", bob.name), 1, node=alice) == 1
    assert {name: whereis(name) for name in services} == watched and is_alive(supervisor)


@pytest.mark.slow
async def test_native_records_go_to_python_nodes_but_not_into_shared_state(cluster: Cluster) -> None:
    alice, bob = await cluster.node("alice"), await cluster.node("bob")
    bob.export(lambda value: value, module="py", name="same")
    record = NativeRecord("shop", "point", {"x": ""})
    assert await alice.rpc(bob.name, "py", "same", [record]) == record
    shared = alice.maps.open("points")
    with pytest.raises(EncodeError, match="before OTP 29"):
        shared["a"] = record
    with pytest.raises(EncodeError, match="before OTP 29"):
        await alice.pubsub.publish("points", record)
