"""The library assigns to no exception of a program, so a frozen one means the same as any other."""

from dataclasses import dataclass

import pytest

from barrel_p2p import Entity, GenServer, Refused, method, self_pid, via
from barrel_p2p.tracing import propagate
from harness.logs import warnings_of
from harness.stories import story

BANKS = via("pool", "banks")


@dataclass(frozen=True)
class Overdrawn(Refused):
    balance: int


@dataclass(frozen=True, slots=True)
class Slotted(Refused):
    balance: int


@dataclass(frozen=True)
class Explained(Refused):
    balance: int

    def __post_init__(self):
        super().__init__("overdrawn")


REFUSALS = [Overdrawn, Slotted, Explained]


def refuse(index):
    raise REFUSALS[index](balance=3)


class Bank(GenServer):
    @method
    async def plain(self, index):
        refuse(index)

    @method(concurrent=True)
    async def concurrent(self, index):
        refuse(index)


class Account(Bank, Entity):
    kind = "account"

    @method(atomic=True)
    async def atomic(self, index):
        refuse(index)


@pytest.mark.parametrize("is_traced", [False, True])
@story
async def test_each_caller_gets_a_frozen_refusal_with_its_fields(world, is_traced):
    async def serve():
        host.node.entities.register(Account)
        host.node.export(refuse, module="bank")
        await Bank.start(name=BANKS)
        await Bank.start(name="bank")

    async def program(node):
        handles = Bank.at(("bank", host.name)), Bank.at(BANKS, timeout=60), Account.ref(1, timeout=60)
        calls = [getattr(handle, name) for handle in handles for name in ("plain", "concurrent")]
        calls += [Account.ref(1).atomic, lambda index: node.rpc(host.name, "bank", "refuse", [index])]
        for call in calls:
            for index, kind in enumerate(REFUSALS):
                with pytest.raises(kind) as refusal:
                    await call(index)
                assert refusal.value.balance == 3

    host, other = await world.cluster(2, lambda node: propagate(node, is_traced))
    await host.run(serve)
    for each in host, other:
        await each.run(program, each.node)
    assert not warnings_of(world, "crashed")


@pytest.mark.parametrize("error", [Overdrawn(3), StopIteration(), StopAsyncIteration()], ids=repr)
@story
async def test_an_exception_leaves_the_blocks_of_a_node_as_it_is(world, error):
    async def program(node):
        with pytest.raises(type(error)) as raised, node.hold_readiness():
            async with node.process(), node.election.lock("lock", quorum=1):
                raise error
        assert raised.value is error

    (host,) = await world.cluster(1)
    await host.run(program, host.node)


@story
async def test_a_block_serves_once_but_can_decorate_a_function(world):
    async def program(node):
        @node.process()
        async def own_pid():
            return self_pid()

        assert await own_pid() != await own_pid()
        block = node.hold_readiness()
        assert block(lambda: node.ready)() is False
        with block, pytest.raises(RuntimeError, match="one block"), block:
            pass

    (host,) = await world.cluster(1)
    await host.run(program, host.node)
