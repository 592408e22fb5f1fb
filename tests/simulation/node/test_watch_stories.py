"""Members and a client write, stop, die, freeze and are cut off.

At each calm, every watch has told what a plain read gives. No watch goes back to a deposed leader, and an owner that
others have counted as dead for a while has released its partitions.
"""

import asyncio
from collections import defaultdict
from contextlib import suppress
from functools import partial

import pytest

from barrel_p2p import GenServer, call, exit, receive, self_pid, spawn, via
from barrel_p2p.testing.world import World
from harness.samples import seeds
from harness.stories import story

pytestmark = pytest.mark.slow


def exact(state):
    """``==`` takes ``True`` for 1, and ``repr`` omits the creation of a pid."""
    return state, repr(state)


class Pictures:
    """What the readers of one node have learned. Timeouts interrupt them."""

    def __init__(self, node, pause_s, terms=()):
        self.node = node
        self.terms = terms  # the winners of the election with a quorum so far, in their order
        self.named = []
        self.flags = node.maps.open("flags")
        self.seen = {"map": {}, "members": set()}
        watches = {
            self.on_change: self.flags.watch_all(),
            self.on_member: node.watch_members(),
            partial(self.seen.__setitem__, "key"): self.flags.watch("k0"),
            partial(self.on_state, "services"): node.registry.watch("worker"),
            partial(self.on_state, "group"): node.groups.watch("worker"),
            partial(self.on_state, "leader"): node.election.watch("worker"),
            self.on_chief: node.election.watch("chief"),
        }
        self.readers = [asyncio.create_task(self.read(watch, handle, pause_s)) for handle, watch in watches.items()]

    async def read(self, watch, handle, pause_s):
        with suppress(StopAsyncIteration):
            while True:
                try:
                    item = await asyncio.wait_for(anext(watch), 0.5)
                except TimeoutError:
                    item = await anext(watch)  # Further timeouts would hide a missing wake-up.
                handle(item)
                await asyncio.sleep(pause_s)

    def on_change(self, change):
        if change.removed:
            del self.seen["map"][change.key]
        else:
            self.seen["map"][change.key] = change.value

    def on_member(self, change):
        assert (change.status == "joined") != (change.node in self.seen["members"]), f"{change} is out of turn"
        self.seen["members"] ^= {change.node}

    def on_state(self, what, state):
        assert exact(state) != self.seen.get(what), f"the watch of the {what} repeats an item"
        self.seen[what] = exact(state)

    def on_chief(self, chief):
        self.on_state("chief", chief)
        if chief is not None:
            self.named.append(chief)

    def compare(self):
        assert not [reader.result() for reader in self.readers if reader.done()]
        terms = self.terms
        for chief in self.named:
            assert chief in terms, f"{chief} was deposed: {self.named} were named, and {self.terms} were elected"
            terms = terms[terms.index(chief) :]
        assert self.seen == {
            "map": dict(self.flags),
            "members": set(self.node.members()),
            "key": self.flags.get("k0"),
            "services": exact(self.node.registry.lookup("worker")),
            "group": exact(self.node.groups.members("worker")),
            "leader": exact(self.node.election.leader("worker")),
            "chief": exact(self.node.election.leader("chief")),
        }


async def stand(node, quorum, terms):
    node.election.lead("chief", quorum=quorum)
    while True:
        _, _, what = await receive()
        if what != "revoked":
            terms.append(self_pid())


async def note_releases(node, released):
    node.placement.subscribe()
    while True:
        _, (what, partition) = await receive()
        if what == "released":
            released.add(partition)


def update(node, rng):
    if node.registry.lookup_local("worker"):
        node.registry.update("worker", {"weight": rng.choice([1, True, 1.0, 2])})


async def freeze(world, host, released):
    """Freeze a member for longer than its lease, and check that it releases what others have taken."""
    others = [other for other in world.hosts.values() if other.running and other is not host]
    partitions = {part for part in range(64) if host.node.placement.owner(part) == host.name}
    is_known = any(other.name in host.node.members() and host.name in other.node.members() for other in others)
    released.clear()
    seconds = world.rng.choice([11, 25])
    host.freeze(seconds)
    await asyncio.sleep(seconds + 0.5)
    assert partitions <= released or not is_known


def write(node, rng):
    flags = node.maps.open("flags")
    for _ in range(rng.choice([1, 30])):
        key = f"k{rng.randrange(8)}"
        if rng.random() < 0.4:
            flags.discard(key)
        else:
            flags[key] = rng.choice([None, rng.randrange(100), [rng.random()]])


