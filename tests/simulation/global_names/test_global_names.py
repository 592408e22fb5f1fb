"""A global name has one holder in a cluster of any size, and all nodes know it.

``TEST_SEEDS=200`` runs more races.
"""

import asyncio
from contextlib import suppress

import pytest

from barrel_p2p import (
    CallTimeout,
    NoProc,
    StartError,
    call,
    exit,
    global_,
    is_alive,
    monitor,
    receive,
    self_pid,
    send,
    spawn,
)
from barrel_p2p.testing.scenario import Network
from barrel_p2p.testing.world import World
from barrel_p2p.testing.world.world import LAN
from harness.internals import runtime_of
from harness.process.processes import Adder, idle
from harness.pubsub import stranger_to
from harness.samples import seeds
from harness.stories import story

WAN = Network(latency_ms=(5.0, 60.0), jitter_ms=10.0)
NAMES = ["scheduler", ("billing", "eu-west", 7)]
NAME = NAMES[0]


def seen(hosts, name=NAME):
    return {host.node.global_.whereis_name(name) for host in hosts}


async def take(host, name=NAME, **options):
    """The new process of ``host`` that has got the name, or None."""
    pid = await host.run(spawn, idle)
    return pid if await host.run(host.node.global_.register_name, name, pid, **options) else None


