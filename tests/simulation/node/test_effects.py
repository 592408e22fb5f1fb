"""Each cell of the table in ``tests/guarantees/lifetime/effects.py``."""

import asyncio
import inspect

import pytest

from barrel_p2p import BarrelError
from guarantees.lifetime.effects import ARRIVES, ERROR, LOCAL, ROWS, WARNING
from harness.logs import warnings_of
from harness.stories import story

MEMBERS = ["with contacts", "joins", "cut off", "frozen neighbour"]
CLIENTS = ["client with contacts", "client that has connected", "client alone"]


async def outcome_of(world, row, situation):
    receiver, *others = await world.cluster(2 if situation == "frozen neighbour" else 1)
    has_arrived = await receiver.run(row.prepare, receiver.node)
    await world.until(lambda: receiver.node.ready)
    await asyncio.sleep(3 if others else 1)
    job = world.host(f"client-{'7' * 32}" if situation in CLIENTS else "job")
    errors = []

    async def program(node):
        try:
            if situation == "joins":
                await node.join(receiver.name)
            elif situation == "client that has connected":
                await node.connect(receiver.name)
            elif situation == "frozen neighbour":
                await node.wait_ready()
                await world.until(lambda: len(node.active_view()) == 2)
                others[0].freeze(60)
            if inspect.isawaitable(result := row.act(node)):
                await result
        except (BarrelError, TimeoutError) as error:
            errors.append(error)

    async def arrives(within):
        for _ in range(within):
            if await receiver.run(has_arrived):
                return True
            await asyncio.sleep(1)
        return False

    if situation == "cut off":
        world.cut(job, receiver)
    has_contacts = situation not in ("joins", "client that has connected", "client alone")
    await job.start(program, contact_nodes=[receiver.name] if has_contacts else [])
    if row.ends_with_node and await arrives(within=3):
        return ARRIVES
    await job.stop()
    if not row.ends_with_node and await arrives(within=25 if others else 8):
        return ARRIVES
    if errors or job.loss is not None:
        return ERROR
    return WARNING if [line for line in warnings_of(world) if "join through" not in line.text] else LOCAL


@pytest.mark.parametrize(
    "situation",
    [pytest.param(each, marks=[pytest.mark.slow] * (each == "frozen neighbour")) for each in MEMBERS + CLIENTS],
)
@pytest.mark.parametrize("operation", ROWS)
@story
async def test_the_effect_arrives_or_the_program_gets_an_error(world, operation, situation):
    row = ROWS[operation]
    expected = {"client alone": row.alone, "cut off": row.cut_off}.get(situation, ARRIVES)
    outcome = await outcome_of(world, row, situation)
    assert outcome == expected, warnings_of(world)
    if outcome == ARRIVES and situation != "frozen neighbour":
        assert warnings_of(world) == []


@pytest.mark.slow
@pytest.mark.parametrize("operation", ROWS)
@story
async def test_nodes_that_stop_together_wait_for_nobody_and_report_nothing(world, operation):
    """No receiver is left, so nothing can be missed. Only an entity outlives its hosts, and so misses its message."""
    row = ROWS[operation]
    receiver, job, _ = hosts = await world.cluster(3)
    await receiver.run(row.prepare, receiver.node)
    await world.until(lambda: receiver.node.ready)
    await asyncio.sleep(1)
    await job.run(row.act, job.node)
    began = world.now
    await asyncio.gather(*(host.stop() for host in hosts))
    assert job.loss is None
    expected = warnings_of(world, "is lost, because this node stops") if operation == "cast to an entity" else []
    assert [line for line in warnings_of(world) if line.node == job.name] == expected
    assert world.now - began < 6