async def toggle_worker(node):
    async def work():
        node.registry.register("worker")
        node.groups.join("worker")
        node.election.lead("worker", quorum=None)
        await asyncio.Event().wait()

    if service := node.registry.lookup_local("worker"):
        exit(service.pid, "shutdown")
    else:
        spawn(work)
    await asyncio.sleep(0.001)


async def take_step(world, host, released, *, is_client):
    faults = ["cut", "heal"] if is_client else ["cut", "heal", "stop", "kill", "reset", "restart", "freeze"]
    match world.rng.choice(["write", "worker", "update"] * 3 + faults) if host.running else "restart":
        case "restart":
            await host.restart()
        case "write":
            await host.run(write, host.node, world.rng)
        case "worker":
            await host.run(toggle_worker, host.node)
        case "update":
            await host.run(update, host.node, world.rng)
        case "freeze":
            await freeze(world, host, released)
        case "stop":
            await host.stop()
        case "kill":
            host.kill()
        case "reset":
            host.power_off()
        case "cut":
            world.partition([host], [other for other in world.hosts.values() if other is not host])
        case "heal":
            world.heal()


async def random_faults(world):
    pictures, released, terms = {}, defaultdict(set), []
    size = world.rng.choice([3, 8])
    prunes = world.rng.random() < 0.3

    def app(node):
        node.maps.open("flags", prune_on_peer_down=prunes)
        pictures[node.name] = [Pictures(node, pause_s, terms) for pause_s in (0, 1)]
        spawn(note_releases, node, released[node.name])
        if node.name != world.host("n1").name:  # The contact has no faults, so it would never be deposed.
            spawn(stand, node, size // 2 + 1, terms)

    contact, *others = await world.cluster(size, app)
    client = await world.client(app, contact_nodes=[contact.name])
    for _ in range(3):
        for _ in range(15):
            chiefs = [world.hosts[chief.node] for chief in terms[-1:]]
            host = world.rng.choice([*others, client, *chiefs * 2])
            await take_step(world, host, released[host.name], is_client=host is client)
            await asyncio.sleep(world.rng.choice([0, 0.1, 4]))
        world.heal()
        await asyncio.sleep(90)
        for host in world.hosts.values():
            for picture in pictures[host.name] if host.running else ():
                await host.run(picture.compare)
        services = {repr(host.node.registry.lookup_local("worker")) for host in world.hosts.values() if host.running}
        assert set(map(repr, contact.node.registry.lookup("worker"))) == services - {"None"}


@pytest.mark.costly
@pytest.mark.parametrize("seed", seeds(3, for_release=100))
def test_the_pictures_equal_the_plain_reads(seed):
    World(seed).play(random_faults)


class Worker(GenServer):
    async def init(self, node):
        node.groups.join("worker")

    async def handle_call(self, request, from_):
        return self_pid()


@pytest.mark.costly
@story
async def test_a_worker_that_was_hidden_by_its_former_connection_is_announced(world):
    contact, *hosts = await world.cluster(12)
    router = hosts[0]
    worker = next(host for host in hosts[1:] if host.name not in router.node.active_view())
    node, pool, table = router.node, via("pool", "worker"), set()

    async def route():
        node.registry.subscribe("worker")
        while True:
            table.clear()
            table.update(service.pid for service in node.registry.lookup("worker"))
            await receive()

    async def answering():
        return set(await asyncio.gather(*(call(pool, "who") for _ in range(20))))

    pictures = await router.run(Pictures, node, 0)
    await router.run(spawn, route)
    steady = await contact.run(Worker.start, contact.node, name=pool)
    former = await worker.run(Worker.start, worker.node, name=pool)
    await router.run(call, former, "who")  # A connection that only the overlay has used would close.
    await asyncio.sleep(2)  # An idle connection doesn't notice the reset.
    worker.power_off()
    await asyncio.sleep(15)
    world.cut(router, worker)  # else the new run may choose the router as a neighbour
    await worker.restart()
    restarted = await worker.run(Worker.start, worker.node, name=pool)
    await world.until(lambda: worker.name in node.members())
    await asyncio.sleep(1)
    assert table == await router.run(answering) == {steady}, "the former connection should hide the worker"
    world.heal()
    await asyncio.sleep(70)
    assert table == set(node.groups.members("worker")) == {steady, restarted}
    await router.run(answering)  # After a lost connection, the pool probes the instance when it is next used.
    await asyncio.sleep(1)
    assert await router.run(answering) == table
    await router.run(pictures.compare)
