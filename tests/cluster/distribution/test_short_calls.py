"""An rpc and a call with keywords take one message each way, and mean the same as in Erlang's longer forms."""

import asyncio

import pytest

from barrel_p2p import (
    CallError,
    CallTimeout,
    GenServer,
    RemoteError,
    call,
    exit,
    method,
    receive,
    self_pid,
    spawn_link,
)
from barrel_p2p.distribution.remote import guests
from barrel_p2p.distribution.remote.rpc_calls import RPC
from harness.internals import kernel_of, runtime_of
from harness.waiting import LIMIT, until

pytestmark = pytest.mark.slow_path
both_forms = pytest.mark.parametrize("is_short", [True, False])


class Calculator(GenServer):
    @method
    async def subtract(self, a: int, b: int):
        return a - b


class Swapped(GenServer):
    @method
    async def subtract(self, b: int, a: int): ...


async def with_helper():
    return spawn_link(receive)


async def kill_itself():
    exit(self_pid(), "kill")


async def pair(cluster, is_short=True):
    bob = await cluster.node("bob")
    await Calculator.start(name="calculator")
    for function in abs, with_helper, kill_itself, asyncio.sleep:
        bob.export(function, module="m")
    alice = await cluster.node("alice")
    await alice.connect(bob.name)
    if not is_short:
        kernel_of(alice).channel(bob.name).is_python = False
    return alice, bob


def signals_between(alice, bob):
    channels = kernel_of(alice).channel(bob.name), kernel_of(bob).channel(alice.name)
    return sum(each.sent_messages - each.sent_system_messages for each in channels)


@both_forms
async def test_only_a_python_peer_gets_the_short_forms(cluster, is_short):
    alice, bob = await pair(cluster, is_short)
    for server in Calculator, Swapped:
        before = signals_between(alice, bob)
        assert await alice.rpc(bob.name, "m", "abs", [-1], LIMIT) == 1
        assert signals_between(alice, bob) - before == (2 if is_short else 3)
        before = signals_between(alice, bob)
        assert await server.at(("calculator", bob.name), timeout=LIMIT).subtract(a=5, b=3) == 2
        assert signals_between(alice, bob) - before == (2 if is_short else 4)


@both_forms
async def test_the_process_of_an_rpc_ends_as_in_erlang(cluster, is_short):
    alice, bob = await pair(cluster, is_short)
    helper = await alice.rpc(bob.name, "m", "with_helper", [], LIMIT)
    await until(lambda: runtime_of(bob).find(helper) is None)
    with pytest.raises(RemoteError, match="ended with exit killed"):
        await alice.rpc(bob.name, "m", "kill_itself", [], LIMIT)


@both_forms
async def test_a_function_outlives_its_timeout_without_a_monitor_and_counts_as_a_guest(cluster, is_short, monkeypatch):
    monkeypatch.setattr(guests, "MAX_GUESTS", 1)
    alice, bob = await pair(cluster, is_short)
    with pytest.raises(CallTimeout, match="m:sleep"):
        await alice.rpc(bob.name, "m", "sleep", [1000], 0.01)
    with pytest.raises(RemoteError) as raised:
        await alice.rpc(bob.name, "m", "abs", [1], LIMIT)
    assert (raised.value.kind, raised.value.reason) == ("error", "system_limit")
    await until(lambda: not runtime_of(bob).is_bound_to(alice.name))
    assert not runtime_of(alice).is_bound_to(bob.name)


async def test_a_malformed_rpc_fails_alone(cluster):
    alice, bob = await pair(cluster)
    for request in None, ("m", "abs", [1]), (1, 2, 3, 4):
        with pytest.raises(CallError, match="badarg"):
            await call((RPC, bob.name), request, LIMIT)
    assert await alice.rpc(bob.name, "m", "abs", [-1], LIMIT) == 1