class Race:
    """Each node tries to take each name, from its start on. A holder ends after a while, until the race is over."""

    def __init__(self, world):
        self.world = world
        self.is_over = False
        self.doubles = []
        self._holders = {name: {} for name in NAMES}

    def holders(self, name):
        hosts = self.world.hosts
        return [
            pid for pid, node in self._holders[name].items() if hosts[pid.node].running and hosts[pid.node].node is node
        ]

    def app(self, node):
        for name in NAMES:
            spawn(self._supervise, node, name)

    async def _supervise(self, node, name):
        while True:
            monitor(spawn(self._hold, node, name))
            await receive()
            await asyncio.sleep(2 - self.world.now % 2 + 0.001)  # all nodes try at the same moment

    async def _hold(self, node, name):
        pid = self_pid()
        with suppress(CallTimeout):
            if await node.global_.register_name(name, pid):
                self.doubles += [(self.world.now, name, pid, other) for other in self.holders(name)]
                self._holders[name][pid] = node
                try:
                    await asyncio.sleep(self.world.rng.choice([0.1, 1, 3, 30]))
                    if self.is_over:
                        await receive()
                finally:
                    del self._holders[name][pid]


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2))
def test_racing_nodes_leave_one_holder_whom_all_know(seed):
    """Without a kill or a partition, there are never two."""
    faults = ("kill", "power_off", "partition") if seed % 2 else ()

    async def play(world):
        race, rng = Race(world), world.rng
        contact, *hosts = await world.cluster(9, race.app, active_size=3)
        options = {"contact_nodes": [contact.name], "active_size": 3}
        for step in range(8):
            await asyncio.sleep(rng.choice([0, 1.7, 1.99, 2.02]) - world.now % 2)
            running = [host for host in hosts if host.running]
            holding = [host for host in running if any(pid.node == host.name for pid in race.holders(NAME))]
            victim = rng.choice(rng.choice([holding or running, running]))
            match rng.choice(["join", "client", "stop", "restart", *faults]):
                case "join":
                    hosts += [await world.start(f"late{step}{letter}", race.app, **options) for letter in "ab"]
                case "client":
                    hosts.append(await world.client(race.app, **options))
                case "restart" if not victim.name.startswith("client"):
                    await victim.restart()
                case "stop":
                    await victim.stop()
                case "kill":
                    victim.kill()
                case "power_off":
                    victim.power_off()
                case "partition":
                    side = rng.sample(running, len(running) // 2)
                    world.partition(side, [host for host in [contact, *hosts] if host not in side])
                    await asyncio.sleep(rng.choice([3, 16]))
                    world.heal()
        race.is_over = True
        running = [host for host in [contact, *hosts] if host.running]

        def is_settled():
            return all(len(pids := race.holders(name)) == 1 and seen(running, name) == {*pids} for name in NAMES)

        members = sorted(host.name for host in running if not host.name.startswith("client"))
        await world.until(lambda: all(sorted(host.node.members()) == members for host in running))
        await world.until(is_settled, 60)
        await asyncio.sleep(4)
        assert is_settled()
        assert faults or not race.doubles

    World(seed, network=WAN if seed % 3 else LAN).play(play)


@pytest.mark.slow
@story
async def test_each_change_is_known_everywhere_when_it_returns_and_dials_nobody(world):
    hosts = await world.cluster(14)
    hosts.append(await world.client(contact_nodes=[hosts[0].name]))
    await asyncio.sleep(30)
    first, second = hosts[5], stranger_to(hosts[5], hosts)
    connections = [set(host.node.nodes()) for host in hosts]
    old = await take(first)
    assert old and seen(hosts) == {old}
    assert all(host.node.global_.registered_names() == [NAME] for host in hosts)
    new = await second.run(spawn, idle)
    await second.run(second.node.global_.re_register_name, NAME, new)
    assert seen(hosts) == {new}
    await hosts[-1].run(hosts[-1].node.global_.unregister_name, NAME)
    assert seen(hosts) == {None}
    assert all(set(host.node.nodes()) <= before for host, before in zip(hosts, connections, strict=True))
    await asyncio.sleep(5)
    assert await first.run(is_alive, old) and await second.run(is_alive, new)


@pytest.mark.slow
@story
async def test_a_name_belongs_to_the_node_of_its_process(world):
    hosts = await world.cluster(12)
    await asyncio.sleep(10)
    registrar = hosts.pop()
    owner = stranger_to(registrar, hosts)
    pid = await owner.run(spawn, idle)
    assert await registrar.run(registrar.node.global_.register_name, NAME, pid)
    assert not await registrar.run(registrar.node.global_.register_name, "second name", pid)
    await registrar.stop()
    await asyncio.sleep(15)
    assert seen(hosts) == {pid}
    await owner.run(exit, pid, "kill")
    assert await take(stranger_to(owner, hosts)), "an outdated table refuses nothing"


@pytest.mark.slow
@story
async def test_a_node_that_starts_finds_the_singleton_and_does_not_replace_it(world):
    hosts = await world.cluster(8)
    pid = await hosts[-1].run(Adder.start, name=global_(NAME))

    async def start_again(node):
        with pytest.raises(StartError) as refusal:
            await Adder.start(name=global_(NAME))
        assert refusal.value.reason == ("already_started", pid)

    async def use(node):
        assert await call(global_(NAME), 0) == 0
        with pytest.raises(NoProc):
            await call(global_("nobody"), 0)

    await world.start("a_first", start_again, contact_nodes=[hosts[0].name])
    await world.start("a_second", use, contact_nodes=[hosts[0].name])
    await world.client(use, contact_nodes=[hosts[0].name])
    await hosts[0].stop()
    await hosts[0].start(start_again)
    hosts[1].freeze(60)
    await world.start("a_third", lambda node: call(global_(NAME), 0), contact_nodes=[hosts[0].name])


@story
async def test_a_node_whose_contacts_are_down_registers_nothing(world):
    with pytest.raises(CallTimeout, match="has not joined the cluster of seed@"):
        await take(await world.start("web", contact_nodes=[world.host("seed").name]))


@pytest.mark.slow
@story
async def test_a_partition_ends_as_the_resolve_function_says(world):
    hosts = await world.cluster(8)
    world.partition(hosts[:4], hosts[4:])
    pids, told = {}, []

    async def listen():
        while True:
            told.append((self_pid(), *await receive()))

    for resolve in ("random_exit_name", "random_notify_name", "notify_all_name", "none"):
        pids[resolve] = [await host.run(spawn, listen) for host in (hosts[1], hosts[6])]
        for host, pid in zip((hosts[1], hosts[6]), pids[resolve], strict=True):
            assert await host.run(host.node.global_.register_name, resolve, pid, resolve)
    gone, successor = await take(hosts[1]), await take(hosts[6])
    await hosts[1].run(exit, gone, "kill")
    world.heal()
    await asyncio.sleep(70)
    assert seen(hosts) == {successor}
    for resolve, (first, second) in pids.items():
        assert seen(hosts, resolve) == {first if resolve.startswith("random") else None}
        assert await hosts[6].run(is_alive, second) == (resolve != "random_exit_name")
    one, other = pids["notify_all_name"]
    assert len(told) == 3
    assert set(told) == {
        (pids["random_notify_name"][1], "global_name_conflict", "random_notify_name"),
        (one, "global_name_conflict", "notify_all_name", other),
        (other, "global_name_conflict", "notify_all_name", one),
    }


@pytest.mark.slow
@story
async def test_only_a_silent_member_holds_up_a_change_and_only_for_its_lease(world):
    first, killed, frozen, *others = await world.cluster(8)
    assert await take(killed)
    killed.kill()
    assert await take(first, timeout=5)
    frozen.freeze(600)
    with pytest.raises(CallTimeout, match=f"{frozen.name} does not answer"):
        await take(first, "reports", timeout=5)
    assert await take(first, "reports", timeout=10)
    world.cut(first, next(host for host in others if host.name in first.node.active_view()))
    pid = await take(first, "mailer", timeout=10)
    assert pid and seen(others, "mailer") == {pid}


@pytest.mark.slow
@story
async def test_a_connected_node_shares_names_before_it_joins_and_after_it_leaves(world):
    hosts = await world.cluster(4)
    door, guest = hosts[0], await world.start("guest")
    await guest.run(guest.node.connect, door.name)
    pid = await take(guest)
    assert pid and seen([door]) == {pid}
    assert not await take(hosts[3])
    assert await take(hosts[3], "reports") and not await take(guest, "reports")
    await guest.run(guest.node.join, door.name)
    await world.until(lambda: seen(hosts) == {pid}, 60)
    await asyncio.sleep(1)
    assert not runtime_of(door.node).is_bound_to(guest.name)

    async def stay_connected():
        guest.node.monitor_node(door.name)
        await receive()

    await guest.run(spawn, stay_connected)
    await guest.run(guest.node.leave)
    await asyncio.sleep(20)
    assert guest.name not in door.node.members() and seen([door]) == {pid}
    mailer = await take(door, "mailer")
    assert mailer and seen([guest], "mailer") == {mailer}


@pytest.mark.slow
@story
async def test_a_caller_that_leaves_at_any_moment_leaves_one_holder(world):
    hosts = await world.cluster(6)
    pids = [await take(hosts[0])]
    for step in range(1, 30):
        host = hosts[step % 6]
        pids.append(await host.run(spawn, idle))
        with suppress(CallTimeout):
            await host.run(host.node.global_.re_register_name, NAME, pids[-1], timeout=step / 1000)
        await asyncio.sleep(1)
        assert len(seen(hosts)) == 1 and seen(hosts) <= set(pids)
    assert seen(hosts) == {pids[-1]}
    assert all([await world.hosts[pid.node].run(is_alive, pid) for pid in pids])


@pytest.mark.slow
@story
async def test_malformed_requests_change_nothing(world):
    alice, bob = await world.cluster(2)
    pid = await take(alice)
    junk = [7, b"", [], [{1: 2}], {}, pid, alice.name, True, ("update", b"", [{(1, 2): 3}, 4], [5])]
    for kind in ("wave", "status", "update", "register", "clash", "checksum") * 100:
        request = (kind, *world.rng.choices(junk, k=world.rng.randrange(5)))
        if request[2:3] != (pid,):
            message = (world.rng.choice(["request", "reply"]), 1, request)
            await bob.run(send, ("barrel_p2p_global", alice.name), message)
    assert not await take(bob) and seen([alice, bob]) == {pid}
