"""The registry's guarantees depend on what is still under way, so these nodes run on a simulated network."""

import asyncio

import pytest

from barrel_p2p import GenServer, NoProc, call, cast, exit, send, via
from guarantees.promises import promise
from harness.stories import story

MAIL = via("registry", "mail")


class Mail(GenServer):
    async def init(self):
        self.letters = []

    async def handle_cast(self, letter):
        self.letters.append(letter)

    async def handle_call(self, request, from_):
        return self.letters


def all_see(hosts, *pids):
    return all({service.pid for service in host.node.registry.lookup("mail")} == set(pids) for host in hosts)


@pytest.mark.slow
@promise("registry", "reaches-all")
@story
async def test_a_name_reaches_distant_nodes_and_later_ones(world):
    owner, *others = await world.cluster(8)
    assert len(owner.node.active_view()) < len(others)
    pid = await owner.run(Mail.start, name=MAIL)
    assert all_see([owner], pid)
    await world.until(lambda: all_see(others, pid), within=2)
    late = await world.start("late", contact_nodes=[others[-1].name])
    await world.until(lambda: all_see([late], pid), within=5)


@promise("registry", "call-asks", "early-cast")
@story
async def test_a_call_and_a_cast_find_a_name_that_is_still_under_way(world):
    owner, caller = await world.cluster(2)
    await owner.run(Mail.start, name=MAIL)

    async def use():
        assert all_see([caller])
        cast(MAIL, "early")
        with pytest.raises(NoProc):
            send(MAIL, "too early")
        assert await call(MAIL, "letters") == ["early"]

    await caller.run(use)


@pytest.mark.slow
@promise("registry", "ends")
@pytest.mark.parametrize("end", ["exit", "restart"])
@story
async def test_a_service_that_has_ended_does_not_stay_for_a_lease(world, end):
    _, _, owner = hosts = await world.cluster(3)
    pid = await owner.run(Mail.start, name=MAIL)
    await world.until(lambda: all_see(hosts, pid))
    if end == "exit":
        await owner.run(exit, pid, "kill")
    else:
        owner.kill()
        await owner.start()
    await world.until(lambda: all_see(hosts), within=4)


@pytest.mark.slow
@promise("registry", "partition")
@story
async def test_each_side_of_a_partition_has_its_own_services_until_the_sides_merge(world):
    hosts = await world.cluster(4)
    left, right = hosts[:2], hosts[2:]
    first = await left[0].run(Mail.start, name=MAIL)
    await world.until(lambda: all_see(hosts, first))

    world.partition(left, right)
    second = await right[0].run(Mail.start, name=MAIL)
    await asyncio.sleep(5)
    assert all_see(right, first, second)
    await world.until(lambda: all_see(left, first) and all_see(right, second), within=7)

    world.heal()
    await world.until(lambda: all_see(hosts, first, second))
